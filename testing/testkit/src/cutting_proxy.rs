//! A TCP proxy that breaks each connection at a random byte, for tests of clients that retry.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::requests::Random;

/// The most reads that pass whole before a cut: a handshake, and a few rounds of a test's requests.
const READS_MAX: u64 = 30;

/// How long the first reply of a slow connection waits. A client is then still in its handshake when its timers repeat a command.
const SLOW_START: Duration = Duration::from_millis(40);

/// How long a connection that ends in silence stays open. Clients' timeouts in tests are shorter.
const SILENCE: Duration = Duration::from_millis(1500);

/// What happens to one direction of a connection.
#[derive(Clone, Copy)]
struct Fate {
    delay: Duration,
    /// So many reads pass whole, and then a part of the next one.
    reads: u64,
    percent_of_last: usize,
    silence: Duration,
}

/// Listens on loopback until it is dropped.
#[derive(Debug)]
pub struct CuttingProxy {
    address: SocketAddr,
    cuts: Arc<AtomicU64>,
    is_stopped: Arc<AtomicBool>,
}

impl CuttingProxy {
    /// Starts a proxy in front of `server`. `seed` decides the fate of each connection.
    ///
    /// # Errors
    ///
    /// No port is free.
    pub fn start(server: SocketAddr, seed: u64) -> io::Result<CuttingProxy> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let proxy = CuttingProxy { address: listener.local_addr()?, cuts: Arc::default(), is_stopped: Arc::default() };
        let (cuts, is_stopped, mut random) = (proxy.cuts.clone(), proxy.is_stopped.clone(), Random(seed));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                // A connection that cannot be made is one more cut.
                let _ = connect(client, server, &mut random, &cuts);
            }
        });
        Ok(proxy)
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The number of connections that the proxy has broken.
    pub fn cuts(&self) -> u64 {
        self.cuts.load(Ordering::Relaxed)
    }
}

impl Drop for CuttingProxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let _ = TcpStream::connect(self.address);
    }
}

fn connect(client: TcpStream, server: SocketAddr, random: &mut Random, cuts: &Arc<AtomicU64>) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    let whole = Fate { delay: Duration::ZERO, reads: u64::MAX, percent_of_last: 0, silence: Duration::ZERO };
    let (mut requests, mut replies) = (whole, whole);
    replies.delay = if random.one_in(2) { SLOW_START } else { Duration::ZERO };
    let broken = if random.one_in(2) { &mut requests } else { &mut replies };
    broken.reads = random.below(READS_MAX);
    broken.percent_of_last = random.below(100) as usize;
    broken.silence = if random.one_in(12) { SILENCE } else { Duration::ZERO };
    for (from, to, fate) in [(client.try_clone()?, server.try_clone()?, requests), (server, client, replies)] {
        let cuts = cuts.clone();
        std::thread::spawn(move || {
            if pass(&from, &to, fate).unwrap_or(false) {
                cuts.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(fate.silence);
            }
            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
        });
    }
    Ok(())
}

/// Copies bytes until the sender closes, or until the cut. Returns whether it was the cut.
fn pass(mut from: &TcpStream, mut to: &TcpStream, fate: Fate) -> io::Result<bool> {
    to.set_nodelay(true)?;
    std::thread::sleep(fate.delay);
    let mut buffer = vec![0; 65536];
    for _ in 0..fate.reads {
        match from.read(&mut buffer)? {
            0 => return Ok(false),
            read => to.write_all(&buffer[..read])?,
        }
    }
    let read = from.read(&mut buffer)?;
    to.write_all(&buffer[..read * fate.percent_of_last / 100])?;
    Ok(read > 0)
}
