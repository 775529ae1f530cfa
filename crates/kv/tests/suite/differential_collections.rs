//! The same random requests about collections to us and to a real Redis: the answers must be the same, but for the order where there is
//! none. Both versions of the protocol have their turns.

use bytes::Bytes;
use dstore_resp::ProtocolVersion;
use dstore_testkit::collections::{Collections, KEYS, without_chance};
use dstore_testkit::requests::Random;

use crate::older_forms::remove_member_pages;
use crate::redis::{Answer, RedisServer, answer_of};
use crate::support::{Store, setting};

const REQUESTS: u64 = 20_000;
/// After so many the other version of the protocol has its turn.
const TURN: u64 = 500;

fn compare(members: u64, seed: u64, requests: u64) {
    let server = RedisServer::start().unwrap();
    let (mut redis, mut ours) = (server.connect(), Store::new(1_000_000));
    let mut generator = Collections { random: Random(seed), members };
    let mut version = ProtocolVersion::Resp2;
    for number in 0..requests {
        if number % TURN == 0 {
            let (name, next) = match version {
                ProtocolVersion::Resp2 => ("3", ProtocolVersion::Resp3),
                ProtocolVersion::Resp3 => ("2", ProtocolVersion::Resp2),
            };
            redis.pipeline(&[&[Bytes::from("HELLO"), Bytes::from(name)]]);
            version = next;
        }
        // Collections in the older form arise again and again, and are converted.
        if (number / TURN).is_multiple_of(3) {
            remove_member_pages(&mut ours);
        }
        ours.limit_rewrites(number.is_multiple_of(4).then_some(0));
        let request = generator.request();
        let name = std::str::from_utf8(&request[0]).unwrap().to_owned();
        let theirs = redis.pipeline(&[&request]).remove(0);
        let reply = answer_of(&ours.run(&request), version);
        let settled = |answer: &Answer| without_chance(&name, answer);
        assert_eq!(
            settled(&theirs),
            settled(&reply),
            "request {number} of KV_SEED={seed}, {members} members: {request:?}"
        );
        if number % 100 == 0 {
            ours.data.check(false);
            for key in KEYS {
                for line in ["lrange KEY 0 -1", "zrange KEY 0 -1 WITHSCORES", "get KEY"] {
                    let question: Vec<Bytes> =
                        line.replace("KEY", key).split(' ').map(|word| Bytes::from(word.to_owned())).collect();
                    let theirs = redis.pipeline(&[&question]).remove(0);
                    let reply = answer_of(&ours.run(&question), version);
                    assert_eq!(theirs, reply, "{line} of {key} after request {number} of KV_SEED={seed}: {request:?}");
                }
            }
        }
    }
}

#[test]
fn answers_about_short_collections_are_those_of_redis() {
    compare(12, setting("KV_SEED", 1), setting("KV_DIFFERENTIAL", REQUESTS));
}

#[test]
fn answers_about_long_collections_are_those_of_redis() {
    compare(3000, setting("KV_SEED", 1), setting("KV_DIFFERENTIAL", REQUESTS) / 2);
}
