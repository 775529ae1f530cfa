//! Commands on JSON pages with hundreds of short entries, most of which stay encoded.

use dstore_json::{Number, Object, Value};
use dstore_testkit::requests::Random;

use crate::json::{converse, cost, parts, said, store_with};
use crate::support::setting;

fn number(number: usize) -> Value {
    Value::Number(Number::Integer(number as i64))
}

fn numbers(count: usize) -> Vec<Value> {
    (0..count).map(number).collect()
}

fn members(count: usize) -> Object {
    (0..count).map(|at| (format!("m{at}"), number(at))).collect()
}

fn text(list: &[Value], map: &Object) -> String {
    format!(r#"{{"list":{},"map":{}}}"#, Value::Array(list.to_vec()), Value::Object(Box::new(map.clone())))
}

/// Decoding one page, or the text of the smaller document, takes more than this limit.
#[test]
fn a_command_on_one_entry_decodes_no_whole_page() {
    for (elements, names) in [(600, 150), (10_000, 10_000)] {
        let store = &mut store_with(&text(&numbers(elements), &members(names)));
        store.limits.reply_bytes_max = 28 << 10;
        let lines = format!(
            r#"JSON.GET k $.list[300] => [300]
            JSON.GET k $.map.m120 => [120]
            JSON.ARRINDEX k list 590 => 590
            JSON.ARRINSERT k list 0 7 => {}
            JSON.ARRPOP k list 301 => 300
            JSON.ARRTRIM k list 1 -2 => {}
            JSON.NUMINCRBY k list[100] 1 => 101
            JSON.SET k map.m120 1 => OK
            JSON.SET k map.m120new 1 => OK
            JSON.MERGE k map {{"m7":0}} => OK
            JSON.DEL k map.m121 => 1"#,
            elements + 1,
            elements - 2
        );
        converse(store, &lines);
    }
}

#[test]
fn a_change_of_many_small_objects_opens_none_of_them() {
    let objects = |added: usize| (0..5_000).map(|at| format!(r#"{{"a":0,"n":{}}}"#, at + added)).collect::<Vec<_>>();
    let store = &mut store_with(&format!("[{}]", objects(0).join(",")));
    store.limits.reply_bytes_max = 5_000 * 500;
    converse(store, &format!("JSON.NUMINCRBY k $[*].n 1 => [1,2,\nJSON.GET k => [{}]", objects(1).join(",")));
    // The limit on memory is below the size that the document would have.
    store.limits.reply_bytes_max = 5_000 * 1_800;
    store.limits.value_bytes_max = 1 << 20;
    converse(store, &format!("JSON.SET k $[*].n \"{}\" => ERR JSON document exceeds", "x".repeat(2_000)));
}

#[test]
fn many_changes_in_one_short_text_count_its_memory_once() {
    let rows = |digit: &str| format!("[{}]", vec![format!("[{}]", [digit; 120].join(",")); 100].join(","));
    let store = &mut store_with(&rows("0"));
    store.limits.reply_bytes_max = 12_000 * 240;
    converse(store, &format!("JSON.NUMINCRBY k $[*][*] 1 => [1,1,\nJSON.GET k => {}", rows("1")));
}

#[test]
fn an_array_is_searched_for_equal_values_in_every_form() {
    let long = format!("\"{}\"", "x".repeat(2_000));
    for count in [1, 300, 9_000] {
        let list = format!(r#"[{}-0.0,1.0,1,"1",{{"a":1,"b":[0.0]}},{long},null]"#, "7,".repeat(count));
        let store = &mut store_with(&list);
        for (at, value) in ["0.0", "1e0", "1", r#""\u0031""#, r#"{"b":[-0.0],"a":1}"#, &long, "null"].iter().enumerate()
        {
            let (index, next) = ((count + at).to_string(), (count + at + 1).to_string());
            assert_eq!(said(store, &["JSON.ARRINDEX", "k", "$", value]), index);
            assert_eq!(said(store, &["JSON.ARRINDEX", "k", "$", value, &index, &next]), index);
            assert_eq!(said(store, &["JSON.ARRINDEX", "k", "$", value, "0", &index]), "-1");
        }
        converse(store, "JSON.ARRINDEX k $ 0 => -1\nJSON.ARRINDEX k $ 7 -7 => -1");
    }
}

/// Changes the model. Returns the command that does the same, without its key.
fn change(random: &mut Random, list: &mut Vec<Value>, map: &mut Object) -> String {
    let mut below = |bound: usize| random.below(bound as u64) as usize;
    let (count, at, name) = ([1, 2, 7, 400][below(4)], below(list.len()), below(map.len() + 100));
    let mut line = String::new();
    match below(5) {
        0 => {
            let at = [0, at, list.len()][below(3)];
            list.splice(at..at, vec![number(123_456); count]);
            format!("JSON.ARRINSERT list {at}{}", " 123456".repeat(count))
        }
        1 => {
            let (start, end) = (below(count.min(list.len() / 4)), list.len() - below(count.min(list.len() / 4)));
            *list = list[start..end].to_vec();
            format!("JSON.ARRTRIM list {start} {}", end - 1)
        }
        2 => {
            let end = list.len().min(at + count.min(list.len() / 4));
            list.drain(at..end);
            format!("JSON.DEL list[{at}:{end}]")
        }
        3 => {
            for value in 0..count.min(20) {
                let (at, name) = ((at + below(200)) % list.len(), format!("m{}", name + below(200)));
                line += &format!(" k list[{at}] {value} k map.{name} {value}");
                list[at] = number(value);
                map.insert(name, number(value));
            }
            format!("JSON.MSET {}", &line[3..])
        }
        _ => {
            let removes = below(2) == 0;
            for name in (name..name + count).map(|at| format!("m{at}")) {
                line += &format!(",\"{name}\":{}", if removes { "null" } else { "1" });
                let _old = if removes { map.swap_remove(&name) } else { map.insert(name, number(1)) };
            }
            format!("JSON.MERGE map {{{}}}", &line[1..])
        }
    }
}

#[test]
fn full_pages_equal_their_model() {
    let seed = setting("KV_SEED", 1);
    println!("KV_SEED={seed}");
    let random = &mut Random(seed);
    for (elements, names) in [(500, 100), (3_000, 1_200), (12_000, 5_000)] {
        let (mut list, mut map) = (numbers(elements), members(names));
        let store = &mut store_with(&text(&list, &map));
        for round in 1..=100 {
            if list.len() < 100 {
                cost(store, &["JSON.SET", "k", "list", &Value::Array(numbers(elements)).to_string()]);
                list = numbers(elements);
            }
            let line = change(random, &mut list, &mut map);
            let mut args: Vec<_> = line.split(' ').collect();
            args.insert(1, "k");
            cost(store, &args);
            if round % 5 == 0 {
                let expected = text(&list, &map);
                assert!(said(store, &["JSON.GET", "k"]) == expected, "round {round}");
                assert_eq!(said(store, &["JSON.DEBUG", "MEMORY", "k"]), expected.len().to_string());
                assert!(parts(store).iter().all(|(_, record)| record[0] > 2 || record.len() <= 4_001));
                assert_eq!(cost(store, &["JSON.GET", "k"]).reads, 1 + parts(store).len(), "all parts are in use");
            }
        }
    }
}
