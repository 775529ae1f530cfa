//! What Redis 8.10 and 8.12, Valkey 9.2, KeyDB and RedisTimeSeries 1.8.0 write. The inputs are built byte by byte, not by these servers.

use dstore_rdb::{
    Aggregator, Element, Event, FileReader, ListpackBuf, ModuleName, ModuleWriter, Omission, PayloadReader, RdbError,
    TimeSeriesValue, functions_in, seal_payload,
};

use crate::hostile::{STRING_BYTES_MAX, events};

fn string(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16 | 0x4000).to_be_bytes(), bytes].concat()
}

fn listpack(entries: &str) -> Vec<u8> {
    let mut packed = ListpackBuf::new();
    entries.split(' ').for_each(|entry| packed.push(entry.as_bytes()));
    string(&packed.into_bytes())
}

fn payload(version: u16, parts: &[&[u8]]) -> Vec<u8> {
    let mut payload = parts.concat();
    seal_payload(&mut payload, version);
    payload
}

fn file(header: &str, parts: &[&[u8]]) -> Vec<u8> {
    [header.as_bytes(), &parts.concat(), b"\xFF\0\0\0\0\0\0\0\0"].concat()
}

fn show(element: Element<'_>) -> String {
    match element {
        Element::String(text) | Element::Member(text) => format!(" {}", text.text().escape_ascii()),
        Element::Field { name, value, .. } => {
            format!(" {}={}", name.text().escape_ascii(), value.text().escape_ascii())
        }
        Element::Module(name) => format!(" <{name}>"),
        _ => panic!("no test has {element:?}"),
    }
}

fn restored(payload: &[u8]) -> Result<String, RdbError> {
    let (mut reader, mut shown) = (PayloadReader::new(payload, STRING_BYTES_MAX)?, String::new());
    while let Some(element) = reader.next()? {
        shown += &show(element);
    }
    Ok(shown)
}

/// A line for each key, with its elements and omissions. The kept bytes of each value must hold the same elements.
fn keys_in_pieces(file: &[u8], piece_bytes: usize) -> Result<Vec<String>, RdbError> {
    let mut reader = FileReader::new(STRING_BYTES_MAX);
    reader.keep_values();
    let (mut lines, mut version, mut name, mut shown) = (Vec::new(), 0, String::new(), String::new());
    for piece in file.chunks(piece_bytes) {
        reader.feed(piece);
        while let Some(event) = reader.next()? {
            match event {
                Event::Version(number) => version = number,
                Event::Key { key, .. } => (name, shown) = (key.text().escape_ascii().to_string(), String::new()),
                Event::Element(element) => shown += &show(element),
                Event::ValueEnd => {
                    if !shown.contains('<') {
                        assert_eq!(restored(&payload(version, &[reader.value_bytes()])).as_ref(), Ok(&shown));
                    }
                    let omissions = Vec::<Omission>::from_iter(reader.omissions());
                    lines.push(format!("{name}:{shown} {omissions:?}"));
                }
                Event::End => return Ok(lines),
                _ => {}
            }
        }
    }
    Err(RdbError::Cut)
}

fn keys(file: &[u8]) -> Result<Vec<String>, RdbError> {
    let whole = keys_in_pieces(file, file.len());
    for piece_bytes in [1, 7] {
        assert_eq!(keys_in_pieces(file, piece_bytes), whole);
    }
    whole
}

/// The value of a bitmap with one container in its first bucket.
fn bitmap(len: u16, header: &[u8], container: &[u8]) -> Vec<u8> {
    let roaring = [b"\x01\0\0\0\0\0\0\0\0\0\0\0", header, container].concat();
    [&(len | 0x4000).to_be_bytes()[..], &string(&roaring)].concat()
}

/// The header of one container without runs.
fn plain_header(key: u16, bits: u16) -> Vec<u8> {
    [&b"\x3A\x30\0\0\x01\0\0\0"[..], &key.to_le_bytes(), &(bits - 1).to_le_bytes(), b"\x10\0\0\0"].concat()
}

fn file_of_redis_8_12() -> Vec<u8> {
    let earliest = &5_u64.to_le_bytes();
    file(
        "REDIS0017",
        &[
            b"\xF2\x07\x02\x01a\xC0\x0C\xFE\0",
            b"\x1E\x06packed",
            &listpack("7 x 1"),
            b"\xF1\x20\x05plain\x07\x01y\xC0\x02",
            b"\x22\x04kept",
            earliest,
            &listpack("m 0 3 0"),
            b"\x22\x05small",
            earliest,
            &listpack("m 0 n 5"),
            b"\x23\x05large",
            earliest,
            b"\x02\x01\x01m\0\x01n",
            b"\x21\x04bits",
            &bitmap(2, &plain_header(0, 2), b"\x01\0\x07\0"),
            b"\x21\x04long\x81\0\0\x01\0\0\0\0\0\x08\0\0\0\0\0\0\0\0",
            b"\x24\x07limiter\x05",
            b"\xF3\x01abcd\x02\x09\x05\x01s\0\0\x04meta\x01v",
            b"\0\x04last\x01v",
        ],
    )
}

#[test]
fn known_types_are_read_in_any_later_version() {
    for (header, version) in [("REDIS0015", 15), ("REDIS0017", 17), ("REDIS0018", 18), ("VALKEY082", 82)] {
        assert_eq!(keys(&file(header, &[b"\0\x01k\x01v"])).unwrap(), ["k: v []"]);
        assert_eq!(functions_in(&payload(version, &[b"\xF5\x01f"]), 9), Ok(vec![b"f".to_vec()]));
    }
    let unknown = keys(&file("REDIS0018", &[b"\x25\x01k"]));
    assert_eq!(unknown, Err(RdbError::UnknownType { number: 37, version: 18 }));
}

#[test]
fn each_key_of_redis_8_12_is_read_or_named() {
    let expected = [
        "packed: a=x 12=1 []",
        "plain: a=y 12=2 [NoEviction]",
        "kept: m 3 []",
        "small: m n [MemberDeadlines]",
        "large: m n [MemberDeadlines]",
        r"bits: A\x00 []",
        "long: <bitmap> []",
        "limiter: <GCRA> []",
        "meta: v [ModuleMetadata]",
        "last: v []",
    ];
    assert_eq!(keys(&file_of_redis_8_12()).unwrap(), expected);
}

#[test]
fn no_damage_to_the_newer_types_causes_a_panic() {
    let file = file_of_redis_8_12();
    for at in 0..file.len() {
        for byte in [0, 1, 0x7F, 0xFF, file[at] ^ 1, file[at] ^ 2] {
            let mut damaged = file.clone();
            damaged[at] = byte;
            let _ = events(&damaged, file.len());
        }
    }
}

#[test]
fn a_payload_of_a_template_has_its_own_names() {
    for names in [[b"\0", &listpack("a bc")[..]].concat(), b"\x01\x02\x01a\x02bc".to_vec()] {
        assert_eq!(restored(&payload(15, &[b"\x1D", &names, &listpack("9 x 1")])).unwrap(), " a=x bc=1");
        assert_eq!(restored(&payload(15, &[b"\x1F", &names, b"\x01x\xC0\x01"])).unwrap(), " a=x bc=1");
        assert!(restored(&payload(15, &[b"\x1D", &names, &listpack("9 x")])).is_err());
    }
    for wrong in [&b"\x1F\x01\0"[..], b"\x1F\x01\x02\x01a\x01a\0\0", b"\x1F\x02", b"\x20\0\x01x"] {
        assert!(matches!(restored(&payload(15, &[wrong])), Err(RdbError::Malformed(_))), "{wrong:?}");
    }
    assert!(keys(&file("REDIS0015", &[b"\xF2\0\x01\x01a\xF2\0\x01\x01b"])).is_err());
}

#[test]
fn a_single_value_with_a_template_is_kept_as_a_plain_hash() {
    let mut reader = FileReader::of_value(15, b"\x1F\x01\x01\x01f\x01v", 100).unwrap();
    reader.value_bytes().push(0x1F);
    while reader.next().unwrap() != Some(Event::ValueEnd) {}
    assert_eq!(reader.value_bytes(), b"\x04\x01\x01f\x01v");
}

#[test]
fn a_payload_is_refused_if_a_part_of_it_would_be_lost() {
    let error = |version, value: &[u8]| restored(&payload(version, &[value])).unwrap_err().to_string();
    assert_eq!(error(17, b"\x23\x05\0\0\0\0\0\0\0\x01\x01\x01m"), "a set whose members expire is not supported");
    assert_eq!(error(17, b"\x24\x05"), "values of the type GCRA are not supported");
    assert_eq!(error(81, b"\x17\0"), "values of the type path hash are not supported");
    assert!(error(16, b"\x21\x80\x7F\0\0\0\x08\0\0\0\0\0\0\0\0").contains("longer than allowed"));
}

#[test]
fn each_container_of_a_bitmap_gives_the_bits_of_setbit() {
    let read = |value: Vec<u8>| restored(&payload(16, &[b"\x21", &value]));
    let runs = b"\x3B\x30\0\0\x01\0\0\x12\0";
    assert_eq!(read(bitmap(4, runs, b"\x02\0\x01\0\x01\0\x06\0\x10\0")).unwrap(), r" c\xff\xfe\x00");
    assert_eq!(read(bitmap(8192, &plain_header(0, 16384), &[0x82; 8192])).unwrap(), format!(" {}", "A".repeat(8192)));
    let second = read(bitmap(8193, &plain_header(1, 2), b"\x01\0\x07\0"));
    assert_eq!(second.unwrap(), format!(" {}A", r"\x00".repeat(8192)));
    // Offsets beyond the length, offsets out of order, and bytes behind the end.
    for container in [&b"\x01\0\x08\0"[..], b"\x07\0\x01\0", b"\x01\0\x07\0\0"] {
        assert!(read(bitmap(1, &plain_header(0, 2), container)).is_err(), "{container:?}");
    }
}

#[test]
fn what_keydb_and_valkey_add_is_named() {
    let keydb = file(
        "REDIS0009",
        &[
            b"\x04\x01h\x01\x01f\x01v\xFA\x13keydb-subexpire-key\x01f\xFA\x14keydb-subexpire-when\xC0\x05",
            b"\x02\x01s\x01\x01m\xFA\x0Bmvcc-tstamp\xC0\x01",
            b"\x40\x03job\x01s0123456701234567\x01\x01k\x02\x01a\x01b\0\x01k\x01v",
        ],
    );
    assert_eq!(keys(&keydb).unwrap(), ["h: f=v [KeyDbDeadlines]", "s: m []", "job: <cron job> []", "k: v []"]);
    let valkey = file("VALKEY081", &[b"\x17\x01p\x02\x01a\x01\x01f\x01v\x01b\0\0\x01k\x01v"]);
    assert_eq!(keys(&valkey).unwrap(), ["p: <path hash> []", "k: v []"]);
}

/// A series without samples, whose rule has the value 2 in its open bucket and a flag behind that.
fn old_series(version: u16, aggregator: Aggregator) -> Vec<u8> {
    let mut parts = ModuleWriter::new(ModuleName::TIME_SERIES, version);
    let integers = |parts: &mut ModuleWriter, all: &[u64]| all.iter().for_each(|one| parts.integer(*one));
    parts.string(b"k");
    integers(&mut parts, &[0, 48, 1, 0]);
    parts.double(0.0);
    integers(&mut parts, &[0, 0, 0, 0, 1]);
    parts.string(b"destination");
    integers(&mut parts, &[10, 0, aggregator as u64, 0]);
    parts.double(2.0);
    integers(&mut parts, &[0, 0]);
    parts.into_payload()
}

#[test]
fn the_rules_of_time_series_1_8_0_are_read_and_earlier_versions_are_named() {
    for (aggregator, expected) in [
        (Aggregator::Sum, (1, 2.0)),
        (Aggregator::Last, (1, 2.0)),
        (Aggregator::First, (1, 2.0)),
        (Aggregator::Count, (2, 0.0)),
    ] {
        let partial = TimeSeriesValue::decode(&old_series(6, aggregator), 100).unwrap().rules[0].partial;
        assert_eq!((partial.count, partial.value), expected);
    }
    let error = TimeSeriesValue::decode(&old_series(5, Aggregator::Sum), 100).unwrap_err();
    assert_eq!(error.to_string(), "encoding version 5 of TSDB-TYPE (RedisTimeSeries 1.6 or earlier) is not supported");
}
