//! The FILTER of VSIM. An input is an expression, a line break, and the attributes of an element.

use bytes::Bytes;

use crate::store::{Store, words};

pub(crate) fn run(input: &[u8]) {
    let mut lines = input.splitn(2, |byte| *byte == b'\n').map(Bytes::copy_from_slice);
    let (filter, attributes) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    let mut store = Store::new(1_000_000);
    store.run(&[words("VADD k VALUES 1 1 e SETATTR"), vec![attributes]].concat());
    store.run(&[words("VSIM k ELE e FILTER"), vec![filter]].concat());
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let attributes = r#"{"o":{"a":"}"},"l":[[1,[]],"\"",null],"n":-1.5e3,"s":"0x1p2","t":true}"#;
    let filters =
        ["(.n ** 2 % 7 >= -1e2) and not .t", r#".s in [4, 'a', "\""] || .t != null"#, "'x' in .s or .s in .l"];
    filters.map(|filter| format!("{filter}\n{attributes}").into_bytes()).into()
}
