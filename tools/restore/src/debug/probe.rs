//! Probes whether nodes of the old cluster still run, since a forced recovery beside them would cause a split brain.
//!
//! The probe connects without the cluster's secret. It therefore learns only that some DSTORE node listens at an address, which is enough.

use std::net::TcpStream;
use std::time::Duration;

use dstore_config::non_member::{NonMember, Silence};
use dstore_config::{PeerAddress, secrets};

/// Time to establish a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Probes all addresses in parallel, and returns those where a node may be running. This includes an address that accepts the connection
/// but never replies, since the node there may only be paused.
///
/// # Errors
///
/// The system provides no random numbers.
pub(crate) fn probe_running_nodes(addresses: &[PeerAddress]) -> anyhow::Result<Vec<PeerAddress>> {
    let non_member = &NonMember::new(secrets::draw()?)?;
    let responds: Vec<bool> = std::thread::scope(|scope| {
        let ask = |address| scope.spawn(move || peer_responds(non_member, address));
        let asked: Vec<_> = addresses.iter().map(ask).collect();
        // If a thread has panicked, the result is unknown: treat the node as running.
        asked.into_iter().map(|thread| thread.join().unwrap_or(true)).collect()
    });
    Ok(addresses.iter().zip(responds).filter(|(_, responds)| *responds).map(|(address, _)| address.clone()).collect())
}

fn peer_responds(non_member: &NonMember, address: &PeerAddress) -> bool {
    let found = address.look_up().unwrap_or_default();
    if !found.iter().any(|address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok()) {
        return false;
    }
    !matches!(non_member.meet(address), Err(Silence::NoNode))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn who_listens_counts_as_living_unless_it_is_another_program() {
        let [dead, silent, other] = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let at = |listener: &TcpListener| listener.local_addr().unwrap().to_string().parse::<PeerAddress>().unwrap();
        let addresses = [at(&dead), at(&silent), at(&other)];
        drop(dead);
        // `silent` acts like a paused node, for which only the kernel accepts connections. `other` answers like a mail server.
        let talks = std::thread::spawn(move || {
            for stream in other.incoming().take(2) {
                let mut stream = stream.unwrap();
                let _ = stream.write_all(b"220 mail.example.org ESMTP, and more than a frame's header has\r\n");
                let _ = std::io::copy(&mut stream, &mut std::io::sink());
            }
        });
        assert_eq!(probe_running_nodes(&addresses).unwrap(), [at(&silent)]);
        talks.join().unwrap();
    }
}
