//! [`Settings`]: the properties that a vector set gets with its first element.

use std::ops::RangeInclusive;

use bytes::{Buf, BufMut};

/// As in Redis.
pub(super) const DIM_MAX: usize = 1 << 16;
/// The values of the option M, as in Redis.
pub(super) const LINKS: RangeInclusive<i64> = 4..=4096;

/// How the numbers of a vector are rounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quantization {
    None = 0,
    Int8 = 1,
    Binary = 2,
}

impl Quantization {
    /// The name in replies.
    pub(super) fn name(self) -> &'static str {
        match self {
            Quantization::None => "f32",
            Quantization::Int8 => "int8",
            Quantization::Binary => "bin",
        }
    }
}

/// See the [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) quantization: Quantization,
    /// The dimension of the stored vectors.
    pub(super) dim: usize,
    /// With REDUCE, the dimension of the vectors that clients send.
    pub(super) input_dim: Option<usize>,
    /// The option M: the links of an element in Redis's graph.
    pub(super) links: u32,
}

impl Settings {
    pub(super) fn is_valid(self) -> bool {
        self.dim > 0
            && (self.dim..=DIM_MAX).contains(&self.input_dim.unwrap_or(self.dim))
            && LINKS.contains(&self.links.into())
    }

    /// The size of a vector's rounded numbers.
    pub(super) fn raw_bytes(self) -> usize {
        match self.quantization {
            Quantization::None => 4 * self.dim,
            Quantization::Int8 => self.dim,
            Quantization::Binary => 8 * self.dim.div_ceil(64),
        }
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.put_u8(self.quantization as u8);
        out.put_u32(self.dim as u32);
        out.put_u32(self.input_dim.unwrap_or(0) as u32);
        out.put_u32(self.links);
    }

    pub(super) fn decode(fields: &mut &[u8]) -> Option<Settings> {
        let quantizations = [Quantization::None, Quantization::Int8, Quantization::Binary];
        let settings = Settings {
            quantization: *quantizations.get(usize::from(fields.try_get_u8().ok()?))?,
            dim: fields.try_get_u32().ok()? as usize,
            input_dim: Some(fields.try_get_u32().ok()? as usize).filter(|&dim| dim > 0),
            links: fields.try_get_u32().ok()?,
        };
        settings.is_valid().then_some(settings)
    }
}
