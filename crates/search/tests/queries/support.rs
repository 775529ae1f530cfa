//! The test fixture: an index with its documents, whose replies are formatted as short strings.

use bytes::Bytes;
use dstore_json::{Unlimited, Value};
use dstore_resp::{ProtocolVersion, Reply};
use dstore_search::{Documents, Error, IndexDefinition, MemoryDocuments, search};

type Command = fn(&IndexDefinition, &[Bytes], ProtocolVersion, &dyn Documents) -> Result<Reply, Error>;

pub(crate) fn words(text: &str) -> Vec<Bytes> {
    text.split(' ').filter(|word| !word.is_empty()).map(|word| word.to_owned().into()).collect()
}

/// The error message for an index definition; empty if the definition is valid.
pub(crate) fn refusal(definition: &str) -> String {
    IndexDefinition::create(b"i", &words(definition)).err().map(|error| error.to_string()).unwrap_or_default()
}

pub(crate) struct Fixture {
    pub(crate) index: IndexDefinition,
    pub(crate) documents: MemoryDocuments,
    pub(crate) work_max: usize,
    pub(crate) bytes_max: usize,
}

impl Fixture {
    pub(crate) fn new(definition: &str) -> Fixture {
        let index = IndexDefinition::create(b"i", &words(definition)).unwrap();
        Fixture { index, documents: MemoryDocuments::default(), work_max: usize::MAX, bytes_max: usize::MAX }
    }

    /// Hashes with the keys `a`, `b` and so on, each with a field `t`.
    pub(crate) fn with(definition: &str, values: &[&str]) -> Fixture {
        let mut fixture = Fixture::new(definition);
        for (key, value) in ('a'..).zip(values) {
            fixture.set(&key.to_string(), &[("t", value)]);
        }
        fixture
    }

    pub(crate) fn set(&mut self, key: &str, pairs: &[(&str, &str)]) {
        let pairs = pairs.iter().map(|&(name, value)| (name.to_owned().into(), value.to_owned().into()));
        self.documents.set_hash(key.as_bytes(), pairs.collect());
    }

    pub(crate) fn set_json(&mut self, key: &str, text: &str) {
        self.documents.set_json(key.as_bytes(), Value::parse(text.as_bytes(), &Unlimited).unwrap());
    }

    /// The scalars of the reply with spaces between them, or the error.
    pub(crate) fn run(&self, command: Command, first: &str, options: &str) -> String {
        let args = [vec![first.to_owned().into()], words(options)].concat();
        let run = |documents: &MemoryDocuments| {
            let documents = documents.index_view_with_budget(&self.index, self.work_max, self.bytes_max);
            command(&self.index, &args, ProtocolVersion::Resp2, &documents)
        };
        let reply = run(&self.documents);
        let shown = reply.as_ref().map_or_else(|error| error.to_string(), show);
        // Replies must not depend on segments. FT.INFO, FT.PROFILE and runs with a limited budget are exempt.
        if reply.is_ok()
            && self.work_max.min(self.bytes_max) == usize::MAX
            && !shown.contains("pending_keys")
            && !shown.contains("Segments")
        {
            let third = |rest| move |key: &[u8]| key.last().is_some_and(|byte| byte % 3 == rest);
            let mixed = self
                .documents
                .clone_with_new_segment(&self.index, third(0))
                .clone_with_new_segment(&self.index, third(1));
            for documents in [mixed, self.documents.clone_with_new_segment(&self.index, |_| true)] {
                assert_eq!(
                    format!("{:?}", run(&documents)),
                    format!("{reply:?}"),
                    "segments change the reply to {first} {options}"
                );
            }
        }
        shown
    }

    pub(crate) fn search(&self, query: &str, options: &str) -> String {
        self.run(search, query, &format!("DIALECT 2 {options}"))
    }

    /// The count, and all matching keys in their order.
    pub(crate) fn keys(&self, query: &str) -> String {
        self.search(query, "SCORER DOCSCORE NOCONTENT LIMIT 0 1000")
    }
}

/// The same documents, with one more segment for all that are in none yet.
pub(crate) fn indexed(fixture: &Fixture) -> Fixture {
    let documents = fixture.documents.clone_with_new_segment(&fixture.index, |_| true);
    Fixture { index: fixture.index.clone(), documents, ..*fixture }
}

pub(crate) fn show(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => (*text).into(),
        Reply::Bulk(text) | Reply::Status(text) => String::from_utf8_lossy(text).into(),
        Reply::Integer(number) => number.to_string(),
        Reply::Double(number) => format!("{number:.4}"),
        Reply::Array(items) | Reply::Set(items) => Vec::from_iter(items.iter().map(show)).join(" "),
        Reply::Map(pairs) => {
            Vec::from_iter(pairs.iter().map(|(name, value)| show(name) + "=" + &show(value))).join(" ")
        }
        other => format!("{other:?}"),
    }
}
