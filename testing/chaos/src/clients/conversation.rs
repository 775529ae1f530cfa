//! One connection of a stock client, and how its answers are classified.

use std::net::SocketAddr;
use std::time::Duration;

use dstore_sim::checker::Outcome;
use redis::{Connection, ConnectionLike as _, Pipeline, ServerError, TlsCertificates, Value};

use super::shared::Shared;

/// Time limit for an answer, longer than a node's request timeout. After it, the outcome counts as unknown.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// Errors that start with or contain one of these guarantee that the command was not executed. The first three are
/// returned by a DSTORE node, the others by a Redis that is not a primary, or not yet.
const REFUSALS: [&str; 6] = ["NOQUORUM", "OOM", "EXECABORT", "READONLY", "LOADING", "MASTERDOWN"];
const NOT_EXECUTED: &str = "not executed";

/// A connection to one node.
pub struct Conversation {
    connection: Connection,
    clock: std::time::Instant,
    /// Unique within a run.
    pub number: u64,
    /// The node it is connected to.
    pub node: usize,
}

/// Connects a stock client. `patience` limits this and every answer.
pub(crate) fn connect(address: SocketAddr, tls: Option<&TlsCertificates>, patience: Duration) -> Option<Connection> {
    let client = match tls {
        Some(tls) => redis::Client::build_with_tls(format!("rediss://{address}/"), tls.clone()),
        None => redis::Client::open(format!("redis://{address}/")),
    };
    let connection = client.ok()?.get_connection_with_timeout(patience).ok()?;
    connection.set_read_timeout(Some(patience)).ok()?;
    connection.set_write_timeout(Some(patience)).ok()?;
    Some(connection)
}

/// When a request was sent, when its answer arrived, and its outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) invoked: u64,
    pub(crate) completed: u64,
    pub(crate) outcome: Outcome,
}

/// The result of a request.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) asked: Asked,
    /// One value per command; empty unless the request took effect.
    pub(crate) values: Vec<Value>,
    /// An unexpected error: one that neither refuses the request nor leaves its outcome open.
    pub(crate) strange: Option<String>,
}

impl Conversation {
    /// Connects to a node. `None` if that fails.
    pub(crate) fn open(shared: &Shared, node: usize, address: SocketAddr) -> Option<Conversation> {
        let connection = connect(address, shared.tls.as_ref(), ANSWER_WITHIN)?;
        Some(Conversation { connection, clock: shared.began, number: shared.connection(), node })
    }

    fn now(&self) -> u64 {
        u64::try_from(self.clock.elapsed().as_nanos()).expect("a run takes less than centuries")
    }

    /// Sends one command, or several as a block (MULTI and EXEC), and waits for the answers.
    pub(crate) fn ask(&mut self, commands: &Pipeline, is_block: bool) -> Answered {
        let replies = commands.len() + if is_block { 2 } else { 0 }; // MULTI and EXEC
        let packed = commands.get_packed_pipeline();
        let invoked = self.now();
        let answer = self.connection.req_packed_commands(&packed, 0, replies);
        let completed = self.now();
        let verdict = match answer {
            Ok(values) => judge(values, is_block),
            Err(_) => Verdict::Unknown, // the connection broke, or the request timed out
        };
        let (outcome, values, strange) = match verdict {
            Verdict::Done(values) => (Outcome::Committed, values, None),
            Verdict::Refused => (Outcome::NotExecuted, Vec::new(), None),
            Verdict::Unknown => (Outcome::Unknown, Vec::new(), None),
            Verdict::Strange(text) => (Outcome::Unknown, Vec::new(), Some(text)),
        };
        Answered { asked: Asked { invoked, completed, outcome }, values, strange }
    }

    /// Sends WATCH for a key and reads it. `None` if that failed or the answer was not a string; the connection must
    /// not be used any more then.
    pub(crate) fn watch(&mut self, key: &str) -> Option<Option<Vec<u8>>> {
        let mut commands = redis::pipe();
        commands.cmd("WATCH").arg(key).cmd("GET").arg(key);
        let values = self.connection.req_packed_commands(&commands.get_packed_pipeline(), 0, 2).ok()?;
        match &values[..] {
            [Value::Okay, Value::Nil] => Some(None),
            [Value::Okay, Value::BulkString(bytes)] => Some(Some(bytes.clone())),
            _ => None,
        }
    }
}

#[derive(Debug)]
enum Verdict {
    Done(Vec<Value>),
    Refused,
    Unknown,
    Strange(String),
}

fn judge(mut values: Vec<Value>, is_block: bool) -> Verdict {
    let is_doubt = |value: &Value| matches!(value, Value::ServerError(error) if error.code() == "UNCERTAIN");
    if values.iter().any(is_doubt) {
        return Verdict::Unknown;
    }
    match values.pop() {
        None => Verdict::Strange("nothing".to_owned()),
        Some(Value::ServerError(error)) if is_refusal(&error) => Verdict::Refused,
        Some(Value::ServerError(error)) => Verdict::Strange(format!("{error:?}")),
        Some(Value::Nil) if is_block => Verdict::Refused, // a watched key had changed
        Some(Value::Array(values)) if is_block => Verdict::Done(values),
        Some(value) if !is_block => Verdict::Done(vec![value]),
        Some(value) => Verdict::Strange(format!("{value:?}")),
    }
}

fn is_refusal(error: &ServerError) -> bool {
    REFUSALS.contains(&error.code()) || error.details().is_some_and(|text| text.contains(NOT_EXECUTED))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Value {
        redis::parse_redis_value(text.as_bytes()).unwrap()
    }

    #[test]
    fn an_answer_a_refusal_and_a_doubt_are_told_apart() {
        let ok = || read("+OK\r\n");
        let queued = || read("+QUEUED\r\n");
        assert!(matches!(judge(vec![read(":1\r\n")], false), Verdict::Done(_)));
        assert!(matches!(judge(vec![read("$-1\r\n")], false), Verdict::Done(_)));
        assert!(matches!(judge(vec![ok(), queued(), read("*-1\r\n")], true), Verdict::Refused));
        assert!(matches!(judge(vec![ok(), queued(), read("*1\r\n:8\r\n")], true), Verdict::Done(_)));
        for refusal in ["NOQUORUM not executed: why", "OOM command not allowed", "ERR not executed: why"] {
            assert!(matches!(judge(vec![read(&format!("-{refusal}\r\n"))], false), Verdict::Refused), "{refusal}");
        }
        let aborted = vec![ok(), read("-OOM why\r\n"), read("-EXECABORT why\r\n")];
        assert!(matches!(judge(aborted, true), Verdict::Refused));
        assert!(matches!(judge(vec![ok(), queued(), read("-UNCERTAIN why\r\n")], true), Verdict::Unknown));
        assert!(matches!(judge(vec![read("-WRONGTYPE why\r\n")], false), Verdict::Strange(_)));
        assert!(matches!(judge(vec![ok(), queued(), ok()], true), Verdict::Strange(_)));
    }
}
