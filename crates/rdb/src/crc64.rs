//! CRC-64 as Redis has it: the "Jones" polynomial, reflected, with neither initial nor final inversion.

use crc::{CRC_64_REDIS, Crc, Table};

/// Tables for 16 bytes a step.
static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Extends the checksum `crc` over more bytes. The checksum of no bytes is 0.
pub(crate) fn checksum(crc: u64, bytes: &[u8]) -> u64 {
    // The library reflects an initial value, and a checksum is reflected already.
    let mut digest = CRC.digest_with_initial(crc.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::checksum;

    #[test]
    fn the_checksum_is_redis_s() {
        assert_eq!(checksum(0, b""), 0);
        assert_eq!(checksum(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(checksum(checksum(0, b"1234"), b"56789"), 0xe9c6_d914_c4b8_d9ca);
        let long: Vec<u8> = (0..1000u32).map(|n| n as u8).collect();
        let by_bytes = long.iter().fold(0, |crc, byte| checksum(crc, &[*byte]));
        assert_eq!(checksum(0, &long), by_bytes);
        assert_eq!(by_bytes, 0x6602_15c8_26bd_eede);
    }
}
