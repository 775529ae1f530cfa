//! [`Others`]: clients that keep a server busy while another load is measured.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use dstore_bench::clients::Clients;
use dstore_bench::load::{key, noise};
use dstore_testkit::client::pack;
use dstore_testkit::powerloss::{Choose, Seeded};

/// So many connections, each with one request for a random key at a time.
#[derive(Clone, Copy)]
pub(super) enum Others {
    Readers(usize),
    Writers(usize),
}

impl Others {
    /// Sends their requests until `measure` has ended.
    pub(super) fn during<T>(
        self,
        server: SocketAddr,
        (keys, value_bytes): (usize, usize),
        measure: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (Others::Readers(connections) | Others::Writers(connections)) = self;
        let (has_ended, mut random, value) = (AtomicBool::new(false), Seeded::new(1), noise(value_bytes, 1));
        let request = |output: &mut Vec<u8>| {
            let (goes_on, key) = (!has_ended.load(Ordering::Relaxed), key(random.choose(keys)));
            match self {
                _ if !goes_on => {}
                Others::Readers(_) => pack(output, &[b"GET", key.as_bytes()]),
                Others::Writers(_) => pack(output, &[b"SET", key.as_bytes(), &value]),
            }
            goes_on
        };
        std::thread::scope(|scope| {
            let others = scope.spawn(|| Clients { connections, pipeline: 1, greeting: None }.run(&[server], request));
            let measured = measure();
            has_ended.store(true, Ordering::Relaxed);
            others.join().expect("it does not panic").and(measured)
        })
    }
}
