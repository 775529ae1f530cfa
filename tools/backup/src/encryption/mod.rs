//! Encryption of a backup store. `docs/reference/backups.md` describes the format.
//!
//! ```text
//!  key file ──key──> BackupKey ──HKDF──┬──> Cipher ──> block ──> EncryptedBackend: every file but FORMAT
//!                                      ├──> the keys that name chunks and place their boundaries
//!                                      └──> the key's fingerprint, in FORMAT
//! ```
//!
//! All cryptography is `ring`'s. The names, sizes and times of files are not hidden.

mod backend;
mod block;
mod cipher;
mod key;
mod scratch;

pub(crate) use self::backend::EncryptedBackend;
pub(crate) use self::block::BLOCK_OVERHEAD_BYTES;
pub use self::key::BackupKey;
pub(crate) use self::scratch::EncryptedScratch;
