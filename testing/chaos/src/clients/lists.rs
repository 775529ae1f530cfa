//! Lists: values to which tokens are appended. Each token is used once, so the value of a list shows which requests
//! made it, and in which order.

use dstore_sim::checker::{Key, MicroOp, Outcome, Token};
use dstore_testkit::powerloss::Choose as _;
use redis::Value;

use super::client::{Client, GoesOn};
use super::conversation::Conversation;
use super::record::What;
use super::shared::Generation;

/// Number of lists in a generation.
pub const LISTS: u32 = 12;

/// Hexadecimal digits of a token.
const TOKEN_BYTES: usize = 8;

/// Takes pairs of a list and a token. Appends each token, and reads the list if the token is empty.
const SCRIPT: &str = "local replies = {} for at = 1, #ARGV, 2 do local list, token = ARGV[at], ARGV[at + 1] \
    replies[#replies + 1] = token ~= '' and redis.call('APPEND', list, token) or redis.call('GET', list) end return replies";

/// The name of a list. The generation comes last, so that a split at any old list also divides the current ones.
pub fn name(key: Key) -> String {
    format!("list:{:02}:{}", key % LISTS, key / LISTS)
}

/// The tokens in a list's value; `None` if the value is invalid.
pub fn tokens(text: &[u8]) -> Option<Vec<Token>> {
    let parse = |digits: &[u8]| {
        let text = std::str::from_utf8(digits).ok().filter(|text| text.len() == TOKEN_BYTES)?;
        Token::from_str_radix(text, 16).ok()
    };
    text.chunks(TOKEN_BYTES).map(parse).collect()
}

/// Makes one request to lists.
pub(super) fn request(client: &mut Client, conversation: &mut Conversation, generation: &Generation) -> GoesOn {
    // The first and the last list are hot. Every split among the lists lies between them.
    let keys = [0; 3].map(|_| match client.random.choose(4) {
        0 => generation.number * LISTS,
        1 => generation.number * LISTS + LISTS - 1,
        _ => client.key(generation, LISTS),
    });
    let read = |key| MicroOp::Read { key, list: None };
    let append = |client: &Client, key| MicroOp::Append { key, token: client.shared.token(), length: None };
    let ops = match client.random.choose(10) {
        0..3 => vec![append(client, keys[0])],
        3..6 => vec![append(client, keys[0]), append(client, keys[1]), read(keys[2])],
        6 => vec![read(keys[0]), read(keys[1])],
        7 => return watched(client, conversation, generation, keys[0], keys[1]),
        _ => vec![read(keys[0])],
    };
    if ops.len() > 1 && client.random.choose(3) == 0 {
        return by_script(client, conversation, generation, ops);
    }
    transact(client, conversation, generation, ops, None)
}

/// Makes a request with these operations as a script that declares only its first key, and records it.
fn by_script(
    client: &Client,
    conversation: &mut Conversation,
    generation: &Generation,
    mut ops: Vec<MicroOp>,
) -> GoesOn {
    let pairs = Vec::from_iter(ops.iter().map(|op| match op {
        MicroOp::Append { key, token, .. } => (name(*key), format!("{token:08x}")),
        MicroOp::Read { key, .. } => (name(*key), String::new()),
        other => panic!("no client of lists asks for {other}"),
    }));
    let answered = conversation.ask(redis::pipe().cmd("EVAL").arg(SCRIPT).arg(1).arg(&pairs[0].0).arg(&pairs), false);
    let fits = match &answered.values[..] {
        [Value::Array(values)] => fill(&mut ops, values),
        values => values.is_empty(),
    };
    match answered.strange.or_else(|| (!fits).then(|| format!("{:?}", answered.values))) {
        Some(strange) => client.strange(conversation, &format!("{ops:?}"), &strange),
        None => client.record(conversation, generation, answered.asked, What::Lists(ops)),
    }
}

/// Appends to one list on the condition that another has not changed since it was read.
fn watched(
    client: &Client,
    conversation: &mut Conversation,
    generation: &Generation,
    read: Key,
    appended: Key,
) -> GoesOn {
    let Some(value) = conversation.watch(&name(read)) else { return false };
    let value = value.unwrap_or_default();
    let Some(list) = tokens(&value) else {
        return client.strange(conversation, &format!("GET {}", name(read)), &String::from_utf8_lossy(&value));
    };
    // The read is part of the transaction: a successful EXEC guarantees that it is still valid.
    let append = MicroOp::Append { key: appended, token: client.shared.token(), length: None };
    transact(client, conversation, generation, vec![append], Some(MicroOp::Read { key: read, list: Some(list) }))
}

/// Makes a request with these operations and records it. `known` is an earlier read that is confirmed if the request takes effect.
fn transact(
    client: &Client,
    conversation: &mut Conversation,
    generation: &Generation,
    mut ops: Vec<MicroOp>,
    known: Option<MicroOp>,
) -> GoesOn {
    let is_block = ops.len() > 1 || known.is_some();
    let mut commands = redis::pipe();
    if is_block {
        commands.atomic();
    }
    for op in &ops {
        match op {
            MicroOp::Append { key, token, .. } => commands.cmd("APPEND").arg(name(*key)).arg(format!("{token:08x}")),
            MicroOp::Read { key, .. } => commands.cmd("GET").arg(name(*key)),
            other => panic!("no client of lists asks for {other}"),
        };
    }
    let answered = conversation.ask(&commands, is_block);
    if let Some(strange) = answered.strange {
        return client.strange(conversation, &format!("{ops:?}"), &strange);
    }
    if answered.asked.outcome == Outcome::Committed && !fill(&mut ops, &answered.values) {
        return client.strange(conversation, &format!("{ops:?}"), &format!("{:?}", answered.values));
    }
    if let Some(known) = known {
        let known = match known {
            // If the request was refused or its outcome is unknown, the read is not confirmed.
            MicroOp::Read { key, .. } if answered.asked.outcome != Outcome::Committed => {
                MicroOp::Read { key, list: None }
            }
            known => known,
        };
        ops.insert(0, known);
    }
    client.record(conversation, generation, answered.asked, What::Lists(ops))
}

/// Fills in the answers. Returns false if they do not match the operations.
fn fill(ops: &mut [MicroOp], values: &[Value]) -> bool {
    ops.len() == values.len() && ops.iter_mut().zip(values).all(|(op, value)| fill_one(op, value).is_some())
}

fn fill_one(op: &mut MicroOp, value: &Value) -> Option<()> {
    match (op, value) {
        (MicroOp::Append { length, .. }, Value::Int(bytes)) => {
            let bytes = usize::try_from(*bytes).ok().filter(|bytes| bytes.is_multiple_of(TOKEN_BYTES))?;
            *length = Some(bytes / TOKEN_BYTES);
        }
        (MicroOp::Read { list, .. }, Value::Nil) => *list = Some(Vec::new()),
        (MicroOp::Read { list, .. }, Value::BulkString(bytes)) => *list = Some(tokens(bytes)?),
        _ => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_taken_apart_into_tokens_or_is_no_list() {
        assert_eq!(tokens(b"0000000100000fff"), Some(vec![1, 0xfff]));
        assert_eq!(tokens(b""), Some(Vec::new()));
        assert_eq!(tokens(b"0000000"), None);
        assert_eq!(tokens(b"0000000x"), None);
    }

    #[test]
    fn an_answer_that_does_not_fit_is_noticed() {
        let append = || MicroOp::Append { key: 1, token: 7, length: None };
        let mut ops = [append(), MicroOp::Read { key: 1, list: None }];
        assert!(fill(&mut ops, &[Value::Int(16), Value::BulkString(b"0000000500000007".to_vec())]));
        assert_eq!(ops[0], MicroOp::Append { key: 1, token: 7, length: Some(2) });
        assert_eq!(ops[1], MicroOp::Read { key: 1, list: Some(vec![5, 7]) });
        assert!(!fill(&mut ops, &[Value::Int(16)]));
        assert!(!fill(&mut [append()], &[Value::Int(15)]), "half a token");
        assert!(!fill(&mut [append()], &[Value::Nil]));
    }
}
