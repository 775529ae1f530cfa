//! [`Searcher`]: a client that changes documents, and searches for them by tags, numbers, words and vectors. It also creates and drops its indexes.
//!
//! Documents come in *pairs* whose keys are far apart. A string has the *state* of each pair, from which all their fields follow. One of a pair is
//! red and the other blue. The three keys are written, are deleted and expire together.
//!
//! Some hashes are padded, so that they are stored in a chunk. A later write without the padding moves their fields to members.
//!
//! - A MULTI searches or aggregates before and after its change, and both results must agree with the states.
//! - An aggregation without a MULTI must find as many red documents as blue ones.
//! - The pages of a cursor must have each document once, and both documents of a pair in the same state.
//! - A fault may end a cursor. So after the faults, each searcher must read one to its end.
//! - A search without a MULTI must see each increment of a *counter* that was acknowledged before it.

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::encode;
use crate::random::Random;
use crate::time::{MILLI, Moment};

/// All keys of searchers begin with this. Only database 0 has indexes, so they share it with other clients.
pub(super) const PREFIX: &str = "tagged:";
pub(super) const PAIRS: u64 = 8;
const COUNTER: &str = "tagged:1:counter";

/// With this much padding, a hash does not fit into its head.
const PADDING_BYTES: usize = 1_100;

/// The text of each state. In all requests, a tab stands for a space within an argument.
const TEXTS: [&str; 4] = ["dogs\trun", "dog\tbites\tcat", "cat\tbites\tdog", "cats"];

/// Queries of words, with the states that they find.
const WORDS: [(&str, &[u64]); 4] =
    [("dog", &[0, 1, 2]), ("\"bites\tcat\"", &[1]), ("ca*\t-dog", &[3]), ("(running|bite)", &[0, 1, 2])];

/// The index of the even or the odd pairs: its name, which is also its type, and what the identifiers of its fields begin with.
const INDEXES: [(&str, &str); 2] = [("HASH", ""), ("JSON", "$.")];

const FIELDS: [(&str, &str); 5] = [
    ("color", "TAG"),
    ("n", "NUMERIC"),
    ("ticks", "NUMERIC"),
    ("text", "TEXT"),
    ("v", "VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2"),
];

/// The key of a document. Those of even pairs are hashes, and the others JSON.
pub(super) fn key(side: u64, pair: u64) -> String {
    format!("{PREFIX}{side}:{pair}")
}

fn state_key(pair: u64) -> String {
    format!("{PREFIX}state:{pair}")
}

/// Documents are ordered by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Document {
    state: u64,
    pair: u64,
    side: u64,
}

impl Document {
    fn number(self) -> u64 {
        2 * (PAIRS * self.state + self.pair) + self.side
    }

    fn with_number(number: u64) -> Document {
        Document { state: number / 2 / PAIRS, pair: number / 2 % PAIRS, side: number % 2 }
    }

    fn is_red(self) -> bool {
        self.side == self.state % 2
    }

    /// The command that writes it. The distance of its vector from `00` grows with its number.
    fn write(self, is_padded: bool) -> String {
        let (name, n, text) = (key(self.side, self.pair), self.number(), TEXTS[self.state as usize]);
        let (color, x) = (if self.is_red() { "red" } else { "blue" }, b'0' + n as u8);
        if self.pair.is_multiple_of(2) {
            let padding =
                if is_padded { format!(" padding {}", "x".repeat(PADDING_BYTES + n as usize)) } else { String::new() };
            format!("HSET {name} color {color} n {n} text {text} v {}0{padding}", char::from(x))
        } else {
            format!(r#"JSON.MERGE {name} $ {{"color":"{color}","n":{n},"text":"{text}","v":[{x},48]}}"#)
        }
    }
}

/// A query that finds both documents of a pair, or neither.
#[derive(Clone, Copy, Debug)]
enum Filter {
    Colored,
    /// The bound is even.
    Below(u64),
    Words(&'static str, &'static [u64]),
}

impl Filter {
    fn draw(random: &mut Random) -> Filter {
        let (bound, (words, states)) = (2 * random.between(1, PAIRS * TEXTS.len() as u64), *random.pick(&WORDS));
        *random.pick(&[Filter::Colored, Filter::Below(bound), Filter::Words(words, states)])
    }

    fn text(self) -> String {
        match self {
            Filter::Colored => "@color:{red|blue}".to_owned(),
            Filter::Below(bound) => format!("@n:[0\t({bound}]"),
            Filter::Words(words, _) => words.to_owned(),
        }
    }

    fn finds(self, document: Document) -> bool {
        match self {
            Filter::Colored => true,
            Filter::Below(bound) => document.number() < bound,
            Filter::Words(_, states) => states.contains(&document.state),
        }
    }
}

/// The result that a [`Query`] asks for.
#[derive(Clone, Copy, Debug)]
enum Shape {
    Keys,
    /// An aggregation of the two lowest numbers.
    Lowest,
    /// An aggregation of the count and the sum of the numbers.
    Sum,
}

/// A search for red documents.
#[derive(Clone, Copy, Debug)]
struct Query {
    /// The place of its index in [`INDEXES`].
    parity: usize,
    filter: Filter,
    /// The K of a KNN.
    nearest: Option<usize>,
    shape: Shape,
}

impl Query {
    fn pairs(self) -> impl Iterator<Item = u64> {
        (self.parity as u64..PAIRS).step_by(2)
    }

    /// The commands that read the states and search.
    fn commands(self) -> [String; 2] {
        let (index, filter) = (INDEXES[self.parity].0, self.filter.text());
        let knn = self.nearest.map(|count| format!("=>[KNN\t{count}\t@v\t$v] PARAMS 2 v 00")).unwrap_or_default();
        let (command, options) = match self.shape {
            Shape::Keys => ("FT.SEARCH", "NOCONTENT SORTBY n"),
            Shape::Lowest => ("FT.AGGREGATE", "SORTBY 1 @n MAX 2"),
            Shape::Sum => ("FT.AGGREGATE", "GROUPBY 0 REDUCE COUNT 0 AS count REDUCE SUM 1 @n AS sum"),
        };
        [
            format!("MGET {}", Vec::from_iter(self.pairs().map(state_key)).join(" ")),
            format!("{command} {index} (@color:{{red}}\t{filter}){knn} {options} DIALECT 2"),
        ]
    }

    /// The reply that it must have beside these states.
    fn expected(self, states: &[Reply]) -> Reply {
        let mut found = Vec::new();
        for (pair, state) in self.pairs().zip(states) {
            if let Reply::Bulk(digit) = state {
                found.extend([0, 1].map(|side| Document { state: u64::from(digit[0] - b'0'), pair, side }));
            }
        }
        found.retain(|document| document.is_red() && self.filter.finds(*document));
        found.sort();
        found.truncate(self.nearest.unwrap_or(usize::MAX));
        let row =
            |text: String| Reply::Array(text.split(' ').map(|word| Reply::Bulk(word.to_owned().into())).collect());
        let (count, numbers) = (found.len(), found.iter().map(|document| document.number()));
        let (total, rows) = match self.shape {
            Shape::Keys => (count, found.iter().map(|it| Reply::Bulk(key(it.side, it.pair).into())).collect()),
            Shape::Lowest => (count, numbers.take(2).map(|n| row(format!("n {n}"))).collect()),
            Shape::Sum if count == 0 => (0, Vec::new()),
            Shape::Sum => (1, vec![row(format!("count {count} sum {}", numbers.sum::<u64>()))]),
        };
        Reply::Array([Reply::Integer(total as i64)].into_iter().chain(rows).collect())
    }
}

/// The current request of a searcher.
#[derive(Clone, Copy, Debug, Default)]
enum Asked {
    Block(Query),
    #[default]
    Colors,
    /// The first or a further page of a cursor.
    Page(Filter),
    Increment,
    Counter,
}

/// The task of a searcher.
#[derive(Debug, Default)]
pub struct Search {
    /// Number of replies that are still due.
    owed: usize,
    asked: Asked,
    /// The number of requests so far, by which the forms of aggregations take turns.
    requests: usize,
    /// The open cursor of this connection.
    cursor: Option<i64>,
    /// The documents in that cursor's pages so far.
    paged: Vec<Document>,
    /// The total in that cursor's first page.
    total: Option<Reply>,
    /// Whether each index was missing at the last look.
    lacks_index: [bool; 2],
    is_recovering: bool,
    /// The parity of an index that it has searched after the faults. A cursor of this index is its last task.
    recovered_parity: Option<usize>,
    is_done: bool,
}

/// See [`Search`].
pub type Searcher = Caller<Search>;

/// The commands that give a pair a new state, a deadline, or both; or that delete it.
fn change(pair: u64, random: &mut Random) -> Vec<String> {
    let (state, life_ms) = (random.below(TEXTS.len() as u64), random.between(1, 1500));
    let (rewrites, command, argument) = match random.below(12) {
        0 => (false, "DEL", String::new()),
        1 => (false, "PEXPIREAT", " 1".to_owned()),
        choice @ (2 | 3) => (choice == 2, "PEXPIRE", format!(" {life_ms}")),
        _ => (true, "PERSIST", String::new()),
    };
    let mut lines = Vec::new();
    if rewrites {
        lines.push(format!("SET {} {state}", state_key(pair)));
        // Members stay until the key is deleted, so most writes must be padded for chunks to be common.
        let is_padded = !life_ms.is_multiple_of(8);
        lines.extend([0, 1].map(|side| Document { state, pair, side }.write(is_padded)));
    }
    lines.extend([state_key(pair), key(0, pair), key(1, pair)].map(|name| format!("{command} {name}{argument}")));
    lines
}

/// Spaces separate the arguments of each command, and a tab stands for a space within an argument.
pub(super) fn encode_lines(lines: &[String]) -> Vec<u8> {
    let words = |line: &String| Vec::from_iter(line.split(' ').map(|word| word.replace('\t', " ")));
    lines.iter().flat_map(|line| encode(&words(line))).collect()
}

/// Whether a fault explains an error.
pub(super) fn is_refusal(text: &[u8]) -> bool {
    refusal(text).is_some() || text.starts_with(b"EXECABORT ")
}

pub(super) fn is_missing_index(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.ends_with(b"no such index"))
}

impl Search {
    fn block(&self, query: Query, pair: u64, random: &mut Random) -> Vec<String> {
        let (index, path) = INDEXES[query.parity];
        let work = match random.below(24) {
            _ if self.lacks_index[query.parity] => {
                let schema = FIELDS.map(|(name, kind)| format!("{path}{name} AS {name} {kind}")).join(" ");
                vec![format!("FT.CREATE {index} ON {index} PREFIX 1 {PREFIX} SCHEMA {schema}")]
            }
            _ if self.is_recovering => Vec::new(),
            0 => vec![format!("FT.DROPINDEX {index}")],
            1..18 => change(pair, random),
            _ => Vec::new(),
        };
        [&["MULTI".to_owned()][..], &query.commands(), &work, &query.commands(), &["EXEC".to_owned()]].concat()
    }

    fn check_page(&mut self, filter: Filter, reply: &[Reply]) -> Result<(), &'static str> {
        let [Reply::Array(page), Reply::Integer(id)] = reply else { return Err("a cursor has an invalid page") };
        if self.paged.is_empty() {
            self.total = page.first().cloned();
        }
        for row in page.iter().skip(1) {
            self.paged
                .push(document_in(row).filter(|document| filter.finds(*document)).ok_or("a cursor has a wrong row")?);
        }
        self.cursor = Some(*id).filter(|id| *id != 0);
        let has_partner = |it: &Document| self.paged.contains(&Document { side: 1 - it.side, ..*it });
        if !self.paged.is_sorted_by(|one, next| (one.side, one.pair) < (next.side, next.pair)) {
            Err("a cursor repeats a document, or leaves the order of the keys")
        } else if *id == 0 && !self.paged.iter().all(has_partner) {
            Err("a cursor has seen half of a transaction")
        } else if *id == 0 && self.total != Some(Reply::Integer(self.paged.len() as i64)) {
            Err("a cursor has lost rows")
        } else {
            self.is_done = *id == 0 && self.recovered_parity.is_some();
            Ok(())
        }
    }

    fn check_block(&mut self, query: Query, replies: &[Reply]) -> Result<(), &'static str> {
        let [Reply::Array(states_before), before, .., Reply::Array(states_after), after] = replies else {
            return Err("a searcher got an invalid reply");
        };
        self.recovered_parity = (self.is_recovering && !is_missing_index(after)).then_some(query.parity);
        let has_created = std::mem::replace(&mut self.lacks_index[query.parity], is_missing_index(after));
        if has_created && is_missing_index(after) {
            return Err("a search misses the index that its MULTI has created");
        }
        let agrees = |states: &[Reply], found| is_missing_index(found) || *found == query.expected(states);
        if agrees(states_before, before) && agrees(states_after, after) {
            Ok(())
        } else {
            Err("a search disagrees with its documents")
        }
    }
}

/// The document in a cursor's row, if its key and its number agree.
fn document_in(row: &Reply) -> Option<Document> {
    let Reply::Array(row) = row else { return None };
    let [_, Reply::Bulk(name), _, Reply::Bulk(number)] = &row[..] else { return None };
    Some(Document::with_number(str::from_utf8(number).ok()?.parse().ok()?)).filter(|it| *name == key(it.side, it.pair))
}

/// Whether an error says that the node with a cursor's file has restarted, or does not answer.
fn is_lost_cursor(text: &[u8]) -> bool {
    text == b"Cursor not found" || text.starts_with(b"TRYAGAIN ")
}

/// Checks the groups of an aggregation by color.
fn check_counts(groups: &[Reply]) -> Result<(), &'static str> {
    match groups {
        [Reply::Integer(_)] => Ok(()),
        [Reply::Integer(2), Reply::Array(one), Reply::Array(other)] if one.last() == other.last() => Ok(()),
        _ => Err("a search has seen half of a transaction"),
    }
}

impl Errand for Search {
    const THINK_MEAN: Moment = 30 * MILLI;

    fn ask(&mut self, _: Moment, random: &mut Random, recorder: &mut Recorder) -> (Vec<u8>, Moment) {
        if let Some(id) = self.cursor.take() {
            self.owed = 1;
            return (encode_lines(&[format!("FT.CURSOR READ any {id} COUNT 3")]), 0);
        }
        self.requests += 1;
        self.paged.clear();
        let (pair, filter, ticks) = (random.below(PAIRS), Filter::draw(random), recorder.ticks.unwrap_or(0));
        // The last cursor asks for all documents, since an empty result needs no FT.CURSOR READ.
        let (parity, filter) = self.recovered_parity.map_or((pair as usize % 2, filter), |it| (it, Filter::Colored));
        self.asked = match if self.is_recovering { 0 } else { random.below(12) } {
            _ if self.recovered_parity.is_some() => Asked::Page(filter),
            1.. if ticks > 0 && matches!(self.asked, Asked::Increment) => Asked::Counter,
            0..6 => {
                let nearest = *random.pick(&[None, None, Some(1), Some(2)]);
                let shape = if nearest.is_some() {
                    Shape::Keys
                } else {
                    [Shape::Keys, Shape::Lowest, Shape::Sum][self.requests % 3]
                };
                Asked::Block(Query { parity, filter, nearest, shape })
            }
            9 => Asked::Page(filter),
            6..9 => Asked::Colors,
            10 if ticks > 0 => Asked::Counter,
            _ => Asked::Increment,
        };
        let (index, filter) = (INDEXES[parity].0, filter.text());
        let lines = match self.asked {
            Asked::Block(query) => self.block(query, pair, random),
            Asked::Colors => vec![format!("FT.AGGREGATE {index} {filter} GROUPBY 1 @color REDUCE COUNT 0")],
            Asked::Page(_) => vec![format!("FT.AGGREGATE {index} {filter} LOAD 2 @__key @n WITHCURSOR COUNT 1")],
            Asked::Increment => vec![format!("HINCRBY {COUNTER} ticks 1")],
            Asked::Counter => vec![format!("FT.SEARCH HASH @ticks:[{ticks}\t+inf] LIMIT 0 0")],
        };
        self.owed = lines.len();
        (encode_lines(&lines), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, recorder: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        if is_missing_index(reply) {
            self.recovered_parity = None;
        }
        let checked = match (self.asked, reply) {
            (_, Reply::Error(text)) if is_refusal(text) || is_missing_index(reply) => Ok(()),
            (_, Reply::Status(_)) if self.owed > 0 => Ok(()),
            (Asked::Block(query), Reply::Array(replies)) => self.check_block(query, replies),
            (Asked::Page(filter), Reply::Array(page)) => self.check_page(filter, page),
            (Asked::Page(_), Reply::Error(text)) if is_lost_cursor(text) => Ok(()),
            (Asked::Colors, Reply::Array(groups)) => check_counts(groups),
            (Asked::Counter, Reply::Array(count)) if count[..] == [Reply::Integer(1)] => Ok(()),
            (Asked::Counter, Reply::Array(_)) => Err("a search misses an acknowledged write, or counts it twice"),
            (Asked::Increment, Reply::Integer(ticks)) => {
                recorder.ticks = recorder.ticks.map(|known| known.max(*ticks));
                Ok(())
            }
            _ => Err("a searcher got an invalid reply"),
        };
        // The first line names the failure for the shrinker.
        checked.map_err(|what| format!("{what}\n    {:?}: {reply:?}", self.asked))
    }

    fn awaits_more(&self) -> bool {
        self.owed > 0
    }

    fn connects(&mut self) {
        self.cursor = None;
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
