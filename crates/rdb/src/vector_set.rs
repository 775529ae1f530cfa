//! The vector sets of Redis 8: [`VectorSetReader`] and [`VectorSetWriter`]. A set is the [value of a module](crate::ModuleParts) with these parts:
//!
//! ```text
//! set       dim | elements | M << 8, quantization | flags | (input dim | "matrix")? | element ...
//! element   "name" | "attributes"? | "vector" | number of the integers that follow
//!           id | version << 24, top layer | layer ... | range << 32, norm
//! layer     links | capacity | id ... | distance of the farthest link << 32, its position
//! ```
//!
//! Floats are the bits of an `f32`. The layers are those of an HNSW graph, from the lowest. Redis searches that graph as it is, and
//! refuses a link that the other element does not return. The reader skips the graph.

use crate::error::{ModuleName, RdbError};
use crate::module::{ModuleParts, ModuleWriter};
use crate::payload::seal_payload;

/// The type of a module's value, and the id of `vectorset` in version 0.
const START: &[u8] = b"\x07\x81\xBD\xE7\x2D\xA2\xBB\x1E\xB4\x00";
const RDB_VERSION: u16 = 10;
const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;
/// Version 0 lacks the last integer of each layer.
const ELEMENT_VERSION: u64 = 1;
/// Far more integers than the links of an element take with the largest M.
const INTEGERS_MAX: u64 = 1 << 20;
const UNKNOWN: RdbError = RdbError::Malformed("a vector set in no known form");

/// How the components of a vector are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VectorEncoding {
    /// NOQUANT: little-endian floats.
    Floats = 0,
    /// Q8: signed bytes.
    Bytes = 1,
    /// BIN: signs, in little-endian words of 64 bits.
    Bits = 2,
}

/// The settings of a vector set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VectorSetHeader {
    /// Number of components of a stored vector.
    pub dim: u32,
    /// How they are stored.
    pub encoding: VectorEncoding,
    /// The option M of VADD.
    pub links: u16,
    /// For REDUCE, the dimension of the input and the matrix: `dim` rows of little-endian floats.
    pub projection: Option<(u32, Vec<u8>)>,
}

/// An element of a vector set, without its links.
#[derive(Clone, Debug, PartialEq)]
pub struct VectorSetElement {
    /// Its name.
    pub name: Vec<u8>,
    /// Empty if it has none.
    pub attributes: Vec<u8>,
    /// The normalized vector, in the set's encoding.
    pub vector: Vec<u8>,
    /// The length of the original vector.
    pub norm: f32,
    /// With [`VectorEncoding::Bytes`], the component that 127 stands for. Otherwise 0.
    pub range: f32,
}

/// A link in one layer of the graph.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct VectorSetLink {
    /// The position of the other element among those that are written.
    pub to: u32,
    /// The cosine distance, from 0 to 2.
    pub distance: f32,
}

/// Reads a vector set element by element. Each method advances `bytes` only if it succeeds, so after [`RdbError::Cut`] it can be called with more.
#[derive(Clone, Debug)]
pub struct VectorSetReader {
    header: VectorSetHeader,
    has_attributes: bool,
    elements_left: u64,
    string_bytes_max: usize,
}

impl VectorSetReader {
    /// Whether a value or payload that begins with these bytes is a vector set. It takes ten bytes to tell.
    pub fn recognizes(start: &[u8]) -> bool {
        start.starts_with(START)
    }

    /// Reads the header of a value, from its type on. The matrix may have `string_bytes_max` bytes, and so may each string of an element.
    pub fn new(bytes: &mut &[u8], string_bytes_max: usize) -> Result<VectorSetReader, RdbError> {
        let rest = bytes.strip_prefix(START).ok_or(if START.starts_with(bytes) { RdbError::Cut } else { UNKNOWN })?;
        let mut parts = ModuleParts::resume(rest, string_bytes_max);
        let dim = dimension(&mut parts)?;
        let elements_left = parts.integer()?;
        let settings = parts.integer()?;
        let flags = parts.integer()?;
        let encoding = match settings as u8 {
            0 => VectorEncoding::Floats,
            1 => VectorEncoding::Bytes,
            2 => VectorEncoding::Bits,
            _ => return Err(UNKNOWN),
        };
        let links = u16::try_from(settings >> 8).map_err(|_| UNKNOWN)?;
        if flags & !(HAS_PROJECTION | HAS_ATTRIBUTES) != 0 {
            return Err(UNKNOWN);
        }
        let mut header = VectorSetHeader { dim, encoding, links, projection: None };
        if flags & HAS_PROJECTION != 0 {
            let (input_dim, matrix) = (dimension(&mut parts)?, parts.string()?);
            if matrix.len() as u128 != 4 * u128::from(dim) * u128::from(input_dim) {
                return Err(UNKNOWN);
            }
            header.projection = Some((input_dim, matrix));
        }
        *bytes = parts.rest();
        Ok(VectorSetReader { header, has_attributes: flags & HAS_ATTRIBUTES != 0, elements_left, string_bytes_max })
    }

    /// The settings of the set.
    pub fn header(&self) -> &VectorSetHeader {
        &self.header
    }

    /// The next element; none at the end of the value.
    pub fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<VectorSetElement>, RdbError> {
        let mut parts = ModuleParts::resume(bytes, self.string_bytes_max);
        if self.elements_left == 0 {
            return parts.end().map(|()| None);
        }
        let mut string = || {
            parts = ModuleParts::resume(parts.rest(), self.string_bytes_max);
            parts.string()
        };
        let name = string()?;
        let attributes = if self.has_attributes { string()? } else { Vec::new() };
        let vector = string()?;
        let dim = u64::from(self.header.dim);
        let vector_bytes = match self.header.encoding {
            VectorEncoding::Floats => 4 * dim,
            VectorEncoding::Bytes => dim,
            VectorEncoding::Bits => 8 * dim.div_ceil(64),
        };
        let integers = parts.integer()?;
        let _id = parts.integer()?;
        let version = parts.integer()? >> 24;
        if vector.len() as u64 != vector_bytes || !(5..=INTEGERS_MAX).contains(&integers) || version > ELEMENT_VERSION {
            return Err(UNKNOWN);
        }
        for _ in 3..integers {
            parts.integer()?;
        }
        let scales = parts.integer()?;
        // With other encodings, Redis saves arbitrary bits there.
        let has_range = self.header.encoding == VectorEncoding::Bytes;
        let range = if has_range { f32::from_bits((scales >> 32) as u32) } else { 0.0 };
        *bytes = parts.rest();
        self.elements_left -= 1;
        Ok(Some(VectorSetElement { name, attributes, vector, norm: f32::from_bits(scales as u32), range }))
    }
}

fn dimension(parts: &mut ModuleParts<'_>) -> Result<u32, RdbError> {
    u32::try_from(parts.integer()?).ok().filter(|dim| *dim > 0).ok_or(UNKNOWN)
}

/// Writes the DUMP payload of a vector set.
#[derive(Clone, Debug)]
pub struct VectorSetWriter {
    parts: ModuleWriter,
    links: u64,
    last_id: u64,
}

impl VectorSetWriter {
    /// Begins a set that will get exactly so many elements.
    pub fn new(header: &VectorSetHeader, elements: usize) -> VectorSetWriter {
        let (mut parts, links) = (ModuleWriter::new(ModuleName::VECTOR_SET, 0), u64::from(header.links));
        parts.integer(header.dim.into());
        parts.integer(elements as u64);
        parts.integer(links << 8 | header.encoding as u64);
        parts.integer(HAS_ATTRIBUTES | if header.projection.is_some() { HAS_PROJECTION } else { 0 });
        if let Some((input_dim, matrix)) = &header.projection {
            parts.integer((*input_dim).into());
            parts.string(matrix);
        }
        VectorSetWriter { parts, links, last_id: 0 }
    }

    /// A whole payload without links. Redis could not search it.
    pub fn unlinked(header: &VectorSetHeader, elements: &[VectorSetElement]) -> Vec<u8> {
        let mut writer = VectorSetWriter::new(header, elements.len());
        for element in elements {
            writer.push(element, &[Vec::new()]);
        }
        writer.finish()
    }

    /// Adds an element with its links in each layer, from the lowest.
    ///
    /// # Panics
    ///
    /// If it has no layer.
    pub fn push(&mut self, element: &VectorSetElement, layers: &[Vec<VectorSetLink>]) {
        assert!(!layers.is_empty(), "every element is in the lowest layer");
        let parts = &mut self.parts;
        for string in [&element.name, &element.attributes, &element.vector] {
            parts.string(string);
        }
        self.last_id += 1;
        parts.integer(3 + layers.iter().map(|links| 3 + links.len() as u64).sum::<u64>());
        parts.integer(self.last_id);
        parts.integer(ELEMENT_VERSION << 24 | (layers.len() as u64 - 1));
        for (layer, links) in layers.iter().enumerate() {
            let capacity = if layer == 0 { 2 * self.links } else { self.links };
            parts.integer(links.len() as u64);
            parts.integer(capacity.max(links.len() as u64));
            for link in links {
                parts.integer(u64::from(link.to) + 1);
            }
            let farthest = links.iter().zip(0..).max_by(|(one, _), (other, _)| one.distance.total_cmp(&other.distance));
            parts.integer(farthest.map_or(0, |(link, at)| u64::from(link.distance.to_bits()) << 32 | at));
        }
        parts.integer(u64::from(element.range.to_bits()) << 32 | u64::from(element.norm.to_bits()));
    }

    /// The payload.
    pub fn finish(self) -> Vec<u8> {
        let mut payload = self.parts.finish();
        payload.insert(0, START[0]);
        seal_payload(&mut payload, RDB_VERSION);
        payload
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payload::FOOTER_BYTES;

    #[test]
    fn a_set_is_read_as_written_and_each_beginning_asks_for_more() {
        let header =
            VectorSetHeader { dim: 2, encoding: VectorEncoding::Bytes, links: 16, projection: Some((3, vec![1; 24])) };
        let element = VectorSetElement {
            name: "12".into(),
            attributes: "{}".into(),
            vector: vec![127, 3],
            norm: 2.0,
            range: 0.9,
        };
        let mut writer = VectorSetWriter::new(&header, 1);
        writer.push(&element, &[vec![VectorSetLink { to: 700, distance: 0.5 }], Vec::new()]);
        let payload = writer.finish();
        let read = |mut bytes: &[u8], limit| {
            let mut reader = VectorSetReader::new(&mut bytes, limit)?;
            assert_eq!(reader.header(), &header);
            assert_eq!(reader.next(&mut bytes)?.as_ref(), Some(&element));
            reader.next(&mut bytes)
        };
        assert_eq!((read(&payload, 24), read(&payload, 23)), (Ok(None), Err(RdbError::TooLong(24))));
        assert!((0..payload.len() - FOOTER_BYTES).all(|length| read(&payload[..length], 24) == Err(RdbError::Cut)));
    }
}
