//! What the tests of this crate share: a seeded generator and ways to feed a decoder.

#![allow(dead_code, unused_imports, reason = "each test file uses its part")]
#![allow(clippy::print_stdout, reason = "shown when a test fails")]

pub(crate) mod feed;
pub(crate) mod golden;
pub(crate) mod redis;

use dstore_numbers::SplitMix64;
use dstore_resp::{Decoded, Reply, ReplyDecoder, ReplyLimits, encode_request};
pub(crate) use feed::{Outcome, RequestFeed, decode_hostile, decode_in_pieces};

/// A small generator: the same seed gives the same test.
pub(crate) struct Random(SplitMix64);

impl Random {
    /// Seeded by `DSTORE_SEED` if set; prints its seed, which the test harness shows when the test fails.
    pub(crate) fn from_environment() -> Random {
        Random(SplitMix64::new(dstore_testkit::seed::seed()))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `bound`.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn bytes(&mut self, length: usize) -> Vec<u8> {
        (0..length).map(|_| self.next() as u8).collect()
    }
}

/// How many rounds a random test runs: `normal`, or as `DSTORE_TEST_ROUNDS` says.
pub(crate) fn rounds(normal: usize) -> usize {
    match std::env::var("DSTORE_TEST_ROUNDS") {
        Ok(text) => text.parse().expect("DSTORE_TEST_ROUNDS is a number"),
        Err(_) => normal,
    }
}

/// The multibulk encoding of a request.
pub(crate) fn multibulk(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_request(args, &mut out);
    out
}

/// Decodes all replies in the input, given in one piece.
pub(crate) fn decode_replies(input: &[u8]) -> Vec<Reply> {
    let mut decoder = ReplyDecoder::new(ReplyLimits::default());
    let mut replies = Vec::new();
    let mut rest = input;
    while !rest.is_empty() {
        match decoder.decode(rest) {
            Ok(Decoded::Message(reply, used)) => {
                replies.push(reply);
                rest = &rest[used..];
            }
            Ok(Decoded::Skip(used)) => rest = &rest[used..],
            other => panic!("{other:?} at {:?}", rest.escape_ascii().to_string()),
        }
    }
    replies
}

/// Whether neither Redis nor Valkey lists a command: it is ours, a Sentinel's, or of Redis's commercial servers.
pub(crate) fn is_unlisted(name: &str) -> bool {
    // The servers in these tests have no modules.
    let is_of_module =
        dstore_resp::CommandSpec::lookup_full(name.as_bytes()).is_some_and(|spec| spec.module().is_some());
    is_of_module || name.starts_with("kv.") || name.starts_with("sentinel") || name == "client|maint_notifications"
}
