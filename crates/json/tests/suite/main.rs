//! Properties and limits of values and paths. The replies of Redis are compared in `dstore-kv`.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops")]

mod cbor;
mod hostile;

use std::cell::Cell;

use dstore_json::{
    Compact, DEPTH_MAX, Error, FILTER_DEPTH_MAX, Number, PATH_BYTES_MAX, PATTERN_BYTES_MAX, Path, Precision, Stopped,
    Unlimited, Value,
};
use dstore_testkit::requests::Random;
use dstore_testkit::seed::{number, seed};

fn parse(text: &str) -> Result<Value, Error> {
    Value::parse(text.as_bytes(), &Unlimited)
}

fn select(path: &str, text: &str) -> Result<String, Error> {
    let document = parse(text)?;
    let selected = Path::parse(path.as_bytes())?.select(&document, &Unlimited)?;
    Ok(Value::Array(selected.into_iter().cloned().collect()).to_string())
}

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

/// Checks samples in which a few short runs are replaced by runs of other samples.
fn check_changed(samples: &[Vec<u8>], check: fn(&[u8])) {
    let (mut random, all) = (Random(seed()), samples.concat());
    for sample in samples.iter().cycle().take(number("FUZZ_ROUNDS", 20_000)) {
        let mut input = sample.clone();
        for _ in 0..random.below(4) {
            let [old, new] = [input.len(), all.len()].map(|len| {
                let start = random.below(len as u64 + 1) as usize;
                start..len.min(start + random.below(5) as usize)
            });
            input.splice(old, all[new].iter().copied());
        }
        check(&input);
    }
}

#[test]
fn changed_texts_are_refused_or_have_one_compact_form() {
    check_changed(&hostile::texts(), hostile::text);
}

#[test]
fn changed_paths_are_refused_or_lead_to_what_they_select() {
    check_changed(&hostile::paths(), hostile::path);
}

#[test]
fn long_lists_and_strings_are_taken_apart_at_every_offset() {
    for len in 0..80 {
        let string = format!(r#""{}\"]{}""#, "é".repeat(len % 3), "x".repeat(len));
        hostile::text(format!("[{}0]", "12,".repeat(len)).as_bytes());
        hostile::text(format!(r#"[{{{string}:[{}{{}}]}},{string},1]"#, "1,".repeat(len)).as_bytes());
    }
}

#[test]
fn a_descent_reaches_scalars_only_for_a_filter() {
    let steps = |path: &str| {
        let spent = Cell::new(0);
        let budget = |work| -> Result<(), Stopped> {
            spent.update(|spent| spent + work);
            Ok(())
        };
        let list = parse(&format!("[{}0]", "0,".repeat(999))).unwrap();
        Path::parse(path.as_bytes()).unwrap().select(&list, &budget).unwrap();
        spent.get()
    };
    assert!(steps("$..a") < 1_000 * 40 && steps("$..[?(@.a)]") > 1_000 * 100);
}

#[test]
fn every_float_survives_its_text() {
    let mut random = Random(seed());
    for float in (0..20_000).map(|_| f64::from_bits(random.next())).filter(|float| float.is_finite()) {
        let value = Value::Number(Number::Float(float));
        assert_eq!(parse(&value.to_string()), Ok(value));
    }
}

/// Stored objects are sorted and searched by the text of their names.
#[test]
fn the_spelling_of_a_string_never_changes() {
    let string = Value::String("\0\x08\t\n\x0b\x0c\r\x1f \"/\\\x7fé\u{2028}".to_owned());
    assert_eq!(string.to_string(), concat!(r#""\u0000\b\t\n\u000b\f\r\u001f \"/\\"#, "\x7fé\u{2028}\""));
}

#[test]
fn only_arrays_of_numbers_are_rounded() {
    for (precision, text, expected) in [
        (Precision::F16, "[1,0.123456789,2049,65519,1e-9,-6e-8]", "[1.0,0.1235,2048.0,65500.0,0.0,-6e-8]"),
        (Precision::F16, "[65520]", "value out of range for F16 at line 1 column 7"),
        (Precision::BF16, "[257,3e38]", "[256.0,3e38]"),
        (Precision::F32, "[0.123456789]", "[0.12345679]"),
        (Precision::F64, r#"{"a":1,"b":[1,"2",[3],[]]}"#, r#"{"a":1,"b":[1,"2",[3.0],[]]}"#),
    ] {
        let rounded = Compact::parse(text.as_bytes(), Some(precision), &Unlimited);
        assert_eq!(rounded.map_or_else(|error| error.to_string(), |ok| String::from_utf8(ok.text).unwrap()), expected);
    }
}

#[test]
fn each_limit_is_exact() {
    let filters = |depth: usize| format!("${}{}", "[?@".repeat(depth), "]".repeat(depth));
    let pattern = |bytes: usize| format!("$[?(@=~'{}')]", "a".repeat(bytes));
    for (excess, is_ok) in [(0, true), (1, false)] {
        assert_eq!(parse(&nested(DEPTH_MAX + excess)).is_ok(), is_ok);
        assert_eq!(select(&filters(FILTER_DEPTH_MAX + excess), &nested(DEPTH_MAX)).is_ok(), is_ok);
        assert_eq!(select(&"a".repeat(PATH_BYTES_MAX + excess), "1").is_ok(), is_ok);
        assert_eq!(select(&pattern(PATTERN_BYTES_MAX + excess), r#""a""#).is_ok(), is_ok);
    }
    assert!(select("$[?(@=~'(a{999}){999}')]", r#""a""#).is_err());
    assert!(select(&pattern(1000), &format!("\"{}\"", "a".repeat(300_000))).is_err());
    assert_eq!(select(&"[?@]".repeat(PATH_BYTES_MAX / 4), "1").unwrap(), "[1]");
}

#[test]
fn the_budget_ends_a_path_that_would_take_years() {
    let left = Cell::new(1_000_000_usize);
    let budget = |work| left.get().checked_sub(work).map(|rest| left.set(rest)).ok_or(Stopped);
    let path = Path::parse(("..*".repeat(30) + ".none").as_bytes()).unwrap();
    assert_eq!(path.select(&parse(&nested(DEPTH_MAX)).unwrap(), &budget), Err(Error::Stopped));
}

#[test]
fn names_and_patterns_may_have_any_letter() {
    assert_eq!(select(r"$.é[' a'][?(@ =~ '(?i)^\\wÉ')]", r#"{"é":{" a":["üé","é"]}}"#).unwrap(), r#"["üé"]"#);
}

#[test]
fn a_pattern_may_repeat_a_unicode_class() {
    let names = format!(r#"["zoë_1","a b","{}"]"#, "a".repeat(20_000));
    assert_eq!(select(r"$[?(@ =~ '^\\w{1,64}$')]", &names).unwrap(), r#"["zoë_1"]"#);
}

#[test]
fn a_deeply_nested_pattern_is_an_error() {
    let nested = |depth| select(&format!("$[?(@=~'{}a{}')]", "(".repeat(depth), ")".repeat(depth)), r#"["a"]"#);
    assert_eq!([32, 33, 300, 511].map(|depth| nested(depth).is_ok()), [true, false, false, false]);
}
