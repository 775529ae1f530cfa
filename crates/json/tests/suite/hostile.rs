//! What must hold for any bytes as a value or as a path. The fuzzers use it too.

use std::cell::Cell;

use dstore_json::{Compact, Format, Node, Path, Precision, Stopped, Unlimited, Value, split};

const DOCUMENT: &str = r#"{"a":[1,2.5,{"a":"é\n","b":[[],{}]},null],"b":{"c":true,"":-1e-7,"q\"":"a.*"}}"#;

/// Both parsers agree, and the compact text can be read again, laid out and taken apart.
pub(crate) fn text(text: &[u8]) {
    let _ = (split::members(text).count(), split::pieces(text, 3).count(), split::unescaped_len(text));
    let _ = (split::value_count(text), split::value_offset(text, 2));
    let parsed = Value::parse(text, &Unlimited);
    let expected = parsed.clone().map(|value| Compact { text: value.to_text(), depth: value.depth() });
    assert_eq!(Compact::parse(text, None, &Unlimited), expected);
    let Ok(value) = parsed else { return };
    let laid_out = Format { indent: b"\t", newline: b"\n", space: b" " }.apply(&value.to_text(), &Unlimited).unwrap();
    assert_eq!(Value::parse(&laid_out, &Unlimited).unwrap().to_text(), value.to_text());
    check_parts(&value.to_text(), &value);
    for precision in [Precision::F16, Precision::BF16, Precision::F32, Precision::F64] {
        if let Ok(rounded) = Compact::parse(text, Some(precision), &Unlimited) {
            assert_eq!(Compact::parse(&rounded.text, None, &Unlimited).as_ref(), Ok(&rounded));
        }
    }
}

fn check_parts(text: &[u8], value: &Value) {
    assert_eq!((text, split::type_of(text)), (&value.to_text()[..], value.type_of()));
    let unescape = |inside: &[u8]| {
        Value::parse(&[b"\"", inside, b"\""].concat(), &Unlimited).unwrap().as_str().unwrap().to_owned()
    };
    match value {
        Value::Array(elements) => {
            assert_eq!(split::elements(text).count(), elements.len());
            let (list, mut offset) = (split::inside(text), 0);
            assert_eq!(split::value_count(list), elements.len());
            for (index, element) in split::values(list).enumerate() {
                assert_eq!(split::value_offset(list, index), offset);
                offset += element.len() + 1;
            }
            split::elements(text).zip(elements).for_each(|(text, value)| check_parts(text, value));
        }
        Value::Object(members) => {
            assert_eq!(split::members(text).count(), members.len());
            split::members(text).for_each(|(name, text)| check_parts(text, &members[&unescape(name)]));
        }
        Value::String(string) => {
            assert_eq!(split::unescaped_len(split::inside(text)), string.len());
            assert_eq!(&split::pieces(split::inside(text), 3).map(unescape).collect::<String>(), string);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

pub(crate) fn texts() -> Vec<Vec<u8>> {
    let texts = [
        DOCUMENT,
        r#" { "a" : [[1]] , "b":2, "\u0061" : -0 } "#,
        r#"["\\\"\u0001\ud83d\ude00€\/,:]","\\u"]"#,
        "[0.1,65504,1E-320,18446744073709551615,-9223372036854775809,2.2250738585072011e-308]",
    ];
    texts.map(Vec::from).into()
}

/// A path is refused, or the steps to each value that it selects lead to that value.
pub(crate) fn path(text: &[u8]) {
    let Ok(path) = Path::parse(text) else { return };
    let document = Value::parse(DOCUMENT.as_bytes(), &Unlimited).unwrap();
    let left = Cell::new(5_000_000_usize);
    let budget = |work| left.get().checked_sub(work).map(|rest| left.set(rest)).ok_or(Stopped);
    let Ok(selected) = path.select(&document, &budget) else { return };
    assert!(!path.is_single() || selected.len() <= 1);
    let mut selected = selected.into_iter();
    let located = path.locate(&document, &Unlimited, |value, steps| {
        let reached = steps.iter().fold(&document, |value, step| value.child(*step).unwrap().unwrap());
        assert!(std::ptr::eq(value, reached) && std::ptr::eq(value, selected.next().unwrap()));
        Ok(())
    });
    assert_eq!((located, selected.next()), (Ok(()), None));
}

pub(crate) fn paths() -> Vec<Vec<u8>> {
    let paths = [
        "a[2].b[-1]",
        "$..*..[0,-9223372036854775808]",
        r#"$.b['c',"q\""].é"#,
        ".a[-3:99999999999999999999:2]",
        "$..[?(@.a && (@.b[0] != $.a || @ >= -1.5))].*",
        r#"$..[?(@ =~ "(?i)^[a-c]{1,3}" || @[?(@ == null)])]"#,
    ];
    paths.map(Vec::from).into()
}
