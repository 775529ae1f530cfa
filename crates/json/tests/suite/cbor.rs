//! Documents as CBOR.

use dstore_json::{DEPTH_MAX, Unlimited, Value, text_of_cbor};
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::seed::seed;

const KNOWN: [(&str, &str); 10] = [
    ("a2616283f4f5f66161a0", r#"{"b":[false,true,null],"a":{}}"#),
    ("841818201bffffffffffffffff3b7fffffffffffffff", "[24,-1,18446744073709551615,-9223372036854775808]"),
    ("85f93c00f98000f90001f97bfffb3ff199999999999a", "[1.0,-0.0,5.960464477539063e-8,65504.0,1.1]"),
    ("6422c3bc0a", r#""\"ü\n""#),
    ("83d8404201ffd8484201ffd84040", "[[1,255],[1,-1],[]]"),
    ("82d84542feffd84d42feff", "[[65534],[-2]]"),
    ("82d8464400000100d84f48feffffffffffffff", "[[65536],[-2]]"),
    ("82d855449a99993efa3e99999a", "[[0.3],0.30000001192092896]"),
    ("82d854420031da0001000042c0bf", "[[0.15625],[-1.5]]"),
    ("d856489a9999999999f13f", "[1.1]"),
];

fn bytes(hex: &str) -> Vec<u8> {
    hex::decode(hex).unwrap()
}

fn text(cbor: &[u8]) -> Option<String> {
    text_of_cbor(cbor, &Unlimited).ok().map(|text| String::from_utf8(text).unwrap())
}

#[test]
fn known_forms_become_text_and_all_others_are_refused() {
    for (hex, expected) in KNOWN {
        let cbor = bytes(hex);
        assert_eq!(text(&cbor).as_deref(), Some(expected));
        assert!((0..cbor.len()).all(|length| text(&cbor[..length]).is_none()));
    }
    for hex in
        "0000 9fff 40 f7 f97c00 fa7fc00000 a10101 61ff c66161 d8454101 3b8000000000000000 9bffffffffffffffff".split(' ')
    {
        assert_eq!(text(&bytes(hex)), None, "{hex}");
    }
    let nested = |depth| text(&bytes(&("81".repeat(depth) + "00")));
    assert!(nested(DEPTH_MAX).is_some() && nested(DEPTH_MAX + 1).is_none());
}

#[test]
fn changed_bytes_are_refused_or_become_valid_json() {
    let mut random = Seeded::new(seed());
    for (hex, _) in KNOWN.iter().cycle().take(20_000) {
        let mut cbor = bytes(hex);
        let at = random.choose(cbor.len());
        cbor[at] = random.choose(256) as u8;
        assert!(text(&cbor).is_none_or(|text| Value::parse(text.as_bytes(), &Unlimited).is_ok()), "{cbor:x?}");
    }
}
