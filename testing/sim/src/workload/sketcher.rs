//! [`Sketcher`]: a client that adds numbered items to sketches of every type.
//!
//! One MULTI adds an item to all sketches and to a set. A later MULTI reads them all. Whatever became of earlier requests, the filters must
//! have each item of the set, and the totals must equal a counter. The filters begin small, so they grow and move from their heads to pages.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{encode, select};
use crate::random::Random;
use crate::time::Moment;

/// Only array writers and samplers use this database too.
pub(super) const DB: u8 = 6;
/// In their order, so that a cut between neighbours spreads them over ranges.
pub(super) const KEYS: [&str; 7] = ["added", "bloom", "counts", "cuckoo", "digest", "items", "top"];

/// Items are numbers below this one.
const ITEMS: u64 = 2_000;

/// Each fails harmlessly if its key exists.
const CREATIONS: [&str; 5] = [
    "BF.RESERVE bloom 0.00001 20",
    "CF.RESERVE cuckoo 32 EXPANSION 8",
    "CMS.INITBYDIM counts 200 3",
    "TDIGEST.CREATE digest COMPRESSION 20",
    "TOPK.RESERVE top 3",
];

/// The task of a sketcher.
#[derive(Debug, Default)]
pub struct Sketch {
    /// Number of replies that are still due.
    owed: usize,
    /// An item that an earlier request has tried to add.
    earlier: u64,
    is_recovering: bool,
    is_done: bool,
}

/// See [`Sketch`].
pub type Sketcher = Caller<Sketch>;

fn request(line: &str) -> Vec<u8> {
    encode(&Vec::from_iter(line.split(' ')))
}

/// The requests whose replies [`check`] compares.
fn reads(item: u64) -> [String; 8] {
    [
        "INCRBY added 0".to_owned(),
        format!("SISMEMBER items {item}"),
        format!("BF.EXISTS bloom {item}"),
        format!("CF.EXISTS cuckoo {item}"),
        format!("CMS.QUERY counts {item}"),
        "CMS.INFO counts".to_owned(),
        "TDIGEST.RANK digest inf".to_owned(),
        "TOPK.LIST top".to_owned(),
    ]
}

fn writes(items: &[u64]) -> [String; 7] {
    let words = |suffix: &str| Vec::from_iter(items.iter().map(|item| format!("{item}{suffix}"))).join(" ");
    let (all, increments) = (words(""), words(" 1"));
    [
        format!("INCRBY added {}", items.len()),
        format!("SADD items {all}"),
        format!("BF.MADD bloom {all}"),
        format!("CF.INSERTNX cuckoo ITEMS {all}"),
        format!("CMS.INCRBY counts {increments}"),
        format!("TDIGEST.ADD digest {all}"),
        format!("TOPK.ADD top {all}"),
    ]
}

fn check(replies: &[Reply]) -> Result<(), &'static str> {
    use Reply::{Array, Integer};
    let [
        Integer(added),
        Integer(is_member),
        Integer(in_bloom),
        Integer(in_cuckoo),
        Array(estimate),
        Array(info),
        Array(rank),
        Array(top),
        changes @ ..,
    ] = replies
    else {
        return Err("a sketcher got an invalid reply");
    };
    let is_counted = matches!(estimate[..], [Integer(estimate)] if (*is_member..=*added).contains(&estimate));
    if changes.iter().any(|reply| matches!(reply, Reply::Error(_))) {
        Err("a sketcher's change has failed")
    } else if in_bloom < is_member || in_cuckoo < is_member || !is_counted {
        Err("a sketch has lost an item")
    } else if info.last() != Some(&Integer(*added)) || (*added > 0 && rank[..] != [Integer(*added)]) {
        Err("a sketch has the wrong total")
    } else if top.is_empty() != (*added == 0) {
        Err("a top-k sketch has lost its list")
    } else {
        Ok(())
    }
}

impl Errand for Sketch {
    fn ask(&mut self, _: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let mut requests = vec![select(DB), request("MULTI")];
        requests.extend(CREATIONS.map(request));
        requests.extend(reads(self.earlier).map(|line| request(&line)));
        if !self.is_recovering && random.one_in(2) {
            let items = Vec::from_iter((0..=random.below(6)).map(|_| random.below(ITEMS)));
            requests.extend(writes(&items).map(|line| request(&line)));
            if random.one_in(3) {
                self.earlier = items[0];
            }
        }
        requests.push(request("EXEC"));
        self.owed = requests.len();
        (requests.concat(), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        let checked = match reply {
            Reply::Error(text) if refusal(text).is_some() || text.starts_with(b"EXECABORT ") => return Ok(()),
            Reply::Status(_) if self.owed > 0 => return Ok(()),
            Reply::Array(replies) => check(replies.get(CREATIONS.len()..).unwrap_or_default()),
            _ => Err("a sketcher got an invalid reply"),
        };
        self.is_done = self.is_recovering;
        // The first line names the failure for the shrinker.
        checked.map_err(|what| format!("{what}\n    {reply:?}"))
    }

    fn awaits_more(&self) -> bool {
        self.owed > 0
    }

    fn recover(&mut self, _: Moment) {
        self.is_recovering = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn may_leave(&self) -> bool {
        !self.is_recovering
    }
}
