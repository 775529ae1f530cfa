//! Fills hashes, lists, sets and sorted sets.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::bail;
use dstore_testkit::client::{Client, Reply, pack};

/// How long a server may take for one command of a fill.
const PATIENCE: Duration = Duration::from_secs(60);

/// Members that one command of a fill adds, and bytes of requests that are sent before their answers are read.
const MEMBERS_AT_ONCE: usize = 500;
const BYTES_AT_ONCE: usize = 64 << 10;

/// What each field holds.
const VALUE: [u8; 10] = [b'v'; 10];

/// The name of a member, which is also that of a field. All are equally long.
pub fn member(number: usize) -> String {
    format!("member:{number:09}")
}

/// What a collection is filled with, by the command that does it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fill {
    /// Fields with a value each.
    Hash,
    /// Elements, each the name of a member.
    List,
    /// Members.
    Set,
    /// Members with scores from 0 on, in no order.
    SortedSet,
}

/// Adds members 0 to `members` to the collection at `key`.
///
/// # Errors
///
/// The connection breaks, or the server refuses something.
pub fn fill(server: SocketAddr, fill: Fill, key: &str, members: usize) -> anyhow::Result<()> {
    let mut client = Client::connect(server, PATIENCE)?;
    let (mut requests, mut owed) = (Vec::new(), 0);
    // Odd, and no factor of a power of ten: every score comes once.
    let score = |number: usize| (number * 7_919 % members).to_string();
    for first in (0..members).step_by(MEMBERS_AT_ONCE) {
        let numbers = first..members.min(first + MEMBERS_AT_ONCE);
        let mut words: Vec<Vec<u8>> = vec![];
        for number in numbers {
            match fill {
                Fill::Hash => words.extend([member(number).into_bytes(), VALUE.to_vec()]),
                Fill::List | Fill::Set => words.push(member(number).into_bytes()),
                Fill::SortedSet => words.extend([score(number).into_bytes(), member(number).into_bytes()]),
            }
        }
        let name = match fill {
            Fill::Hash => "HSET",
            Fill::List => "RPUSH",
            Fill::Set => "SADD",
            Fill::SortedSet => "ZADD",
        };
        let request: Vec<&[u8]> =
            [name.as_bytes(), key.as_bytes()].into_iter().chain(words.iter().map(|word| &word[..])).collect();
        pack(&mut requests, &request);
        owed += 1;
        if requests.len() >= BYTES_AT_ONCE || first + MEMBERS_AT_ONCE >= members {
            answered(&mut client, &requests, owed)?;
            (owed, requests) = (0, Vec::new());
        }
    }
    Ok(())
}

/// Sends requests at once and reads their answers, none of which may be an error.
///
/// # Errors
///
/// One is, or the connection breaks.
pub fn answered(client: &mut Client, requests: &[u8], count: usize) -> anyhow::Result<()> {
    client.send(requests)?;
    for _ in 0..count {
        if let Reply::Error(text) = client.receive()? {
            bail!("the server answered: {text}");
        }
    }
    Ok(())
}
