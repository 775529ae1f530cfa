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

mod dense;
mod estimate;
pub(crate) mod handlers;

use std::borrow::Cow;

use dstore_resp::Reply;
use dstore_storage::layout::head::Kind;
use smallvec::SmallVec;

use self::estimate::{Histogram, estimate, histogram, remembered};
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::murmur::murmur64a;
use crate::types::string::draft::Draft;

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
const CACHE: std::ops::Range<usize> = 8..16;
/// A bit of the last byte of the cached count.
const CACHE_IS_STALE: u8 = 0x80;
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

/// A PFADD that raises more registers rewrites the whole value, since they would fill a patch at once.
const PATCHED_REGISTERS_MAX: usize = 64;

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
    let (was_dense, mut raised) = (sketch.0[4] == DENSE, SmallVec::<[usize; 8]>::new());
    for element in &command.args[2..] {
        let (index, run) = place(element);
        if sketch.raise(index, run, sparse_bytes_max)? {
            has_changed = true;
            raised.extend((was_dense && raised.len() <= PATCHED_REGISTERS_MAX).then_some(index));
        }
    }
    if (1..=PATCHED_REGISTERS_MAX).contains(&raised.len()) {
        let bytes = sketch.0.into_owned();
        store_registers(evaluation, slot, &bytes, &raised)?;
    } else if has_changed {
        sketch.store(evaluation, &slot)?;
    }
    Ok(Reply::Integer(has_changed.into()))
}

/// Stores a dense HyperLogLog in which only these registers have changed.
fn store_registers(evaluation: &mut Evaluation<'_>, slot: Slot, bytes: &[u8], indexes: &[usize]) -> Result<(), Stop> {
    let mut draft = Draft::new(evaluation, slot)?;
    if bytes[CACHE.end - 1] & CACHE_IS_STALE == 0 {
        draft.write(evaluation.view, CACHE.end - 1, &[bytes[CACHE.end - 1] | CACHE_IS_STALE])?;
    }
    for index in indexes {
        let (at, bit) = Sketch::dense_at(*index);
        draft.write(evaluation.view, at, &bytes[at..at + (bit + REGISTER_BITS).div_ceil(8)])?;
    }
    draft.store_for_patches(evaluation)
}

/// `PFCOUNT key [key ...]`: the count of their union.
pub(crate) fn pfcount(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let [_, key] = command.args else { return count_union(evaluation, command) };
    let Some(record) = evaluation.read_as(Kind::String, key)? else { return Ok(Reply::Integer(0)) };
    let sketch = Sketch::read(evaluation, &record)?;
    Ok(Reply::Integer(match sketch.cached() {
        Some(count) => count,
        None => remembered(record.head.version, &sketch.0, || sketch.histogram())?,
    }))
}

fn count_union(evaluation: &Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut registers = [0; REGISTERS];
    for key in &command.args[1..] {
        let Some(record) = evaluation.read_as(Kind::String, key)? else { continue };
        let sketch = Sketch::read(evaluation, &record)?;
        sketch.merge_into(&mut registers)?;
    }
    Ok(Reply::Integer(estimate(&histogram(&registers))))
}

/// `PFMERGE destination [source ...]`
pub(crate) fn pfmerge(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (mut registers, mut is_dense) = ([0; REGISTERS], false);
    for key in &command.args[1..] {
        let Some(record) = evaluation.read_as(Kind::String, key)? else { continue };
        let sketch = Sketch::read(evaluation, &record)?;
        is_dense |= sketch.0[4] == DENSE;
        sketch.merge_into(&mut registers)?;
    }
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    let mut merged = Sketch::of(evaluation, &slot)?.unwrap_or_else(Sketch::new);
    if is_dense {
        merged.set_all_dense(&registers);
    } else {
        merged.raise_all_sparse(&registers, evaluation.context.limits.hll_sparse_max_bytes)?;
    }
    merged.store(evaluation, &slot)?;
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
            if sparse.registers()? != registers
                || estimate(&histogram(&registers)).abs_diff(count.cast_signed()) > count / 20
            {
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

/// The bytes of a HyperLogLog. Stored bytes are copied at the first change.
struct Sketch<'a>(Cow<'a, [u8]>);

/// The start of a run in a sparse encoding.
#[derive(Clone, Copy)]
struct RunStart {
    at: usize,
    register: usize,
}

impl RunStart {
    fn first() -> RunStart {
        RunStart { at: HEADER_BYTES, register: 0 }
    }
}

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

    fn write(value: u8, len: usize, out: &mut SmallVec<[u8; 8]>) {
        match (value, len) {
            (_, 0) => {}
            (0, 1..=ZEROS_MAX) => out.push(len as u8 - 1),
            (0, _) => out.extend(((len - 1) as u16 | 0x4000).to_be_bytes()),
            _ => out.push(0x80 | (value - 1) << 2 | (len as u8 - 1)),
        }
    }
}

impl<'a> Sketch<'a> {
    /// An empty one.
    fn new() -> Sketch<'a> {
        let mut run = SmallVec::new();
        Run::write(0, REGISTERS, &mut run);
        Sketch([MAGIC, &[SPARSE, 0, 0, 0], &[0; 8], &run].concat().into())
    }

    /// The HyperLogLog in a slot.
    fn of(evaluation: &Evaluation<'_>, slot: &'a Slot) -> Result<Option<Sketch<'a>>, Stop> {
        slot.live().map(|record| Sketch::read(evaluation, record)).transpose()
    }

    fn read(evaluation: &Evaluation<'_>, record: &'a Record) -> Result<Sketch<'a>, Stop> {
        let bytes = match record.chunks() {
            Some(_) => Cow::Owned(record.value(evaluation.view)?.into()),
            None => Cow::Borrowed(record.behind_head()),
        };
        let is_one = bytes.len() >= HEADER_BYTES
            && bytes.starts_with(MAGIC)
            && (bytes[4] == SPARSE || bytes[4] == DENSE && bytes.len() == DENSE_BYTES);
        if is_one { Ok(Sketch(bytes)) } else { Err(Stop::error(INVALID)) }
    }

    fn cached(&self) -> Option<i64> {
        let count = self.0[CACHE].iter().rev().fold(0u64, |count, byte| count << 8 | u64::from(*byte));
        i64::try_from(count).ok()
    }

    fn store(mut self, evaluation: &mut Evaluation<'_>, slot: &Slot) -> Result<(), Stop> {
        self.0.to_mut()[CACHE.end - 1] |= CACHE_IS_STALE;
        let expires_at_ms = slot.expires_at_ms();
        evaluation.put_unbounded(slot, &self.0, expires_at_ms).map(drop)
    }

    fn registers(&self) -> Result<[u8; REGISTERS], Stop> {
        let mut registers = [0; REGISTERS];
        self.merge_into(&mut registers)?;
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

    fn histogram(&self) -> Result<Histogram, Stop> {
        if self.0[4] == DENSE {
            return Ok(histogram(&self.registers()?));
        }
        let mut counts: Histogram = [0; _];
        self.each_run(|_, run| counts[usize::from(run.value)] += run.len as u16)?;
        Ok(counts)
    }

    /// Raises each of `registers` to at least its value here.
    fn merge_into(&self, registers: &mut [u8; REGISTERS]) -> Result<(), Stop> {
        if self.0[4] == DENSE {
            dense::merge_into(&self.0[HEADER_BYTES..], registers);
            return Ok(());
        }
        self.each_run(|first, run| {
            if run.value > 0 {
                for register in &mut registers[first..first + run.len] {
                    *register = run.value.max(*register);
                }
            }
        })
    }

    /// Visits the runs of a sparse one, each with the index of its first register.
    fn each_run(&self, mut visit: impl FnMut(usize, Run)) -> Result<(), Stop> {
        let (mut at, mut index) = (HEADER_BYTES, 0);
        while let Some(run) = Run::first(&self.0[at..]) {
            if run.len > REGISTERS - index {
                break;
            }
            visit(index, run);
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
        self.0.to_mut()[at] = first;
        if let Some(next) = self.0.to_mut().get_mut(at + 1) {
            *next = second;
        }
    }

    fn make_dense(&mut self) -> Result<(), Stop> {
        if self.0[4] == DENSE {
            return Ok(());
        }
        self.set_all_dense(&self.registers()?);
        Ok(())
    }

    /// Replaces all registers, in the dense encoding.
    fn set_all_dense(&mut self, registers: &[u8; REGISTERS]) {
        let bytes = self.0.to_mut();
        bytes[4] = DENSE;
        bytes.resize(DENSE_BYTES, 0);
        dense::pack(registers, &mut bytes[HEADER_BYTES..]);
    }

    /// Raises a sparse one to `registers`, which include its own. It raises one after the other, since Redis's bytes depend on that.
    fn raise_all_sparse(&mut self, registers: &[u8; REGISTERS], bytes_max: usize) -> Result<(), Stop> {
        let mut from = RunStart::first();
        for (number, group) in registers.as_chunks::<8>().0.iter().enumerate().filter(|(_, group)| **group != [0; 8]) {
            for (index, &value) in (8 * number..).zip(group).filter(|(_, value)| **value > 0) {
                if self.raise_sparse(&mut from, index, value, bytes_max)?.is_none() {
                    self.set_all_dense(registers);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Raises a register to at least `value`. True if it was lower.
    fn raise(&mut self, index: usize, value: u8, sparse_bytes_max: usize) -> Result<bool, Stop> {
        if self.0[4] == SPARSE {
            if let Some(has_changed) = self.raise_sparse(&mut RunStart::first(), index, value, sparse_bytes_max)? {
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

    /// The same for the sparse encoding. None if that cannot hold the value, or would exceed `bytes_max`.
    /// The search begins at `from`, which moves to the run before the register's, where the search for a later register can begin.
    fn raise_sparse(
        &mut self,
        from: &mut RunStart,
        index: usize,
        value: u8,
        bytes_max: usize,
    ) -> Result<Option<bool>, Stop> {
        if value > VALUE_MAX {
            return Ok(None);
        }
        let bytes = &self.0[..];
        // The search must pass the run before the register's. A join may have extended the run at `from` over the register.
        if Run::first(&bytes[from.at..]).is_some_and(|run| index < from.register + run.len) {
            *from = RunStart::first();
        }
        let RunStart { mut at, register: mut first } = *from;
        let run = loop {
            let run = Run::first(&bytes[at..]).ok_or_else(|| Stop::error(CORRUPT))?;
            if index < first + run.len {
                break run;
            }
            *from = RunStart { at, register: first };
            (at, first) = (at + run.bytes, first + run.len);
        };
        if run.value >= value {
            return Ok(Some(false));
        }
        let mut runs = SmallVec::new();
        Run::write(run.value, index - first, &mut runs);
        Run::write(value, 1, &mut runs);
        Run::write(run.value, first + run.len - index - 1, &mut runs);
        if runs.len() > run.bytes && self.0.len() + runs.len() - run.bytes > bytes_max {
            return Ok(None);
        }
        self.0.to_mut().splice(at..at + run.bytes, runs);
        self.merge(from.at);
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
                    let mut joined = SmallVec::new();
                    Run::write(run.value, run.len + next.len, &mut joined);
                    self.0.to_mut().splice(at..at + 2, joined);
                }
                None => at += run.bytes,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registers(sketch: &Sketch<'_>) -> Vec<u8> {
        sketch.registers().ok().unwrap().to_vec()
    }

    #[test]
    fn dense_registers_are_packed_together_as_they_are_set_singly() {
        let values = std::array::from_fn(|index| place(&index.to_le_bytes()).0 as u8 % 64);
        let mut sketch = Sketch::new();
        sketch.set_all_dense(&values);
        assert!((0..REGISTERS).all(|index| sketch.dense(index) == values[index]));
        let mut merged = [20; REGISTERS];
        sketch.merge_into(&mut merged).ok().unwrap();
        assert_eq!(merged, values.map(|value| value.max(20)));
    }

    #[test]
    fn a_sparse_merge_gives_the_bytes_of_raising_each_register() {
        for seed in 0..200_u8 {
            let bytes_max = if seed < 150 { usize::MAX } else { 75 };
            let (mut singly, mut wanted) = (Sketch::new(), [0; REGISTERS]);
            // The registers are crowded, so that runs are split and joined.
            for number in 0..120 {
                let (index, value) = place(&[seed, number]);
                wanted[index % 80] = value.max(wanted[index % 80]);
                if number < 60 {
                    singly.raise(index % 80, value, usize::MAX).ok().unwrap();
                }
            }
            let mut together = Sketch(singly.0.clone());
            together.raise_all_sparse(&wanted, bytes_max).ok().unwrap();
            for (index, value) in wanted[..80].iter().enumerate() {
                singly.raise(index, *value, bytes_max).ok().unwrap();
            }
            assert_eq!(together.0, singly.0, "{seed}");
            assert_eq!(together.histogram().ok(), Some(histogram(&wanted)));
        }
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
