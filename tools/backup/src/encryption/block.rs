//! Blocks: the parts of an encrypted file. Each write or append makes one block.
//!
//! ```text
//!  0        4         8         12      44
//! +--------+---------+---------+-------+------------+---------------+
//! | bytes  | CRC32C  | CRC32C  | salt  | ciphertext | tag, 16 bytes |
//! | of 12..| of 0..4 | of 12.. |       |            |               |
//! +--------+---------+---------+-------+------------+---------------+
//! ```
//!
//! The numbers are little-endian. The tag also covers the block's offset and the file's name, so a block is valid in one position only.
//! The checksums add no security. They tell an append that a crash has torn, which is harmless, from a block that was changed or moved.

use std::io;

use super::cipher::{CIPHER_OVERHEAD_BYTES, Cipher, SALT_BYTES};

const HEADER_BYTES: usize = 12;
/// How much longer the bytes of one write or append are when stored.
pub(crate) const BLOCK_OVERHEAD_BYTES: u64 = (HEADER_BYTES + CIPHER_OVERHEAD_BYTES) as u64;

/// Encrypts `plaintext` as the block at `offset` in the file `name`.
pub(super) fn encrypt_block(cipher: &Cipher, name: &str, offset: u64, plaintext: &[u8]) -> io::Result<Vec<u8>> {
    let mut block = vec![0; HEADER_BYTES];
    cipher.encrypt(&associated_data(name, offset), plaintext, &mut block)?;
    let (header, body) = block.split_at_mut(HEADER_BYTES);
    let length = u32::try_from(body.len()).map_err(|_| io::ErrorKind::FileTooLarge)?.to_le_bytes();
    header.copy_from_slice([length, checksum(&length), checksum(body)].as_flattened());
    Ok(block)
}

/// Decrypts the file `name` in place. If the file `may_grow`, a torn last block is left out. The error describes the damage.
pub(super) fn decrypt_file(cipher: &Cipher, name: &str, may_grow: bool, mut file: Vec<u8>) -> Result<Vec<u8>, String> {
    let (mut offset, mut decrypted) = (0, 0);
    while offset < file.len() {
        let Some(end) = intact_block_bytes(&file[offset..]).map(|bytes| offset + bytes) else {
            if may_grow && is_last_block(&file[offset..]) {
                break;
            }
            return Err(format!("the encrypted block at byte {offset} is incomplete, or does not match its checksum"));
        };
        let plaintext = cipher.decrypt(&associated_data(name, offset as u64), &mut file[offset + HEADER_BYTES..end]);
        let bytes = plaintext.map(<[u8]>::len).ok_or_else(|| {
            format!("the encrypted block at byte {offset} was changed, or belongs to another file or another key")
        })?;
        let start = offset + HEADER_BYTES + SALT_BYTES;
        file.copy_within(start..start + bytes, decrypted);
        decrypted += bytes;
        offset = end;
    }
    file.truncate(decrypted);
    Ok(file)
}

fn associated_data(name: &str, offset: u64) -> Vec<u8> {
    [&offset.to_le_bytes()[..], name.as_bytes()].concat()
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c(bytes).to_le_bytes()
}

/// The size of the block at the start of `rest`, if its length field is intact.
fn declared_block_bytes(rest: &[u8]) -> Option<usize> {
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let bytes = HEADER_BYTES + u32::from_le_bytes(*length) as usize;
    // Four bytes of all ones are their own CRC32C, and erased flash memory reads like that.
    (rest.starts_with(&checksum(length)) && *length != [u8::MAX; 4]).then_some(bytes)
}

/// The size of the block at the start of `rest`, if it is complete and matches its checksums.
fn intact_block_bytes(rest: &[u8]) -> Option<usize> {
    let (header, body) = rest.get(..declared_block_bytes(rest)?)?.split_at(HEADER_BYTES);
    header.ends_with(&checksum(body)).then_some(HEADER_BYTES + body.len())
}

/// Whether no other block follows the broken one at the start of `rest`. Only then can a crash have torn it.
fn is_last_block(rest: &[u8]) -> bool {
    match declared_block_bytes(rest) {
        Some(bytes) => bytes >= rest.len(),
        None => (1..rest.len()).all(|at| declared_block_bytes(&rest[at..]).is_none()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "log/c/1/a";

    fn cipher() -> Cipher {
        Cipher::new(&[7; 32])
    }

    /// A file of the blocks "one", "two" and "six", which have equal sizes.
    fn blocks() -> [Vec<u8>; 3] {
        let bytes = BLOCK_OVERHEAD_BYTES + 3;
        [(0, "one"), (1, "two"), (2, "six")]
            .map(|(at, text)| encrypt_block(&cipher(), NAME, at * bytes, text.as_bytes()).unwrap())
    }

    fn read(may_grow: bool, file: &[u8]) -> Result<String, String> {
        decrypt_file(&cipher(), NAME, may_grow, file.to_vec()).map(|text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn equal_writes_are_stored_differently() {
        let [first, second] = [blocks(), blocks()].map(|blocks| blocks.concat());
        assert_ne!(first[44..47], second[44..47]);
        assert_eq!([read(false, &first).unwrap(), read(false, &second).unwrap()], ["onetwosix"; 2]);
    }

    #[test]
    fn a_crash_costs_only_the_last_block_of_a_growing_file() {
        let file = blocks().concat();
        for length in file.len() / 3 * 2 + 1..file.len() {
            let mut zeroed = file.clone();
            zeroed[length - 1..].fill(0);
            zeroed[length] = !file[length];
            for torn in [&file[..length], &zeroed] {
                assert_eq!(read(true, torn).unwrap(), "onetwo", "{length} bytes");
                assert!(read(false, torn).unwrap_err().contains("incomplete"), "{length} bytes");
            }
        }
        assert_eq!(read(true, &[&file[..], &[0; 100]].concat()).unwrap(), "onetwosix");
    }

    #[test]
    fn each_changed_byte_before_the_last_block_is_damage() {
        let file = blocks().concat();
        for at in 0..file.len() / 3 * 2 {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert!(read(true, &damaged).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_block_is_valid_only_with_its_key_file_and_offset() {
        let [one, two, six] = blocks();
        let mut forged = one.clone();
        forged[44] ^= 1;
        let sum = checksum(&forged[HEADER_BYTES..]);
        forged[8..HEADER_BYTES].copy_from_slice(&sum);
        for file in [forged, two.clone(), [one.clone(), six].concat(), [one.clone(), one.clone()].concat()] {
            assert!(read(true, &file).unwrap_err().contains("was changed"));
        }
        assert!(decrypt_file(&cipher(), "log/c/1/b", true, one.clone()).is_err());
        assert!(decrypt_file(&Cipher::new(&[8; 32]), NAME, true, one).is_err());
    }
}
