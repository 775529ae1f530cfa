//! Counts wrong passwords per address, and delays the next attempt.
//!
//! After a wrong password, the next attempt from the same address is checked only after a pause, which doubles each
//! time. The right password waits too: otherwise a missing reply after a millisecond would already tell that a guess
//! was wrong. The pause is short enough for honest clients that share the address. Clients from other addresses never
//! wait.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dstore_raft::Time;

/// The pause after the first wrong password.
const PAUSE_MIN: Duration = Duration::from_millis(8);
/// The maximum pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// After this long without a wrong password the pause starts over.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);
/// Maximum number of addresses. Beyond it, the older half is forgotten.
const SOURCES_MAX: usize = 4096;

/// Wrong passwords by source.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    sources: BTreeMap<Source, Failures>,
}

/// An IPv4 address, or the /64 network of an IPv6 address, since one host can use all addresses in it.
type Source = u128;

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last: Time,
}

fn source_of(address: &str) -> Source {
    match address.parse::<SocketAddr>().map(|address| address.ip().to_canonical()) {
        Ok(IpAddr::V4(ip)) => u128::from(u32::from(ip)),
        Ok(IpAddr::V6(ip)) => u128::from(ip) & (u128::MAX << 64),
        // Clients without an address share one source.
        Err(_) => 0,
    }
}

impl Backoff {
    /// How long the next attempt from `address` must wait.
    pub(super) fn pause(&self, now: Time, address: &str) -> Duration {
        let known = self.sources.get(&source_of(address)).filter(|known| now.since(known.last) < FORGOTTEN_AFTER);
        known.map_or(Duration::ZERO, |known| PAUSE_MIN.saturating_mul(1 << (known.count - 1).min(16)).min(PAUSE_MAX))
    }

    /// Counts a wrong password from `address`. Returns the count. The first, tenth, hundredth and so on are logged.
    pub(super) fn note(&mut self, now: Time, address: &str) -> u32 {
        let source = source_of(address);
        if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&source) {
            let mut times: Vec<Time> = self.sources.values().map(|known| known.last).collect();
            let (_, middle, _) = times.select_nth_unstable(SOURCES_MAX / 2);
            self.sources.retain(|_, known| known.last > *middle);
        }
        let known = self.sources.entry(source).or_insert(Failures { count: 0, last: now });
        let is_forgotten = now.since(known.last) >= FORGOTTEN_AFTER;
        known.count = if is_forgotten { 1 } else { known.count.saturating_add(1) };
        known.last = now;
        let count = known.count;
        if count == 1 {
            tracing::warn!("a client at {address} gave a wrong password");
        } else if count == 10_u32.pow(count.ilog10()) {
            tracing::warn!(
                "a client at {address} gave a wrong password, number {count} from there; each attempt is delayed by {} ms",
                self.pause(now, address).as_millis()
            );
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_millis(1 + seconds * 1000)
    }

    #[test]
    fn the_pause_grows_with_wrong_passwords_from_one_address_and_is_forgotten() {
        let mut backoff = Backoff::default();
        assert_eq!(backoff.pause(at(0), "10.0.0.1:1"), Duration::ZERO);
        let pauses: Vec<u128> = (1..=10)
            .map(|count| {
                assert_eq!(backoff.note(at(0), &format!("10.0.0.1:{count}")), count);
                backoff.pause(at(0), "10.0.0.1:99").as_millis()
            })
            .collect();
        assert_eq!(pauses, [8, 16, 32, 64, 128, 256, 512, 1000, 1000, 1000]);
        assert_eq!(backoff.pause(at(0), "10.0.0.2:1"), Duration::ZERO, "others do not wait");
        assert_eq!(backoff.pause(at(0), "[::ffff:10.0.0.1]:1"), PAUSE_MAX, "the same, at a socket for both");
        assert_eq!(backoff.pause(at(600), "10.0.0.1:1"), Duration::ZERO);
        assert_eq!(backoff.note(at(600), "10.0.0.1:1"), 1);
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let mut backoff = Backoff::default();
        backoff.note(at(0), "[2001:db8::1]:1");
        assert_eq!(backoff.pause(at(0), "[2001:db8::2:3]:1"), PAUSE_MIN);
        assert_eq!(backoff.pause(at(0), "[2001:db8:0:1::1]:1"), Duration::ZERO);
    }

    #[test]
    fn only_so_many_addresses_are_remembered_and_the_newest_longest() {
        let mut backoff = Backoff::default();
        for second in 0..10_000_u32 {
            backoff.note(at(second.into()), &format!("{}:1", std::net::Ipv4Addr::from(second)));
            assert!(backoff.sources.len() <= SOURCES_MAX);
        }
        assert_eq!(backoff.pause(at(9_999), "0.0.39.15:1"), PAUSE_MIN);
        let mut at_once = Backoff::default();
        for address in 0..10_000_u32 {
            at_once.note(at(0), &format!("{}:1", std::net::Ipv4Addr::from(address)));
        }
        assert!(at_once.sources.len() <= SOURCES_MAX);
    }
}
