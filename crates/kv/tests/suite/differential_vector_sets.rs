//! The same random requests about vector sets to us and to a real Redis, in both protocols; and dumps in both directions.
//!
//! Stored vectors must have the same bits. Scores may differ by rounding, and elements with the same score may change places.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_kv::{Meter, Mode};
use dstore_rdb::{VectorEncoding, VectorSetElement, VectorSetHeader, VectorSetWriter};
use dstore_resp::{ProtocolVersion, resolve};
use dstore_testkit::requests::Random;

use crate::redis::{Answer, RedisClient, RedisServer, answer_of};
use crate::support::{Store, setting, words};
use crate::vector_requests::{KEYS, Vectors};

const REQUESTS: u64 = 10_000;
/// After so many the other version of the protocol has its turn.
const TURN: u64 = 500;
const SCORE_TOLERANCE: f64 = 1e-5;
/// The fields of VINFO that describe Redis's graph and process.
const OWN_FIELDS: [&str; 3] = ["+max-level", "+vset-uid", "+hnsw-max-node-uid"];

/// Both sides.
struct Pair {
    _server: RedisServer,
    redis: RedisClient,
    store: Store,
    version: ProtocolVersion,
}

impl Pair {
    fn start() -> Pair {
        let server = RedisServer::start().unwrap();
        Pair { redis: server.connect(), _server: server, store: Store::new(1_000_000), version: ProtocolVersion::Resp2 }
    }

    fn change_protocol(&mut self) {
        let is_old = self.version == ProtocolVersion::Resp2;
        self.theirs(&words(if is_old { "HELLO 3" } else { "HELLO 2" }));
        self.version = if is_old { ProtocolVersion::Resp3 } else { ProtocolVersion::Resp2 };
    }

    fn theirs(&mut self, request: &[Bytes]) -> Answer {
        self.redis.pipeline(&[request]).remove(0)
    }

    fn ours(&mut self, request: &[Bytes]) -> Answer {
        let reply = match resolve(request) {
            Ok(spec) if !spec.writes() => {
                let (meter, mode) = (Meter::new(u64::MAX), Mode::Read { applied: self.store.applied });
                meter.set_protocol(self.version);
                self.store.evaluate_metered(spec, request, mode, &meter).unwrap().reply
            }
            _ => self.store.run(request),
        };
        answer_of(&reply, self.version)
    }

    /// Runs a request on both sides. Returns our answer.
    fn compare(&mut self, request: &[Bytes]) -> Answer {
        let (theirs, ours) = (self.theirs(request), self.ours(request));
        let is_alike = theirs == ours
            || !theirs.is_error()
                && !theirs.is_nothing()
                && !ours.is_nothing()
                && std::mem::discriminant(&theirs) == std::mem::discriminant(&ours)
                && self.differs_by_chance(request, &theirs, &ours);
        assert!(is_alike, "KV_SEED={}: {request:?}\nRedis: {theirs:?}\nours:  {ours:?}", setting("KV_SEED", 1));
        ours
    }

    fn differs_by_chance(&mut self, request: &[Bytes], theirs: &Answer, ours: &Answer) -> bool {
        let (their_leaves, our_leaves) = (leaves(theirs), leaves(ours));
        match &request[0][..] {
            b"VLINKS" => our_leaves.iter().step_by(request.len() - 2).all(|name| self.has(&request[1], name)),
            _ if shape(theirs) != shape(ours) => false,
            b"VINFO" => their_leaves.chunks(2).zip(our_leaves.chunks(2)).all(|(theirs, ours)| {
                theirs == ours
                    || theirs[0] == ours[0] && OWN_FIELDS.iter().any(|name| *ours[0] == Answer::Line((*name).into()))
            }),
            b"VRANDMEMBER" => {
                let may_repeat = request.get(2).is_some_and(|count| count.starts_with(b"-"));
                (may_repeat || BTreeSet::from_iter(&our_leaves).len() == our_leaves.len())
                    && our_leaves.iter().all(|name| self.has(&request[1], name))
            }
            b"VSIM" => self.are_as_near(request, &their_leaves, &our_leaves),
            _ => false,
        }
    }

    fn has(&mut self, key: &Bytes, name: &Answer) -> bool {
        !self.theirs(&["VEMB".into(), key.clone(), name.bulk().clone()]).is_nothing()
    }

    /// Whether each of our results is another match in Redis, with the score of Redis's result at its place.
    fn are_as_near(&mut self, request: &[Bytes], theirs: &[&Answer], ours: &[&Answer]) -> bool {
        let all = self.theirs(&[request, &words("COUNT 1000 WITHSCORES WITHATTRIBS")].concat());
        let all = BTreeMap::from_iter(leaves(&all).chunks(3).map(|row| (row[0], (row[1], row[2]))));
        let [has_scores, has_attributes] = ["WITHSCORES", "WITHATTRIBS"].map(|word| request.contains(&word.into()));
        let (width, mut seen) = (1 + usize::from(has_scores) + usize::from(has_attributes), BTreeSet::new());
        theirs.chunks(width).zip(ours.chunks(width)).all(|(theirs, ours)| {
            let Some((score, attributes)) = all.get(ours[0]) else { return false };
            seen.insert(ours[0])
                && is_close(score, all[theirs[0]].0)
                && (!has_scores || is_close(score, ours[1]))
                && (!has_attributes || *attributes == ours[width - 1])
        })
    }

    fn compare_set(&mut self, key: &str) {
        self.compare(&words(&format!("VINFO {key}")));
        let Answer::Array(Some(names)) = self.compare(&words(&format!("VRANGE {key} - +"))) else { return };
        for name in names {
            self.compare(&["VEMB".into(), key.to_owned().into(), name.bulk().clone(), "RAW".into()]);
            self.compare(&["VGETATTR".into(), key.to_owned().into(), name.bulk().clone()]);
        }
    }

    /// Each side goes on with the other's dump.
    fn exchange(&mut self, key: &str) {
        let dump = words(&format!("DUMP {key}"));
        let (theirs, ours) = (self.theirs(&dump), self.ours(&dump));
        if !theirs.is_nothing() {
            assert!(!self.ours(&restore(key, theirs.bulk())).is_error());
            self.compare_set(key);
            assert!(!self.theirs(&restore(key, ours.bulk())).is_error());
            self.compare_set(key);
        }
    }
}

fn restore(key: &str, payload: &[u8]) -> Vec<Bytes> {
    [b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"].map(Bytes::copy_from_slice).into()
}

fn leaves(answer: &Answer) -> Vec<&Answer> {
    match answer {
        Answer::Array(Some(items)) | Answer::Map(items) => items.iter().flat_map(leaves).collect(),
        leaf => vec![leaf],
    }
}

/// The arrays and maps of an answer, without their contents.
fn shape(answer: &Answer) -> Answer {
    match answer {
        Answer::Array(Some(items)) => Answer::Array(Some(items.iter().map(shape).collect())),
        Answer::Map(items) => Answer::Map(items.iter().map(shape).collect()),
        _ => Answer::Null,
    }
}

fn is_close(one: &Answer, other: &Answer) -> bool {
    let texts = match (one, other) {
        (Answer::Line(one), Answer::Line(other)) => [one, other].map(|line| line.strip_prefix(',').unwrap()),
        _ => [one, other].map(|score| str::from_utf8(score.bulk()).unwrap()),
    };
    let [one, other] = texts.map(|text| text.parse::<f64>().unwrap());
    (one - other).abs() <= SCORE_TOLERANCE
}

#[test]
fn answers_about_vector_sets_are_those_of_redis() {
    let (mut pair, mut generator) = (Pair::start(), Vectors(Random(setting("KV_SEED", 1))));
    for number in 1..=setting("KV_DIFFERENTIAL", REQUESTS) {
        pair.compare(&generator.request());
        if number % TURN == 0 {
            for key in KEYS {
                pair.compare_set(key);
                pair.exchange(key);
            }
            pair.store.data.check(false);
            pair.change_protocol();
        }
    }
}

#[test]
fn filters_choose_the_same_elements_as_in_redis() {
    let (mut pair, mut generator) = (Pair::start(), Vectors(Random(setting("KV_SEED", 1))));
    let (filters, mut selective) = (setting("KV_DIFFERENTIAL", REQUESTS), 0);
    for number in 0..filters {
        if number % TURN == 0 {
            pair.change_protocol();
        }
        let add = words(&format!("VADD k VALUES 2 5 {0} e{0} SETATTR", number % 8));
        pair.compare(&[add, vec![generator.attributes()]].concat());
        let found = pair.compare(&[words("VSIM k ELE e0 WITHATTRIBS TRUTH FILTER"), vec![generator.filter()]].concat());
        selective += u64::from((2..16).contains(&leaves(&found).len()));
    }
    assert!(selective > filters / 5, "only {selective} filters chose some elements");
}

#[test]
fn a_set_with_its_own_matrix_moves_in_parts() {
    let mut pair = Pair::start();
    let matrix = [0.3_f32, -1.2, 0.7, 0.1, 0.9, -0.4].map(f32::to_le_bytes).concat();
    let mut header =
        VectorSetHeader { dim: 2, encoding: VectorEncoding::Bytes, links: 16, projection: Some((3, matrix)) };
    let element = |name: &str, norm| VectorSetElement {
        name: name.into(),
        attributes: Vec::new(),
        vector: vec![127, 0],
        norm,
        range: 1.0,
    };
    pair.compare(&restore("k", &VectorSetWriter::unlinked(&header, &[element("first", 1.0)])));
    let add =
        |number| words(&format!("VADD k REDUCE 2 VALUES 3 1 {number} 3 e{number} SETATTR {}", "x".repeat(600_000)));
    for number in 0..3 {
        pair.compare(&add(number));
    }
    let [first, second, end] = [0, 3, 4].map(|offset| pair.ours(&words(&format!("KV.VDUMP k {offset}"))));
    let extend = |payload: &[u8]| [b"KV.VRESTORE", &b"k"[..], payload].map(Bytes::copy_from_slice);
    pair.ours(&words("DEL k"));
    assert!(end.is_nothing() && pair.ours(&extend(second.bulk())).is_error());
    pair.ours(&restore("k", first.bulk()));
    pair.ours(&extend(second.bulk()));

    let projected = VectorSetWriter::unlinked(&header, &[element("new", 1.0)]);
    header.projection = None;
    let infinite = VectorSetWriter::unlinked(&header, &[element("new", 1.0), element("far", f32::INFINITY)]);
    for refused in [&second.bulk()[..], &projected, &infinite, b"text"] {
        assert!(pair.ours(&extend(refused)).is_error());
    }
    assert!(pair.ours(&restore("k", &VectorSetWriter::unlinked(&header, &[]))).is_error());
    pair.compare(&add(3));
    pair.compare_set("k");

    pair.store.limits.reply_bytes_max = 2 << 20;
    assert!(pair.ours(&words("DUMP k")).is_error());
}
