//! The generic operations on streams: encoding, size, DUMP and RESTORE.

use dstore_rdb::{Element, Kind, Shape, StreamExtras, StreamPart};

use super::Stream;
use super::payload::Restoring;
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, ReplyRoom, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::descriptor::{Descriptor, Sink};
use crate::types::payload::{Dumped, Payload, refuse};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("stream"),
    member_bytes: |evaluation, _, key, samples| Stream::open(evaluation, key)?.bytes(samples),
    dump,
    recognizes: |dumped| dumped.reader.kind() == Kind::Stream,
    restore,
    each_element: Some(each_element),
    each_sortable: None,
    count_in_head: None,
    after_removal: None,
};

fn dump(evaluation: &Evaluation<'_>, _: Record, key: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    let stream = Stream::open(evaluation, key)?;
    let mut out = Payload::new(evaluation, Shape::new(Kind::Stream, stream.dumped_nodes()?))?;
    stream.each_part(&mut |part| out.push(Element::Stream(part)))?;
    Ok(Some(match stream.extras(evaluation, &mut out.room)? {
        Some(extras) => extras.add_to(&out.finish()).map_err(refuse)?,
        None => out.finish(),
    }))
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let mut stream = Restoring::new(slot, expires_at_ms);
    dumped.reader.keep_stream_extras();
    while let Some(Element::Stream(part)) = dumped.reader.next().map_err(refuse)? {
        if let StreamPart::Node(node) = &part {
            evaluation.spend(node.as_listpack().as_bytes().len())?;
        }
        if !stream.take(evaluation, part)? {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
    }
    if stream.end(evaluation, dumped.reader.take_stream_extras())? {
        Ok(())
    } else {
        Err(Stop::error(errors::BAD_FORMAT))
    }
}

fn each_element(evaluation: &Evaluation<'_>, key: &[u8], sink: &mut Sink<'_>) -> Result<Option<StreamExtras>, Stop> {
    let stream = Stream::open(evaluation, key)?;
    stream.each_part(&mut |part| sink(Element::Stream(part)))?;
    stream.extras(evaluation, &mut ReplyRoom::new(evaluation))
}
