//! [`BackupKey`]: reads a key file, and derives one key from it for each purpose.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use dstore_config::private;
use dstore_config::secret_text::{self, Line};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;

use super::cipher::Cipher;

/// A key is not stretched like a password, so it must be as hard to guess as a key of AES-256.
const KEY_BYTES_MIN: usize = 32;
const HKDF_SALT: &[u8] = b"dstore encrypted backup 1";
const HOW_TO_MAKE_A_KEY: &str = "make a new one with: (umask 077; openssl rand -hex 32 > FILE)";

/// The key of an encrypted backup store. It is cheap to clone, and `Debug` shows no secret.
#[derive(Clone)]
pub struct BackupKey(Arc<DerivedKeys>);

struct DerivedKeys {
    file: PathBuf,
    fingerprint: String,
    cipher: Cipher,
    chunk_names: hmac::Key,
    chunk_boundaries: [u8; 16],
}

impl BackupKey {
    /// Reads a key of at least 32 bytes, in hexadecimal or base64. A file of exactly 32 bytes that are no text is a key too.
    ///
    /// # Errors
    ///
    /// The file cannot be read, other users can read it, or it holds no such key.
    pub fn from_file(path: &Path) -> anyhow::Result<BackupKey> {
        let secret = parse(&private::read_private(path, "backup key")?)
            .map_err(|why| anyhow!("{} holds no backup key: {why}; {HOW_TO_MAKE_A_KEY}", path.display()))?;
        Ok(BackupKey::derive(&secret, path))
    }

    pub(crate) fn derive(secret: &[u8], file: &Path) -> BackupKey {
        let master = Salt::new(HKDF_SHA256, HKDF_SALT).extract(secret);
        let key_for = |purpose: &str| {
            let (info, mut key) = ([purpose.as_bytes()], [0; 32]);
            master.expand(&info, HKDF_SHA256).and_then(|okm| okm.fill(&mut key)).expect("HKDF yields 32 bytes");
            key
        };
        BackupKey(Arc::new(DerivedKeys {
            file: file.to_owned(),
            fingerprint: hex::encode(&key_for("fingerprint")[..16]),
            cipher: Cipher::new(&key_for("files")),
            chunk_names: hmac::Key::new(hmac::HMAC_SHA256, &key_for("chunk names")),
            chunk_boundaries: key_for("chunk boundaries").as_chunks().0[0],
        }))
    }

    /// The file that the key was read from.
    pub fn file(&self) -> &Path {
        &self.0.file
    }

    /// Identifies the key without revealing it, in hexadecimal.
    pub(crate) fn fingerprint(&self) -> &str {
        &self.0.fingerprint
    }

    pub(super) fn cipher(&self) -> &Cipher {
        &self.0.cipher
    }

    /// The HMAC-SHA256 of a chunk's records. A plain hash would let anyone check a guess at the content.
    pub(crate) fn hash_chunk(&self, records: &[u8]) -> [u8; 32] {
        hmac::sign(&self.0.chunk_names, records).as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// The SipHash key that decides where chunks end. With a public one, the sizes of chunks would help to guess the names of keys.
    pub(crate) fn chunk_boundary_key(&self) -> [u8; 16] {
        self.0.chunk_boundaries
    }
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackupKey({})", self.fingerprint())
    }
}

impl PartialEq for BackupKey {
    fn eq(&self, other: &BackupKey) -> bool {
        self.fingerprint() == other.fingerprint()
    }
}

impl Eq for BackupKey {}

/// Decodes the content of a key file. No error repeats any of it.
fn parse(content: &[u8]) -> anyhow::Result<Vec<u8>> {
    let Ok(lines) = secret_text::lines(content) else {
        ensure!(content.len() == KEY_BYTES_MIN, "it is neither text nor exactly {KEY_BYTES_MIN} random bytes");
        return Ok(content.to_vec());
    };
    let lines = Vec::from_iter(lines.iter().map(Line::before_comment));
    let text = lines.concat();
    // Hexadecimal digits are valid base64 too, and as that a short key would seem long enough.
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let key = match lines[..] {
        [] => bail!("it is empty, or has only comments"),
        // Encoders wrap a long key, but a line that is a whole key by itself is followed by another key.
        [first, _, ..] if first.ends_with('=') || is_hex && first.len() >= 2 * KEY_BYTES_MIN => {
            bail!("it has several lines, but a place has only one key")
        }
        _ if is_hex => hex::decode(&text).ok().context("it has an odd number of hexadecimal digits")?,
        _ => {
            let digits = text.trim_end_matches('=');
            let decoded = STANDARD_NO_PAD.decode(digits).or_else(|_| URL_SAFE_NO_PAD.decode(digits));
            decoded.ok().context("it is neither hexadecimal nor base64, and a password is too easy to guess")?
        }
    };
    ensure!(key.len() >= KEY_BYTES_MIN, "it encodes {} bytes, and a key needs {KEY_BYTES_MIN}", key.len());
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "e0e1e2e3e4e5e6e7e8e9eaebecedeeeff0f1f2f3f4f5f6f7f8f9fafbfcfdfeff";
    const BASE64: &str = "4OHi4+Tl5ufo6err7O3u7/Dx8vP09fb3+Pn6+/z9/v8=";

    #[test]
    fn a_key_is_the_same_however_it_was_saved() {
        let key = Vec::from_iter(0xe0..=0xff_u8);
        assert_eq!(parse(&key).unwrap(), key);
        let like_utf16 = Vec::from_iter([0xff, 0xfe].into_iter().chain(0x41..0x5f));
        assert_eq!(parse(&like_utf16).unwrap(), like_utf16);
        let url_safe = BASE64.replace('+', "-").replace('/', "_").replace('=', "");
        for text in [HEX, &HEX.to_uppercase(), &format!("{}\n{}", &HEX[..60], &HEX[60..]), BASE64, &url_safe] {
            for saved in ["K", "K\n", "K\r\n", "\u{feff}K\r\n\r\n", "# orders\n  K # since May\n", "; a\n===\nK"] {
                assert_eq!(parse(saved.replace('K', text).as_bytes()).unwrap(), key, "{saved:?} of {text}");
            }
            let utf16 = Vec::from_iter(format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes));
            assert_eq!(parse(&utf16).unwrap(), key, "{text}");
        }
        let wrapped = format!("{}\n{}w==\n", "/".repeat(64), "/".repeat(21));
        assert_eq!(parse(wrapped.as_bytes()).unwrap(), [0xff; 64]);
    }

    #[test]
    fn what_is_no_strong_key_is_refused() {
        for (text, why) in [
            ("\n", "it is empty"),
            (&HEX[..32], "it encodes 16 bytes"),
            (&HEX[..48], "it encodes 24 bytes"),
            (&HEX[..63], "odd number"),
            (&BASE64[..32], "it encodes 24 bytes"),
            ("a password of many words that is longer than any key needs to be", "neither hexadecimal nor base64"),
            (&format!("{HEX}\n{HEX}\n"), "only one key"),
            (&format!("{BASE64}\n{BASE64}\n"), "only one key"),
            ("\0\x01", "neither text"),
            ("a pässword of exactly 32 bytes!", "neither hexadecimal nor base64"),
        ] {
            let error = parse(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{text:?}: {error}");
        }
        assert!(parse(&Vec::from_iter("\u{feff}just 32 bytes\r\n".encode_utf16().flat_map(u16::to_le_bytes))).is_err());
    }
}
