//! TCP ports that are free and stay free while nothing listens on them, for servers whose port must be known in advance.
//!
//! A port that the kernel chooses for a listener (`bind` to 0) comes from the range that it also uses for outgoing
//! connections. So while a killed server is down, its port may be given to another process, or to a peer that tries to reach
//! it; a connection attempt can even connect to itself. The ports here are below that range.

use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU16, Ordering};

/// The range of the search. By default, Linux uses ports from 32768 for outgoing connections.
const FIRST: u16 = 14_000;
const COUNT: u16 = 16_000;

/// Returns ports on which nothing listens, and which no other caller in this process got. Other processes that search
/// at the same moment start at another port.
///
/// # Panics
///
/// If there are not enough.
pub fn free_ports(count: usize) -> Vec<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let offset = u16::try_from(std::process::id() % u32::from(COUNT / 97)).expect("small") * 97;
    let mut ports = Vec::new();
    while ports.len() < count {
        let tried = NEXT.fetch_add(1, Ordering::Relaxed);
        assert!(tried < COUNT, "no free port below the range of outgoing connections");
        let port = FIRST + (offset + tried) % COUNT;
        let is_free = TcpListener::bind(("127.0.0.1", port)).is_ok();
        // A child that another thread has just spawned keeps that listener open until it runs its program.
        if is_free && TcpStream::connect(("127.0.0.1", port)).is_err() {
            ports.push(port);
        }
    }
    ports
}

/// A first port for `dstore demo`, which also takes those behind it, and those 100 and 200 above. Another process may have chosen it too.
pub fn demo_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    const CHOICES: u16 = 90;
    let offset = (std::process::id() % 9) as u16 * 10;
    let choice = (offset + NEXT.fetch_add(1, Ordering::Relaxed)) % CHOICES;
    FIRST + COUNT + choice / 10 * 300 + choice % 10 * 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_given_twice_nor_one_in_use() {
        // Another process may take a port just before this one does.
        let hold = |port| TcpListener::bind(("127.0.0.1", port)).ok().map(|holder| (port, holder));
        let (first, holder) = std::iter::repeat_with(|| free_ports(1)[0]).find_map(hold).unwrap();
        let mut more = free_ports(20);
        more.push(first);
        more.sort_unstable();
        more.dedup();
        assert_eq!(more.len(), 21);
        drop(holder);
    }
}
