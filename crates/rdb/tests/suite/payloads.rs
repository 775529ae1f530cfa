//! Payloads of servers that no test can start: what they hold, that damage to them does no harm, and that they can be written anew.

use std::path::{Path, PathBuf};

use dstore_rdb::{
    Dialect, FileReader, FileWriter, Kind, Packing, PayloadReader, RdbError, Shape, ValueWriter, seal_payload,
};
use dstore_testkit::seed::seed;

use crate::hostile::{events, is_readable};
use crate::{STRING_BYTES_MAX, shape, written_anew};

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suite/golden/dumped.txt")
}

fn payloads() -> Vec<Vec<u8>> {
    let script = std::fs::read_to_string(golden()).unwrap();
    script.lines().filter_map(|line| line.strip_prefix("> ")).map(from_hex).collect()
}

fn from_hex(text: &str) -> Vec<u8> {
    hex::decode(text).unwrap()
}

/// A line for each element, and one for an error.
fn describe(payload: &[u8]) -> String {
    let mut lines = Vec::new();
    let mut read = || -> Result<(), RdbError> {
        let mut reader = PayloadReader::new(payload, STRING_BYTES_MAX)?;
        lines.push(format!("{:?}", reader.kind()));
        while let Some(element) = reader.next()? {
            lines.push(format!("  {element:?}"));
        }
        Ok(())
    };
    if let Err(error) = read() {
        lines.push(format!("  error: {error}"));
    }
    lines.join("\n")
}

#[test]
fn payloads_hold_what_they_held() {
    let expected = std::fs::read_to_string(golden()).unwrap();
    let mut printed = Vec::new();
    let mut lines = expected.lines().peekable();
    while let Some(line) = lines.next() {
        printed.push(line.to_owned());
        if let Some(payload) = line.strip_prefix("> ") {
            while lines.next_if(|line| !line.is_empty()).is_some() {}
            printed.push(describe(&from_hex(payload)));
        }
    }
    let printed = printed.join("\n") + "\n";
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(golden(), &printed).unwrap();
    }
    for (number, (expected, printed)) in expected.lines().zip(printed.lines()).enumerate() {
        assert_eq!(expected, printed, "line {}; UPDATE=1 accepts what is printed now", number + 1);
    }
    assert_eq!(expected.lines().count(), printed.lines().count());
}

#[test]
fn a_value_that_is_written_anew_holds_the_same() {
    for payload in payloads() {
        for dialect in [Dialect::Redis, Dialect::Valkey] {
            let anew = written_anew(&payload, dialect, Packing::default());
            let sorted = |payload: &[u8]| {
                let mut lines: Vec<String> = describe(payload).lines().map(String::from).collect();
                lines.sort();
                lines
            };
            assert_eq!(sorted(&anew), sorted(&payload));
            assert_eq!(written_anew(&anew, dialect, Packing::default()), anew);
        }
    }
}

#[test]
fn a_hash_with_fields_that_expire_has_redis_7_4_s_bytes() {
    let theirs = payloads().into_iter().find(|payload| payload[0] == 24).unwrap();
    assert_eq!(written_anew(&theirs, Dialect::Redis, Packing::default()), theirs);
}

#[test]
fn damaged_values_are_refused_or_read_to_their_end() {
    let mut random = Random(seed());
    let payloads = payloads();
    let mut refused = 0;
    const ROUNDS: usize = 50_000;
    for _ in 0..ROUNDS {
        let payload = &payloads[random.below(payloads.len())];
        let mut value = payload[..payload.len() - 10].to_vec();
        for _ in 0..=random.below(3) {
            let at = random.below(value.len());
            match random.below(4) {
                0 => value[at] = random.next() as u8,
                1 => value[at] ^= 1 << random.below(8),
                2 => drop(value.remove(at)),
                _ => value.truncate(at.max(1)),
            }
            if value.is_empty() {
                value.push(random.next() as u8);
            }
        }
        seal_payload(&mut value, if random.below(2) == 0 { 14 } else { 81 });
        refused += usize::from(!is_readable(&value));
    }
    assert!(refused > 0 && refused < ROUNDS);
}

/// A file with a value of each payload, and what belongs to none.
fn file() -> Vec<u8> {
    let mut writer = FileWriter::new(Dialect::Valkey, Packing::default());
    writer.about("valkey-ver", "9.0.0");
    writer.functions("#!lua name=f\n");
    writer.database(3);
    let mut file = Vec::new();
    for (number, payload) in payloads().iter().enumerate() {
        let deadline_ms = (number % 2 == 0).then_some(4_102_444_800_000);
        writer.key(number as i64, deadline_ms, shape(payload)).unwrap();
        let mut reader = PayloadReader::new(payload, STRING_BYTES_MAX).unwrap();
        while let Some(element) = reader.next().unwrap() {
            writer.push(element);
            file.extend(writer.take());
        }
        writer.end_value();
    }
    writer.end();
    file.extend(writer.take());
    file
}

#[test]
fn a_file_reads_the_same_in_pieces_of_any_size() {
    let file = file();
    let whole = events(&file, file.len()).unwrap();
    assert_eq!(whole.first().map(String::as_str), Some("Version(80)"));
    assert_eq!(whole.last().map(String::as_str), Some("End"));
    assert_eq!(whole.iter().filter(|event| *event == "ValueEnd").count(), payloads().len());
    for piece_bytes in [1, 2, 3, 7, 64, 1000] {
        assert_eq!(events(&file, piece_bytes).unwrap(), whole, "pieces of {piece_bytes}");
    }
}

#[test]
fn what_follows_a_file_is_left() {
    let file = file();
    let mut reader = FileReader::new(STRING_BYTES_MAX);
    reader.feed(&[&file[..], b"*1\r\n$4\r\nPING\r\n"].concat());
    while reader.next().unwrap().is_some() {}
    assert_eq!(reader.rest(), b"*1\r\n$4\r\nPING\r\n");
}

#[test]
fn a_damaged_file_is_refused_at_its_checksum_at_the_latest() {
    let file = file();
    let mut random = Random(seed());
    for _ in 0..2000 {
        let mut damaged = file.clone();
        let at = random.below(damaged.len());
        damaged[at] ^= 1 << random.below(8);
        // A length that grew may want more than there is.
        let read = events(&damaged, damaged.len());
        assert!(read.is_err() || read.unwrap().last().map(String::as_str) != Some("End"), "byte {at}");
    }
}

#[test]
fn what_is_unknown_is_named() {
    let error = |bytes: &[u8]| events(bytes, bytes.len()).unwrap_err().to_string();
    assert_eq!(error(b"REDIS0080"), RdbError::Version.to_string());
    assert_eq!(error(b"REDIS0000"), RdbError::Version.to_string());
    assert_eq!(error(b"VALKEY011"), RdbError::Version.to_string());
    assert_eq!(error(b"MONKEY011"), RdbError::Version.to_string());
    assert_eq!(error(b"REDIS0014\x1D\x01k"), "values of type 29 are unknown (RDB version 14)");
    assert_eq!(error(b"REDIS0011\x16\x01k"), "values of type 22 are unknown (RDB version 11)");
    assert_eq!(error(b"REDIS0012\xF3"), "parts of kind 243 are unknown (RDB version 12)");
    assert_eq!(error(b"REDIS0018\xF6"), "parts of kind 246 are unknown (RDB version 18)");
}

#[test]
fn what_modules_keep_is_passed_over_and_named() {
    // The id spells "ReJSON-RL" and version 3.
    let id = b"\x81\x45\xE2\x52\x38\xDF\x91\x2C\x03";
    let parts = b"\x01\x05\x02\x40\x99\x03\0\0\0\0\x04\0\0\0\0\0\0\0\0\x05\x03abc\0";
    let file =
        [b"REDIS0011\xF7", &id[..], b"\x02\x01", parts, b"\x07\x01k", id, parts, b"\0\x01s\x01v\xFF\0\0\0\0\0\0\0\0"]
            .concat();
    for piece_bytes in [1, file.len()] {
        let events = events(&file, piece_bytes).unwrap();
        let expected = [
            "Version(11)",
            "ModuleData(ReJSON-RL)",
            r#"Key { key: "k", kind: Module, deadline_ms: None }"#,
            "Element(Module(ReJSON-RL))",
            "ValueEnd",
            r#"Key { key: "s", kind: String, deadline_ms: None }"#,
            r#"Element(String("v"))"#,
            "ValueEnd",
            "End",
        ];
        assert_eq!(events, expected);
    }
    let mut out = Vec::new();
    assert!(ValueWriter::new(Shape::new(Kind::Module, 1), Dialect::Redis, Packing::default(), &mut out).is_err());
}

/// xorshift64*
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32
    }

    fn below(&mut self, end: usize) -> usize {
        self.next() as usize % end
    }
}
