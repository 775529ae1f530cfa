//! The tests of this crate that need more than one of its modules: payloads, files, and real servers.

// Starting a real server takes a process and a socket.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// A test that cannot go on stops.
#![allow(clippy::unwrap_used)]

mod hostile;
mod newer;
mod payloads;
mod servers;

use dstore_rdb::{Dialect, Element, Packing, PayloadReader, Shape, StreamPart, ValueWriter, seal_payload};

use hostile::STRING_BYTES_MAX;

/// What has to be known of a value before it is written: it is read once for that.
fn shape(payload: &[u8]) -> Shape {
    let mut reader = PayloadReader::new(payload, STRING_BYTES_MAX).unwrap();
    let mut shape = Shape::new(reader.kind(), 0);
    while let Some(element) = reader.next().unwrap() {
        shape.len += u64::from(!matches!(element, Element::Stream(part) if !matches!(part, StreamPart::Node(_))));
        if let Element::Field { deadline_ms: Some(deadline), .. } = element {
            let earliest = shape.earliest_deadline_ms.map_or(deadline, |earliest| earliest.min(deadline));
            shape.earliest_deadline_ms = Some(earliest);
        }
    }
    shape
}

/// The payload of the same value, from its elements.
fn written_anew(payload: &[u8], dialect: Dialect, packing: Packing) -> Vec<u8> {
    let mut out = Vec::new();
    let mut writer = ValueWriter::new(shape(payload), dialect, packing, &mut out).unwrap();
    let mut reader = PayloadReader::new(payload, STRING_BYTES_MAX).unwrap();
    while let Some(element) = reader.next().unwrap() {
        writer.push(element, &mut out);
    }
    let version = writer.finish(&mut out);
    seal_payload(&mut out, version);
    out
}
