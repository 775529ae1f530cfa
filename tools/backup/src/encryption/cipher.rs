//! [`Cipher`]: authenticated encryption with AES-256-GCM.
//!
//! GCM's random 96-bit nonces are safe for only 2^32 messages, and the writers of a store cannot share a counter. So each message has a
//! key of its own, which HKDF derives from a random 256-bit salt. That key is used once, so its nonce is zero.

use std::io;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk};
use ring::rand::{self, SystemRandom};

pub(super) const SALT_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
/// How much longer a message is when encrypted.
pub(super) const CIPHER_OVERHEAD_BYTES: usize = SALT_BYTES + TAG_BYTES;

/// Encrypts messages as salt, ciphertext and tag.
#[derive(Debug)]
pub(crate) struct Cipher(Prk);

impl Cipher {
    pub(super) fn new(key: &[u8; 32]) -> Cipher {
        Cipher(Prk::new_less_safe(HKDF_SHA256, key))
    }

    /// A cipher for temporary files. Its key is random, and exists only in this process's memory.
    pub(crate) fn ephemeral() -> io::Result<Cipher> {
        Ok(Cipher::new(&random_bytes()?))
    }

    /// Appends the encrypted `plaintext` to `output`. Decrypting it needs the same `associated_data`.
    pub(crate) fn encrypt(&self, associated_data: &[u8], plaintext: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        let salt = random_bytes()?;
        output.reserve_exact(plaintext.len() + CIPHER_OVERHEAD_BYTES);
        output.extend_from_slice(&salt);
        let start = output.len();
        output.extend_from_slice(plaintext);
        let (key, nonce) = self.message_key(&salt);
        let tag = key
            .seal_in_place_separate_tag(nonce, Aad::from(associated_data), &mut output[start..])
            .map_err(|_| io::Error::other("it is too large to encrypt"))?;
        output.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// Decrypts `message` in place. Returns `None` if it was changed, or encrypted with another key or other associated data.
    pub(crate) fn decrypt<'a>(&self, associated_data: &[u8], message: &'a mut [u8]) -> Option<&'a [u8]> {
        let (salt, ciphertext) = message.split_first_chunk_mut::<SALT_BYTES>()?;
        let (key, nonce) = self.message_key(salt);
        Some(key.open_in_place(nonce, Aad::from(associated_data), ciphertext).ok()?)
    }

    fn message_key(&self, salt: &[u8; SALT_BYTES]) -> (LessSafeKey, Nonce) {
        let info = [&salt[..]];
        let key = self.0.expand(&info, &AES_256_GCM).expect("HKDF yields 32 bytes");
        (LessSafeKey::new(UnboundKey::from(key)), Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }
}

fn random_bytes() -> io::Result<[u8; 32]> {
    let random = rand::generate::<[u8; 32]>(&SystemRandom::new());
    Ok(random.map_err(|_| io::Error::other("the system provides no random numbers"))?.expose())
}
