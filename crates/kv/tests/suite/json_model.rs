//! Documents grow and shrink through all their stored forms, and must always equal a value in memory.

use dstore_json::{Node, Number, Step, Value};
use dstore_resp::Reply;
use dstore_testkit::requests::Random;

use crate::json::{call, parts, said};
use crate::support::{Store, setting};

fn below(random: &mut Random, bound: usize) -> usize {
    random.below(bound.max(1) as u64) as usize
}

/// Long names make the trees high.
fn name(random: &mut Random) -> String {
    let padding = "n".repeat([0, 0, 30, 300, 1_500][below(random, 5)]);
    format!("{}{}{padding}", random.pick(&["", "a", "\"", "\\", "\n", "é", " "]), random.below(300))
}

fn string(random: &mut Random, bytes: usize) -> String {
    let word = random.pick(&["x,", "é\"\\", "\u{1}😀a", "plain words "]);
    word.repeat(bytes / word.len())
}

/// A value with about so many bytes.
fn value(random: &mut Random, bytes: usize) -> Value {
    let count = [2, 5, bytes / 900, bytes / 60][below(random, 4)];
    match random.below(5) {
        _ if bytes < 10 => Value::Number(Number::Integer(random.below(100) as i64)),
        0 | 1 if bytes > 100 => Value::Array((0..count).map(|_| value(random, bytes / count)).collect()),
        2 | 3 if bytes > 1_000 => {
            let members = (0..count.min(bytes / 400)).map(|_| (name(random), value(random, bytes / count)));
            Value::Object(Box::new(members.collect()))
        }
        _ => Value::String(string(random, bytes)),
    }
}

fn size(random: &mut Random) -> usize {
    [0, 0, 50, 50, 1_000, 1_100, 5_000, 17_000, 60_000][below(random, 9)]
}

fn any_value(random: &mut Random) -> Value {
    let bytes = size(random);
    value(random, bytes)
}

fn bracket(step: Step<'_>) -> String {
    match step {
        Step::Index(index) => format!("[{index}]"),
        Step::Name(name) => format!("['{}']", name.replace('\\', "\\\\")),
    }
}

/// Walks down to a value, and adds the way to `path`.
fn choose<'a>(random: &mut Random, value: &'a mut Value, path: &mut String) -> &'a mut Value {
    let count = (&*value).child_count().unwrap();
    if count == 0 || random.one_in(2) {
        return value;
    }
    let at = below(random, count);
    let (step, child) = match value {
        Value::Array(elements) => (Step::Index(at), &mut elements[at]),
        Value::Object(members) => members.get_index_mut(at).map(|(name, child)| (Step::Name(name), child)).unwrap(),
        _ => unreachable!("it has children"),
    };
    *path += &bracket(step);
    choose(random, child, path)
}

/// Changes the value. Returns the command that does the same, and its arguments behind the key.
fn change(random: &mut Random, target: &mut Value, path: String) -> (&'static str, Vec<String>) {
    let len = (&*target).child_count().unwrap();
    let (start, step) = (below(random, len), 1 + below(random, 3));
    let end = start + below(random, len - start);
    match (target, random.below(8)) {
        (Value::Array(elements), 0..4) => {
            let (at, new) = ([0, start, len][step - 1], vec![any_value(random); step]);
            let args = [path, at.to_string()].into_iter().chain(new.iter().map(Value::to_string)).collect();
            elements.splice(at..at, new);
            ("JSON.ARRINSERT", args)
        }
        (Value::Array(elements), 4) if len > 0 => {
            *elements = elements[start..=end].to_vec();
            ("JSON.ARRTRIM", vec![path, start.to_string(), end.to_string()])
        }
        (Value::Array(elements), 5 | 6) => {
            (start..end).step_by(step).rev().for_each(|at| drop(elements.remove(at)));
            ("JSON.DEL", vec![format!("{path}[{start}:{end}:{step}]")])
        }
        (Value::Object(members), 0..3) => {
            let (name, new) = (name(random), any_value(random));
            let args = vec![path + &bracket(Step::Name(&name)), new.to_string()];
            members.insert(name, new);
            ("JSON.SET", args)
        }
        (Value::Object(members), 3..7) => {
            let mut names: Vec<String> = members.keys().cloned().collect();
            names.sort();
            let removed = names.drain(if step == 1 { 0..end } else { start..end }).map(|name| (name, Value::Null));
            let added = (0..[0, 3, 80][below(random, 3)]).map(|_| (name(random), value(random, 50)));
            let patch: dstore_json::Object = removed.chain(added).collect();
            for (name, new) in patch.clone() {
                let _old = if new == Value::Null { members.swap_remove(&name) } else { members.insert(name, new) };
            }
            ("JSON.MERGE", vec![path, Value::Object(Box::new(patch)).to_string()])
        }
        (Value::String(old), 0..5) => {
            let bytes = size(random);
            let more = string(random, bytes);
            *old += &more;
            ("JSON.STRAPPEND", vec![path, Value::String(more).to_string()])
        }
        (target, _) => {
            *target = any_value(random);
            ("JSON.SET", vec![path, target.to_string()])
        }
    }
}

fn check(store: &mut Store, path: &str, expected: &Value) {
    let text = expected.to_string();
    assert!(said(store, &["JSON.GET", "k", path]) == format!("[{text}]"), "{path}");
    assert_eq!(said(store, &["JSON.DEBUG", "MEMORY", "k", path]), text.len().to_string());
    let (command, len) = match expected {
        Value::String(string) => ("JSON.STRLEN", string.len()),
        Value::Array(elements) => ("JSON.ARRLEN", elements.len()),
        Value::Object(members) => {
            let names: Vec<_> = members.keys().map(String::as_str).collect();
            assert!(said(store, &["JSON.OBJKEYS", "k", path]) == names.join(" "), "{path}");
            ("JSON.OBJLEN", members.len())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => return,
    };
    assert_eq!(said(store, &[command, "k", path]), len.to_string());
}

#[test]
fn a_document_equals_its_model_in_every_form_and_leaks_no_record() {
    let (first, mut small, mut large) = (setting("KV_SEED", 1), 0, 0);
    for seed in first..first + setting("KV_JSON", 10) {
        println!("KV_SEED={seed}");
        let (random, store, mut model) = (&mut Random(seed), &mut Store::new(1_000), Value::Null);
        for _ in 0..80 {
            let mut path = "$".to_owned();
            let target = choose(random, &mut model, &mut path);
            let (name, args) = change(random, target, path.clone());
            let args: Vec<_> = [name, "k"].into_iter().chain(args.iter().map(String::as_str)).collect();
            let reply = call(store, &args);
            assert!(!matches!(reply, Reply::Error(_)), "{name} {path}: {reply:?}");
            check(store, &path, target);
            check(store, "$", &model);
            let stored = parts(store);
            assert_eq!(crate::json::cost(store, &["JSON.GET", "k"]).reads, 1 + stored.len(), "all parts are in use");
            *if stored.is_empty() { &mut small } else { &mut large } += 1;
        }
        store.data.check(true);
    }
    assert!(small > 0 && large > 0);
}
