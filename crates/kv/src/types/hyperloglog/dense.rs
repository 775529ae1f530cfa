//! Converts between the dense encoding and a byte for each register, eight registers at a time.

use fearless_simd::{Level, dispatch};

use super::REGISTERS;

/// Raises each register to at least its value in `packed`.
pub(super) fn merge_into(packed: &[u8], registers: &mut [u8; REGISTERS]) {
    dispatch!(Level::new(), _simd => {
        for (packed, registers) in packed.as_chunks::<192>().0.iter().zip(registers.as_chunks_mut::<256>().0) {
            // The loops are separate so that the compiler can vectorize the last two.
            let mut words = [[0; 8]; 32];
            for (word, packed) in words.iter_mut().zip(packed.as_chunks::<6>().0) {
                word[..6].copy_from_slice(packed);
            }
            for word in &mut words {
                *word = spread(u64::from_le_bytes(*word)).to_le_bytes();
            }
            for (register, value) in registers.iter_mut().zip(words.as_flattened()) {
                *register = (*register).max(*value);
            }
        }
    });
}

/// Overwrites `packed` with the registers.
pub(super) fn pack(registers: &[u8; REGISTERS], packed: &mut [u8]) {
    for (packed, registers) in packed.as_chunks_mut::<6>().0.iter_mut().zip(registers.as_chunks().0) {
        packed.copy_from_slice(&gather(u64::from_le_bytes(*registers)).to_le_bytes()[..6]);
    }
}

/// Moves eight fields of six bits into a byte each.
#[inline]
fn spread(word: u64) -> u64 {
    let word = word & 0x0000_0000_00FF_FFFF | word << 8 & 0x00FF_FFFF_0000_0000;
    let word = word & 0x0000_0FFF_0000_0FFF | word << 4 & 0x0FFF_0000_0FFF_0000;
    word & 0x003F_003F_003F_003F | word << 2 & 0x3F00_3F00_3F00_3F00
}

/// The inverse of [`spread`].
fn gather(word: u64) -> u64 {
    let word = word & 0x003F_003F_003F_003F | (word & 0x3F00_3F00_3F00_3F00) >> 2;
    let word = word & 0x0000_0FFF_0000_0FFF | (word & 0x0FFF_0000_0FFF_0000) >> 4;
    word & 0x0000_0000_00FF_FFFF | (word & 0x00FF_FFFF_0000_0000) >> 8
}
