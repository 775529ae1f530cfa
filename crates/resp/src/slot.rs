//! The hash slots over which a Redis Cluster spreads its keys.

/// Number of hash slots in a Redis Cluster.
pub const HASH_SLOTS: u16 = 16384;

/// The hash slot of a key: of the part within the first braces if it is not empty, else of the whole key.
pub fn hash_slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|close| *close > 0).map(|close| &rest[..close])
    });
    // CRC16 (XMODEM).
    let crc = tag.unwrap_or(key).iter().fold(0u16, |crc, byte| {
        (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 })
    });
    crc % HASH_SLOTS
}

#[cfg(test)]
mod tests {
    use super::hash_slot;

    #[test]
    fn keys_have_the_slots_of_a_redis_cluster() {
        assert_eq!(hash_slot(b"123456789"), 0x31c3);
        assert_eq!(hash_slot(b"foo"), 12182);
        assert_eq!(hash_slot(b"x{foo}y{bar}"), 12182);
        assert_eq!(hash_slot(b"foo{}{bar}"), 8363);
        assert_ne!(hash_slot(b"foo{}{bar}"), hash_slot(b"bar"), "empty braces are no tag");
    }
}
