//! [`Scan`]: a full SCAN, across any number of connections, nodes and minutes. Every key that existed at its start and
//! is never removed must be returned.

use std::collections::BTreeSet;

use dstore_resp::Reply;

use super::jobs::QUEUES;
use super::request::{self, ELSEWHERE};
use super::{cacher, watcher};
use crate::checker::{COUNTERS, Key, REGISTERS, SETS, key_name};

/// The cursor at the beginning and at the end.
const BEGINNING: &str = "0";

/// A scan in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scan {
    cursor: String,
    /// Keys that must still be returned.
    owed: BTreeSet<Key>,
}

impl Scan {
    /// Starts a scan. `there` are existing keys that are never removed: lists, sets and counters.
    pub(super) fn begin(there: &BTreeSet<Key>) -> Scan {
        Scan { cursor: BEGINNING.to_owned(), owed: there.iter().copied().filter(|key| *key < REGISTERS).collect() }
    }

    /// The next request.
    pub(super) fn request(&self, count: u64) -> Vec<u8> {
        request::encode(&["SCAN", &self.cursor, "COUNT", &count.to_string()])
    }

    /// Handles an answer. True if it was the last one.
    ///
    /// # Errors
    ///
    /// The reply is invalid: not a reply to SCAN, with an unknown key, or the end although keys are missing.
    pub(super) fn take_in(&mut self, reply: &Reply) -> Result<bool, String> {
        let parts = match reply {
            Reply::Array(parts) => &parts[..],
            _ => &[],
        };
        let [Reply::Bulk(cursor), Reply::Array(names)] = parts else {
            return Err(format!("SCAN answered with {reply:?}"));
        };
        for name in names {
            let Reply::Bulk(name) = name else { return Err(format!("a key told as {name:?}")) };
            let name = String::from_utf8_lossy(name);
            match parse(&name) {
                Some(key) => self.owed.remove(&key),
                None if [
                    ELSEWHERE,
                    QUEUES,
                    watcher::PREFIX,
                    cacher::PREFIX,
                    super::searcher::PREFIX,
                    super::seeker::PREFIX,
                ]
                .iter()
                .any(|others| name.starts_with(others)) =>
                {
                    false
                }
                None => return Err(format!("a scan gives {name}, which nobody made")),
            };
        }
        self.cursor = String::from_utf8_lossy(cursor).into_owned();
        if !self.cursor.parse::<u64>().is_ok_and(|cursor| cursor >> f64::MANTISSA_DIGITS == 0) {
            return Err(format!("a double cannot hold the cursor {}", self.cursor));
        }
        if self.cursor != BEGINNING {
            return Ok(false);
        }
        match self.owed.first() {
            Some(key) => Err(format!("a scan has ended without {}, which was there all the time", key_name(*key))),
            None => Ok(true),
        }
    }
}

/// Parses the name of a key.
fn parse(name: &str) -> Option<Key> {
    let number = |rest: &str| rest.parse::<Key>().ok();
    let key = match name.split_at_checked(1)? {
        ("k", rest) => number(rest)?,
        ("s", rest) => SETS + number(rest)?,
        ("c", rest) => COUNTERS + number(rest)?,
        ("r", rest) => REGISTERS + number(rest)?,
        _ => return None,
    };
    (key_name(key) == name).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(bytes::Bytes::copy_from_slice(text.as_bytes()))
    }

    fn answer(cursor: &str, names: &[&str]) -> Reply {
        Reply::Array(vec![bulk(cursor), Reply::Array(names.iter().map(|name| bulk(name)).collect())])
    }

    #[test]
    fn a_scan_goes_on_where_it_was_and_gives_all_that_was_there() {
        let mut scan = Scan::begin(&[1, COUNTERS, REGISTERS].into());
        assert_eq!(scan.request(2), request::encode(&["SCAN", "0", "COUNT", "2"]));
        assert_eq!(scan.take_in(&answer("77", &["c0", "elsewhere2000"])), Ok(false));
        assert_eq!(scan.request(1), request::encode(&["SCAN", "77", "COUNT", "1"]));
        // A register may be gone; duplicates are allowed.
        assert_eq!(scan.take_in(&answer("0", &["c0", "k0", "k1"])), Ok(true));
    }

    #[test]
    fn what_a_scan_misses_or_makes_up_is_told() {
        let mut scan = Scan::begin(&[1].into());
        assert!(scan.clone().take_in(&answer("0", &["k0"])).unwrap_err().contains("without k1"));
        assert!(scan.clone().take_in(&answer("7", &["k01"])).unwrap_err().contains("which nobody made"));
        assert!(scan.clone().take_in(&answer("7", &["x"])).unwrap_err().contains("which nobody made"));
        assert!(scan.clone().take_in(&answer("9007199254740993", &[])).unwrap_err().contains("a double"));
        assert!(scan.take_in(&Reply::Null).unwrap_err().contains("SCAN answered with"));
    }
}
