//! The fields in the records of a time series. Numbers are varints, doubles have eight bytes, and a string follows its length.

use bytes::Buf;
use dstore_numbers::{put_varint, take_varint};
use dstore_rdb::Sample;

pub(super) fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for number in numbers {
        put_varint(out, number);
    }
}

pub(super) fn take_numbers<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = take_varint(bytes)?;
    }
    Some(numbers)
}

pub(super) fn put_double(out: &mut Vec<u8>, double: f64) {
    out.extend_from_slice(&double.to_be_bytes());
}

pub(super) fn take_double(bytes: &mut &[u8]) -> Option<f64> {
    bytes.try_get_f64().ok()
}

pub(super) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_varint(out, string.len() as u64);
    out.extend_from_slice(string);
}

pub(super) fn take_string<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_varint(bytes)?;
    bytes.split_off(..usize::try_from(len).ok()?)
}

pub(super) fn put_sample(out: &mut Vec<u8>, sample: Sample) {
    put_varint(out, sample.time_ms);
    put_double(out, sample.value);
}

pub(super) fn take_sample(bytes: &mut &[u8]) -> Option<Sample> {
    Some(Sample { time_ms: take_varint(bytes)?, value: take_double(bytes)? })
}
