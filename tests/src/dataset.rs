//! [`Dataset`]: values that do not compress, and the check that a server has exactly these.

use std::collections::BTreeMap;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::requests::Random;

use crate::call;

/// What a server should have.
#[derive(Debug)]
pub struct Dataset {
    /// The length of each value. Its bytes follow from its key.
    lengths: BTreeMap<u64, usize>,
    random: Random,
}

/// The name of a key.
pub fn name(key: u64) -> String {
    format!("k{key:016x}")
}

fn value(key: u64, bytes: usize) -> Vec<u8> {
    let (mut random, mut value) = (Random(key), Vec::with_capacity(bytes));
    while value.len() < bytes {
        value.extend_from_slice(&random.next().to_le_bytes());
    }
    value
}

impl Dataset {
    /// An empty one.
    pub fn new(seed: u64) -> Dataset {
        Dataset { lengths: BTreeMap::new(), random: Random(seed) }
    }

    /// Writes `count` new keys with one command.
    ///
    /// # Errors
    ///
    /// The server's error, and the keys, which do not count.
    pub fn add(&mut self, client: &mut Client, count: usize, bytes: usize) -> Result<(), (String, Vec<u64>)> {
        let keys: Vec<u64> = (0..count).map(|_| self.random.next()).collect();
        let mut words = vec![b"MSET".to_vec()];
        words.extend(keys.iter().flat_map(|key| [name(*key).into_bytes(), value(*key, bytes)]));
        if let Reply::Error(text) = call(client, &words) {
            return Err((text, keys));
        }
        self.lengths.extend(keys.into_iter().map(|key| (key, bytes)));
        Ok(())
    }

    /// Forgets the chosen keys, and returns them for the caller to delete.
    pub fn remove(&mut self, is_chosen: impl Fn(u64) -> bool) -> Vec<u64> {
        let keys = self.lengths.keys().copied().filter(|key| is_chosen(*key)).collect();
        self.lengths.retain(|key, _| !is_chosen(*key));
        keys
    }

    /// Compares the client's database with it.
    ///
    /// # Panics
    ///
    /// When a key is missing, differs, or should not be there.
    pub fn verify(&self, client: &mut Client) {
        let keys: Vec<u64> = self.lengths.keys().copied().collect();
        for keys in keys.chunks(100) {
            let words: Vec<String> = ["MGET".to_owned()].into_iter().chain(keys.iter().copied().map(name)).collect();
            let values = keys.iter().map(|key| Reply::Bulk(value(*key, self.lengths[key]))).collect();
            let reply = call(client, &words);
            assert!(reply == Reply::Array(values), "keys from {} on differ: {:.200}", words[1], format!("{reply:?}"));
        }
        assert_eq!(call(client, &["DBSIZE"]), Reply::Integer(keys.len() as i64));
    }
}
