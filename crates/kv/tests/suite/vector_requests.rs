//! [`Vectors`]: random requests about small vector sets, and random filters and attributes. Some of each are invalid.

use bytes::Bytes;
use dstore_testkit::requests::Random;

use crate::support::words;

pub(crate) const KEYS: [&str; 6] = ["floats", "bytes", "bits", "reduced", "narrow", "other"];
/// For each key: the dimension, and the options of VADD before and behind the vector.
const SETTINGS: [(usize, &str, &str); 6] = [
    (19, "", "NOQUANT"),
    (37, "", "Q8"),
    (70, "", "BIN M 32"),
    (23, "REDUCE 18 ", "noquant"),
    (7, "reduce 3 ", "EF 50"),
    (2, "", "q8"),
];

// Choices are separated by semicolons.
const NAMES: &str = "a;b;c;ab;abc;7;-12;é;a\0b;;z";
const COUNTS: &str = "1;2;3;5;100;0;-1;-4";
const BOUNDS: &str = "[a;(a;[ab;(b;[z;[7;-;+;[;a";
const ODD_WORDS: &str = "x;0;-1;3;1.5;;M;EF;BIN;RAW;COUNT;9999999999999999999";
const SCALARS: &str = r#"0;1;2;-1;2.5;1e1;"1";"2";"";"a";"ab";" 2";"0x2";"inf";"nan";"a\"b";"a\nb";"é""#;
const OPERATORS: &str = "+;-;*;/;%;**;<;<=;>;>=;==;==;!=;in;in;and;or;&&;||";
const MEMBERS: [&str; 4] = ["a", "b", "c_1", "d-e"];
const ODD_BYTES: &[u8] = b"()[]{}\"'\\,:.-+!=*e0n \t\n\0";

pub(crate) struct Vectors(pub(crate) Random);

impl Vectors {
    fn one_of(&mut self, choices: &'static str) -> &'static str {
        self.0.pick(&Vec::from_iter(choices.split(';')))
    }

    pub(crate) fn request(&mut self) -> Vec<Bytes> {
        let at = self.0.below(KEYS.len() as u64) as usize;
        let (dim, reduce, options) = SETTINGS[at];
        let key = if self.0.one_in(40) { self.0.pick(&KEYS) } else { KEYS[at] };
        let (name, count) = (self.one_of(NAMES), self.one_of(COUNTS));
        let mut request = match self.0.below(200) {
            0 => return words(&format!("DEL {key}")),
            1 => return words(self.one_of("SET other text;DEL other;RENAME narrow other;TYPE bits")),
            2..60 => {
                let mut request = words(format!("VADD {key} {reduce}").trim_end());
                request.extend(self.vector(dim));
                request.extend(words(&format!("{name} {options}")));
                // With both options, Redis does not count the attributes, and may leave them out of a dump.
                if self.0.one_in(2) {
                    request.extend(["SETATTR".into(), self.attributes()]);
                } else if self.0.one_in(2) {
                    request.push("CAS".into());
                }
                request
            }
            60..110 => self.search(key, dim),
            110..120 => {
                let attributes = if self.0.one_in(4) { Bytes::new() } else { self.attributes() };
                vec!["VSETATTR".into(), key.into(), name.into(), attributes]
            }
            120..130 => words(&format!("{} {key}", self.one_of("VCARD;VDIM;VINFO;VRANDMEMBER"))),
            130..140 => words(&format!("VRANDMEMBER {key} {count}")),
            140..155 => words(&format!("VRANGE {key} {} {} {count}", self.one_of(BOUNDS), self.one_of(BOUNDS))),
            155..160 => words(&format!("VEMB {key} {name} RAW")),
            160..163 => words(&format!("VLINKS {key} {name} WITHSCORES")),
            _ => words(&format!("{} {key} {name}", self.one_of("VREM;VREM;VEMB;VGETATTR;VISMEMBER;VLINKS"))),
        };
        let at = 1 + self.0.below(request.len() as u64 - 1) as usize;
        match self.0.below(30) {
            0 => request.truncate(at),
            1 if at > 1 => request[at] = self.one_of(ODD_WORDS).into(),
            2 => request.push(self.one_of(ODD_WORDS).into()),
            _ => {}
        }
        // A listed difference: Redis keeps the empty attributes of a new element.
        if request.ends_with(&words("SETATTR ")) {
            request.pop();
        }
        // Redis builds its graph by chance, and may miss elements in it.
        if request[0] == "VSIM" {
            request.push("TRUTH".into());
        }
        request
    }

    fn vector(&mut self, dim: usize) -> Vec<Bytes> {
        let scale = [0.0, 1e-9, 1e-3, 1e-3, 1e-3, 0.1, 1.0, 1e6][self.0.below(8) as usize];
        let numbers = Vec::from_iter((0..dim).map(|_| (self.0.below(2001) as f64 - 1000.0) * scale));
        if self.0.one_in(2) {
            return vec!["FP32".into(), numbers.iter().flat_map(|number| (*number as f32).to_le_bytes()).collect()];
        }
        words(&format!("VALUES {dim} {}", Vec::from_iter(numbers.iter().map(f64::to_string)).join(" ")))
    }

    fn search(&mut self, key: &str, dim: usize) -> Vec<Bytes> {
        let mut request = words(&format!("VSIM {key}"));
        request.extend(if self.0.one_in(3) { vec!["ELE".into(), self.one_of(NAMES).into()] } else { self.vector(dim) });
        for _ in 0..self.0.below(5) {
            let option = self.one_of("WITHSCORES;WITHSCORES;WITHATTRIBS;NOTHREAD;COUNT;EPSILON;EF;FILTER;FILTER-EF");
            request.push(option.into());
            match option {
                "COUNT" | "EF" | "FILTER-EF" => request.push(self.one_of(COUNTS).into()),
                "EPSILON" => request.push(self.one_of("0.11;0.43;0.56;2;0").into()),
                "FILTER" => request.push(self.filter()),
                _ => {}
            }
        }
        request
    }

    pub(crate) fn filter(&mut self) -> Bytes {
        let text = self.expression(3);
        self.maybe_damaged(text)
    }

    fn expression(&mut self, depth: u32) -> String {
        match self.0.below(if depth == 0 { 8 } else { 10 + 5 * u64::from(depth) }) {
            0..4 => format!(".{}", self.0.pick(&MEMBERS)),
            4 | 5 => self.one_of(SCALARS).to_owned(),
            6 => self.one_of("null;null ;'a\"b';'\n';'b';[]").to_owned(),
            7 => format!("[{}, {}]", self.one_of(SCALARS), self.one_of(SCALARS)),
            8 => format!("{}{}", self.one_of("!;not "), self.expression(depth - 1)),
            9..12 => format!("({})", self.expression(depth - 1)),
            _ => [&self.expression(depth - 1), self.one_of(OPERATORS), &self.expression(depth - 1)]
                .join(self.one_of(" ; ; ;")),
        }
    }

    pub(crate) fn attributes(&mut self) -> Bytes {
        let members = MEMBERS.map(|name| format!("\"{name}\":{}{}", self.one_of("; "), self.value(2)));
        self.maybe_damaged(format!("{{{}}}", members.join(",")))
    }

    fn value(&mut self, depth: u32) -> String {
        match self.0.below(if depth == 0 { 5 } else { 6 }) {
            0 => self.one_of(r#"true;false;null;[];{"a":"}"};"\u00e9";-5E-1"#).to_owned(),
            5 => format!("[{}, {}]", self.value(depth - 1), self.value(depth - 1)),
            _ => self.one_of(SCALARS).to_owned(),
        }
    }

    fn maybe_damaged(&mut self, text: String) -> Bytes {
        let mut text = text.into_bytes();
        while self.0.one_in(4) {
            let at = self.0.below(text.len() as u64) as usize;
            match self.0.below(5) {
                0 => text.truncate(at + 1),
                1 if at > 0 => _ = text.remove(at),
                _ => text.insert(at, ODD_BYTES[self.0.below(ODD_BYTES.len() as u64) as usize]),
            }
        }
        text.into()
    }
}
