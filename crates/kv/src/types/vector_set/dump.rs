//! Vector sets in the format of DUMP and RESTORE; and KV.VDUMP and KV.VRESTORE, which move a large set in parts.
//!
//! Only DUMP builds a [graph](super::graph). The graph of a payload is never read.

use dstore_rdb::{
    PayloadReader, RdbError, VectorEncoding, VectorSetElement, VectorSetHeader, VectorSetReader, VectorSetWriter,
};
use dstore_resp::Reply;

use super::embedding::floats;
use super::{Embedding, Quantization, Settings, VectorSet, graph};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom, Slot};
use crate::eval::number::parse_i64;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// A reply of KV.VDUMP ends when it has so many elements, or these have so many bytes.
const PART_ELEMENTS_MAX: usize = 1024;
const PART_BYTES: usize = 1 << 20;

/// The DUMP payload of a key that exists.
pub(crate) fn dump(evaluation: &Evaluation<'_>, key: &[u8]) -> Result<Vec<u8>, Stop> {
    let set = VectorSet::read(evaluation, key)?.expect("the caller has found the key");
    let (mut header, mut room) = (header_of(set.settings()), ReplyRoom::new(evaluation));
    header.projection = projection(&set, &mut room)?;
    // The links count first, so that a set that is far too large is refused at once.
    room.take(set.len() as usize * graph::element_bytes(&header))?;
    let elements = (0..set.len()).map(|id| element(&set, id, &mut room)).collect::<Result<Vec<_>, _>>()?;
    let graph = graph::build(&header, &elements, |cost| evaluation.spend(cost))?;
    let mut writer = VectorSetWriter::new(&header, elements.len());
    for (element, layers) in elements.into_iter().zip(graph) {
        writer.push(&element, &layers);
    }
    Ok(writer.finish())
}

/// `KV.VDUMP key first`
pub(super) fn dump_part(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let first = parse_i64(&command.args[2]).and_then(|first| u32::try_from(first).ok());
    let first = first.ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let Some(set) = VectorSet::read(evaluation, &command.args[1])?.filter(|set| first < set.len()) else {
        return Ok(Reply::Null);
    };
    let (mut header, mut room) = (header_of(set.settings()), ReplyRoom::new(evaluation));
    if first == 0 {
        header.projection = projection(&set, &mut room)?;
    }
    let (mut elements, mut bytes) = (Vec::new(), 0);
    for id in (first..set.len()).take(PART_ELEMENTS_MAX) {
        let element = element(&set, id, &mut room)?;
        bytes += size(&element);
        elements.push(element);
        if bytes >= PART_BYTES {
            break;
        }
    }
    Ok(Reply::Bulk(VectorSetWriter::unlinked(&header, &elements).into()))
}

/// Without the projection.
fn header_of(settings: Settings) -> VectorSetHeader {
    let encoding = match settings.quantization {
        Quantization::None => VectorEncoding::Floats,
        Quantization::Int8 => VectorEncoding::Bytes,
        Quantization::Binary => VectorEncoding::Bits,
    };
    VectorSetHeader { dim: settings.dim as u32, encoding, links: settings.links as u16, projection: None }
}

fn settings_of(header: &VectorSetHeader) -> Settings {
    let quantization = match header.encoding {
        VectorEncoding::Floats => Quantization::None,
        VectorEncoding::Bytes => Quantization::Int8,
        VectorEncoding::Bits => Quantization::Binary,
    };
    let input_dim = header.projection.as_ref().map(|(input_dim, _)| *input_dim as usize);
    Settings { quantization, dim: header.dim as usize, input_dim, links: header.links.into() }
}

fn projection(set: &VectorSet<'_>, room: &mut ReplyRoom<'_>) -> Result<Option<(u32, Vec<u8>)>, Stop> {
    let Some((input_dim, matrix)) = set.settings().input_dim.zip(set.matrix()?) else { return Ok(None) };
    room.take(size_of_val(&matrix[..]))?;
    Ok(Some((input_dim as u32, matrix.into_iter().flat_map(f32::to_le_bytes).collect())))
}

fn element(set: &VectorSet<'_>, id: u32, room: &mut ReplyRoom<'_>) -> Result<VectorSetElement, Stop> {
    let stored = set.element(id)?;
    let Embedding { raw, norm, range } = stored.embedding();
    let attributes = if set.attributed() > 0 { set.attributes(id)?.to_vec() } else { Vec::new() };
    let element = VectorSetElement { name: stored.name().to_vec(), attributes, vector: raw.into_owned(), norm, range };
    room.take(size(&element))?;
    Ok(element)
}

fn size(element: &VectorSetElement) -> usize {
    element.name.len() + element.attributes.len() + element.vector.len()
}

/// Stores the set of a DUMP payload in a slot, whatever that holds. The caller has verified the checksum.
pub(crate) fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut payload: &[u8],
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let reader = begin(evaluation, &mut payload)?;
    let version = evaluation.next_version();
    let mut set = VectorSet::create(evaluation, slot, version, settings_of(reader.header()), expires_at_ms)?;
    if let Some((_, matrix)) = &reader.header().projection {
        set.set_matrix(&Vec::from_iter(floats(matrix)))?;
    }
    load(evaluation, &mut set, reader, payload)?;
    set.store_loaded(evaluation, version)
}

/// `KV.VRESTORE key payload`
pub(super) fn restore_part(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut set = VectorSet::read(evaluation, &command.args[1])?.ok_or_else(|| Stop::error("ERR no such key"))?;
    let mut payload = &command.args[2][..];
    PayloadReader::new(payload, 0).map_err(refuse)?;
    let reader = begin(evaluation, &mut payload)?;
    if *reader.header() != header_of(set.settings()) {
        return Err(Stop::error("ERR the payload has a projection, or other settings than the vector set"));
    }
    load(evaluation, &mut set, reader, payload)?;
    let version = evaluation.next_version();
    set.store_loaded(evaluation, version)?;
    Ok(Reply::OK)
}

fn begin(evaluation: &Evaluation<'_>, payload: &mut &[u8]) -> Result<VectorSetReader, Stop> {
    evaluation.spend(payload.len())?;
    let reader = VectorSetReader::new(payload, evaluation.context.limits.value_bytes_max).map_err(refuse)?;
    evaluation.spend(reader.header().projection.as_ref().map_or(0, |(_, matrix)| matrix.len()))?;
    Ok(reader)
}

fn load(
    evaluation: &Evaluation<'_>,
    set: &mut VectorSet<'_>,
    mut reader: VectorSetReader,
    mut rest: &[u8],
) -> Result<(), Stop> {
    // A short payload may decompress to a large set.
    let mut room = ReplyRoom::new(evaluation);
    while let Some(element) = reader.next(&mut rest).map_err(refuse)? {
        evaluation.spend(size(&element))?;
        room.take(size(&element))?;
        if !element.norm.is_finite() {
            return Err(Stop::Reply(errors::quoting("ERR the vector of this element is not finite: ", &element.name)));
        }
        let embedding = Embedding { raw: element.vector.into(), norm: element.norm, range: element.range };
        set.load(&element.name, &embedding, &element.attributes)?;
    }
    if set.len() == 0 { Err(Stop::error(errors::BAD_FORMAT)) } else { Ok(()) }
}

fn refuse(error: RdbError) -> Stop {
    if matches!(error, RdbError::TooLong(_)) {
        Stop::from(OwnError::ValueSize)
    } else {
        Stop::error(errors::BAD_FORMAT)
    }
}
