//! PFADD, PFCOUNT, PFMERGE: estimates the number of distinct elements in up to 12 KiB.
//!
//! A HyperLogLog is a string in Redis's format, so GET and SET can move it between the two:
//!
//! ```text
//! "HYLL" | encoding (u8: 0 dense, 1 sparse) | 0 0 0 | cached count (u64 LE; its top bit: out of date) | registers
//!
//! dense     16,384 registers of 6 bits each
//! sparse    runs:  00zzzzzz: 1 + z registers of 0     01zzzzzz zzzzzzzz: the same, longer     1vvvvvrr: 1 + r registers of 1 + v
//! ```
//!
//! An element's hash selects a register. The register stores the longest run of zero bits seen in the rest of a hash. The count is
//! estimated from the registers with Otmar Ertl's method ("New cardinality estimation algorithms for HyperLogLog sketches", 2017).

pub(crate) mod handlers;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::head::Kind;

use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::stop::Stop;

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
const CACHE: std::ops::Range<usize> = 8..16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;

const REGISTER_BITS: usize = 6;
/// Bits of a hash that select a register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The remaining bits of a hash.
const REST_BITS: usize = 64 - INDEX_BITS as usize;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * REGISTER_BITS / 8;

/// Maximum length of a run of zeros in one byte.
const ZEROS_MAX: usize = 64;
/// Maximum length of a run of equal values.
const VALUES_MAX: usize = 4;
/// Maximum value in a run.
const VALUE_MAX: u8 = 32;

const INVALID: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";

/// `PFADD key [element ...]`
pub(crate) fn pfadd(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let (mut sketch, mut has_changed) = match Sketch::of(evaluation, &slot)? {
        Some(sketch) => (sketch, false),
        None => (Sketch::new(), true),
    };
    let sparse_bytes_max = evaluation.context.limits.hll_sparse_max_bytes;
    for element in &command.args[2..] {
        let (index, run) = place(element);
        has_changed |= sketch.raise(index, run, sparse_bytes_max)?;
    }
    if has_changed {
        sketch.store(evaluation, slot)?;
    }
    Ok(Reply::Integer(has_changed.into()))
}

/// `PFCOUNT key [key ...]`: the count of their union.
pub(crate) fn pfcount(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut registers = [0; REGISTERS];
    for key in &command.args[1..] {
        let Some(record) = evaluation.read_as(Kind::String, key)? else { continue };
        let sketch = Sketch::check(&record.into_value(evaluation.view)?)?;
        if let ([_], Some(count)) = (&command.args[1..], sketch.cached()) {
            return Ok(Reply::Integer(count));
        }
        sketch.each(&mut |index, value| registers[index] = value.max(registers[index]))?;
    }
    Ok(Reply::Integer(estimate(&registers)))
}

/// `PFMERGE destination [source ...]`
pub(crate) fn pfmerge(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut registers, mut is_dense) = ([0; REGISTERS], false);
    for key in &command.args[1..] {
        let Some(record) = evaluation.read_as(Kind::String, key)? else { continue };
        let sketch = Sketch::check(&record.into_value(evaluation.view)?)?;
        is_dense |= sketch.0[4] == DENSE;
        sketch.each(&mut |index, value| registers[index] = value.max(registers[index]))?;
    }
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let mut merged = Sketch::of(evaluation, &slot)?.unwrap_or_else(Sketch::new);
    if is_dense {
        merged.make_dense()?;
    }
    let sparse_bytes_max = evaluation.context.limits.hll_sparse_max_bytes;
    for (index, value) in registers.into_iter().enumerate().filter(|(_, value)| *value > 0) {
        merged.raise(index, value, sparse_bytes_max)?;
    }
    merged.store(evaluation, slot)?;
    Ok(Reply::OK)
}

/// `PFDEBUG GETREG | DECODE | ENCODING | TODENSE key`
pub(crate) fn pfdebug(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open_as(Kind::String, &command.args[2])?;
    let mut sketch =
        Sketch::of(evaluation, &slot)?.ok_or_else(|| Stop::error("ERR The specified key does not exist"))?;
    let is_sparse = sketch.0[4] == SPARSE;
    let reply = match &command.args[1].to_ascii_uppercase()[..] {
        b"ENCODING" => return Ok(Reply::Simple(if is_sparse { "sparse" } else { "dense" })),
        b"DECODE" if is_sparse => return Ok(Reply::Bulk(sketch.describe_runs()?.into())),
        b"DECODE" => return Err(Stop::error("ERR HLL encoding is not sparse")),
        b"GETREG" => {
            evaluation.spend(REGISTERS * size_of::<Reply>())?;
            Reply::Array(sketch.registers()?.iter().map(|value| Reply::Integer((*value).into())).collect())
        }
        b"TODENSE" => Reply::Integer(is_sparse.into()),
        _ => return Err(Stop::error("ERR Unknown PFDEBUG subcommand")),
    };
    if is_sparse {
        sketch.make_dense()?;
        evaluation.put_unbounded(&slot, &sketch.0, slot.expires_at_ms())?;
    }
    Ok(reply)
}

/// `PFSELFTEST`: counts elements in both encodings. They must have the same registers, and estimate within 5 %.
pub(crate) fn pfselftest(evaluation: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let (mut sparse, mut dense) = (Sketch::new(), Sketch::new());
    dense.make_dense()?;
    for count in 1..=4_096_u64 {
        evaluation.spend(sparse.0.len())?;
        let (index, run) = place(&count.to_le_bytes());
        sparse.raise(index, run, usize::MAX)?;
        dense.raise(index, run, usize::MAX)?;
        if count.is_power_of_two() {
            let registers = dense.registers()?;
            if sparse.registers()? != registers || estimate(&registers).abs_diff(count.cast_signed()) > count / 20 {
                return Err(Stop::error("ERR TESTFAILED the encodings differ, or an estimate is too far off"));
            }
        }
    }
    Ok(Reply::OK)
}

/// The register of an element, and the minimum value that it must have.
fn place(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element, 0xADC8_3B19);
    let rest = hash >> INDEX_BITS | 1 << REST_BITS;
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}

/// MurmurHash64A by Austin Appleby.
fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const M: u64 = 0xC6A4_A793_5BD1_E995;
    const R: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(M);
    let (words, tail) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(M);
        word ^= word >> R;
        hash = (hash ^ word.wrapping_mul(M)).wrapping_mul(M);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(M);
    }
    hash = (hash ^ hash >> R).wrapping_mul(M);
    hash ^ hash >> R
}

/// Estimates the number of distinct elements from the registers.
fn estimate(registers: &[u8; REGISTERS]) -> i64 {
    const M: f64 = REGISTERS as f64;
    let mut with_value = [0.0; REST_BITS + 2];
    for value in registers {
        // A damaged register may hold more than any hash produces.
        with_value[usize::from(*value).min(REST_BITS + 1)] += 1.0;
    }
    let mut z = M * tau((M - with_value[REST_BITS + 1]) / M);
    for count in with_value[1..=REST_BITS].iter().rev() {
        z = (z + count) * 0.5;
    }
    z += M * sigma(with_value[0] / M);
    (std::f64::consts::LOG2_E / 2.0 * M * M / z).round() as i64
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x).powi(2) * y;
        if z == before {
            return z / 3.0;
        }
    }
}

/// The bytes of a HyperLogLog.
struct Sketch(Vec<u8>);

/// A run of registers with the same value.
#[derive(Clone, Copy)]
struct Run {
    value: u8,
    len: usize,
    /// Bytes that encode it.
    bytes: usize,
}

impl Run {
    /// Decodes the first run of a sparse encoding.
    fn first(bytes: &[u8]) -> Option<Run> {
        Some(match *bytes {
            [byte, ..] if byte & 0x80 != 0 => {
                Run { value: (byte >> 2 & 0x1F) + 1, len: usize::from(byte & 3) + 1, bytes: 1 }
            }
            [byte, next, ..] if byte & 0x40 != 0 => {
                Run { value: 0, len: (usize::from(byte & 0x3F) << 8 | usize::from(next)) + 1, bytes: 2 }
            }
            [byte, ..] if byte & 0x40 == 0 => Run { value: 0, len: usize::from(byte) + 1, bytes: 1 },
            _ => return None,
        })
    }

    fn write(value: u8, len: usize, out: &mut Vec<u8>) {
        match (value, len) {
            (_, 0) => {}
            (0, 1..=ZEROS_MAX) => out.push(len as u8 - 1),
            (0, _) => out.extend(((len - 1) as u16 | 0x4000).to_be_bytes()),
            _ => out.push(0x80 | (value - 1) << 2 | (len as u8 - 1)),
        }
    }
}

impl Sketch {
    /// An empty one.
    fn new() -> Sketch {
        let mut bytes = [MAGIC, &[SPARSE, 0, 0, 0], &[0; 8]].concat();
        Run::write(0, REGISTERS, &mut bytes);
        Sketch(bytes)
    }

    /// The HyperLogLog in a slot.
    fn of(evaluation: &Evaluation<'_>, slot: &Slot) -> Result<Option<Sketch>, Stop> {
        slot.live().map(|record| Sketch::check(&record.value(evaluation.view)?)).transpose()
    }

    fn check(bytes: &Bytes) -> Result<Sketch, Stop> {
        let is_one = bytes.len() >= HEADER_BYTES
            && bytes.starts_with(MAGIC)
            && (bytes[4] == SPARSE || bytes[4] == DENSE && bytes.len() == DENSE_BYTES);
        if is_one { Ok(Sketch(bytes.to_vec())) } else { Err(Stop::error(INVALID)) }
    }

    fn cached(&self) -> Option<i64> {
        let count = self.0[CACHE].iter().rev().fold(0u64, |count, byte| count << 8 | u64::from(*byte));
        i64::try_from(count).ok()
    }

    fn store(mut self, evaluation: &mut Evaluation<'_>, slot: Slot) -> Result<(), Stop> {
        self.0[CACHE.end - 1] |= 0x80;
        let expires_at_ms = slot.expires_at_ms();
        evaluation.put_unbounded(&slot, &self.0, expires_at_ms).map(drop)
    }

    fn registers(&self) -> Result<[u8; REGISTERS], Stop> {
        let mut registers = [0; REGISTERS];
        self.each(&mut |index, value| registers[index] = value)?;
        Ok(registers)
    }

    /// The runs of a sparse one, as PFDEBUG shows them.
    fn describe_runs(&self) -> Result<String, Stop> {
        // A damaged one could have any number of runs.
        self.registers()?;
        let (mut at, mut runs) = (HEADER_BYTES, Vec::new());
        while let Some(Run { value, len, bytes }) = Run::first(&self.0[at..]) {
            runs.push(match (value, bytes) {
                (0, 1) => format!("z:{len}"),
                (0, _) => format!("Z:{len}"),
                _ => format!("v:{value},{len}"),
            });
            at += bytes;
        }
        Ok(runs.join(" "))
    }

    /// Visits the registers that are not 0.
    fn each(&self, visit: &mut dyn FnMut(usize, u8)) -> Result<(), Stop> {
        if self.0[4] == DENSE {
            for index in 0..REGISTERS {
                let value = self.dense(index);
                if value > 0 {
                    visit(index, value);
                }
            }
            return Ok(());
        }
        let (mut at, mut index) = (HEADER_BYTES, 0);
        while let Some(run) = Run::first(&self.0[at..]) {
            if run.len > REGISTERS - index {
                break;
            }
            if run.value > 0 {
                (index..index + run.len).for_each(|index| visit(index, run.value));
            }
            (at, index) = (at + run.bytes, index + run.len);
        }
        if at == self.0.len() && index == REGISTERS { Ok(()) } else { Err(Stop::error(CORRUPT)) }
    }

    /// The byte and bit where a dense register starts.
    fn dense_at(index: usize) -> (usize, usize) {
        let bit = index * REGISTER_BITS;
        (HEADER_BYTES + bit / 8, bit % 8)
    }

    fn dense(&self, index: usize) -> u8 {
        let (at, bit) = Sketch::dense_at(index);
        let next = self.0.get(at + 1).copied().unwrap_or(0);
        ((u16::from_le_bytes([self.0[at], next]) >> bit) & 0x3F) as u8
    }

    fn set_dense(&mut self, index: usize, value: u8) {
        let (at, bit) = Sketch::dense_at(index);
        let next = self.0.get(at + 1).copied().unwrap_or(0);
        let two = u16::from_le_bytes([self.0[at], next]) & !(0x3F << bit) | u16::from(value) << bit;
        let [first, second] = two.to_le_bytes();
        self.0[at] = first;
        if let Some(next) = self.0.get_mut(at + 1) {
            *next = second;
        }
    }

    fn make_dense(&mut self) -> Result<(), Stop> {
        if self.0[4] == DENSE {
            return Ok(());
        }
        let mut dense = Sketch(self.0[..HEADER_BYTES].to_vec());
        dense.0[4] = DENSE;
        dense.0.resize(DENSE_BYTES, 0);
        self.each(&mut |index, value| dense.set_dense(index, value))?;
        *self = dense;
        Ok(())
    }

    /// Raises a register to at least `value`. True if it was lower.
    fn raise(&mut self, index: usize, value: u8, sparse_bytes_max: usize) -> Result<bool, Stop> {
        if self.0[4] == SPARSE {
            if value <= VALUE_MAX
                && let Some(has_changed) = self.raise_sparse(index, value, sparse_bytes_max)?
            {
                return Ok(has_changed);
            }
            self.make_dense()?;
        }
        let is_more = self.dense(index) < value;
        if is_more {
            self.set_dense(index, value);
        }
        Ok(is_more)
    }

    /// The same for the sparse encoding. None if the change exceeds `bytes_max`.
    fn raise_sparse(&mut self, index: usize, value: u8, bytes_max: usize) -> Result<Option<bool>, Stop> {
        let (mut before, mut at, mut first) = (HEADER_BYTES, HEADER_BYTES, 0);
        let run = loop {
            let run = Run::first(&self.0[at..]).ok_or_else(|| Stop::error(CORRUPT))?;
            if index < first + run.len {
                break run;
            }
            (before, at, first) = (at, at + run.bytes, first + run.len);
        };
        if run.value >= value {
            return Ok(Some(false));
        }
        let mut runs = Vec::with_capacity(5);
        Run::write(run.value, index - first, &mut runs);
        Run::write(value, 1, &mut runs);
        Run::write(run.value, first + run.len - index - 1, &mut runs);
        if runs.len() > run.bytes && self.0.len() + runs.len() - run.bytes > bytes_max {
            return Ok(None);
        }
        self.0.splice(at..at + run.bytes, runs);
        self.merge(before);
        Ok(Some(true))
    }

    /// Joins neighbouring runs with the same value, among the few runs from `at` on that a change may have affected.
    fn merge(&mut self, mut at: usize) {
        const LOOKED_AT: usize = 5;
        for _ in 0..LOOKED_AT {
            let Some(run) = Run::first(&self.0[at..]) else { return };
            let next = Run::first(&self.0[at + run.bytes..]);
            match next.filter(|next| run.value > 0 && next.value == run.value && next.len + run.len <= VALUES_MAX) {
                Some(next) => {
                    let mut joined = Vec::with_capacity(1);
                    Run::write(run.value, run.len + next.len, &mut joined);
                    self.0.splice(at..at + 2, joined);
                }
                None => at += run.bytes,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registers(sketch: &Sketch) -> Vec<u8> {
        sketch.registers().ok().unwrap().to_vec()
    }

    #[test]
    fn both_encodings_hold_the_same_registers() {
        let (mut sparse, mut plain) = (Sketch::new(), vec![0; REGISTERS]);
        for number in 0..2_000 {
            let (index, value) = place(format!("element {number}").as_bytes());
            assert_eq!(sparse.raise(index, value, usize::MAX).ok(), Some(plain[index] < value), "{number}");
            plain[index] = value.max(plain[index]);
            assert_eq!(registers(&sparse), plain, "after {number}");
        }
        let bytes = sparse.0.len();
        sparse.make_dense().ok().unwrap();
        assert_eq!(registers(&sparse), plain);
        assert!(bytes < 4_000 && sparse.0.len() == DENSE_BYTES, "{bytes}");
    }
}
