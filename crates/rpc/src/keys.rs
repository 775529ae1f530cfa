//! Keys: the secrets of a cluster, and the key pair of each node.
//!
//! Whoever holds one of the [`Secrets`] may connect. A node's [`KeyPair`] then tells it from all others that may.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use snow::params::DHChoice;
use snow::resolvers::{CryptoResolver, DefaultResolver};

use crate::identity::NodeId;

/// A secret shared by all nodes of a cluster. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Box<[u8]>);

/// Minimum length of a [`Secret`] in bytes. An attacker that recorded a handshake can test guesses offline, so the secret must
/// be random and too long to guess.
pub const SECRET_BYTES_MIN: usize = 16;

/// Error for a secret shorter than [`SECRET_BYTES_MIN`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cluster secret needs at least {SECRET_BYTES_MIN} bytes, not {0}")]
pub struct SecretTooShort(pub usize);

impl Secret {
    /// Creates a secret from at least [`SECRET_BYTES_MIN`] random bytes.
    pub fn new(bytes: &[u8]) -> Result<Secret, SecretTooShort> {
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(SecretTooShort(bytes.len()));
        }
        Ok(Secret(bytes.into()))
    }

    /// Its bytes, for a file that only its owner can read, and for a node that was invited.
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }

    /// An HMAC of these numbers, which only a holder of the secret can compute.
    pub fn proof(&self, of: &[u64]) -> [u8; 32] {
        self.mac_of(of).finalize().into_bytes().into()
    }

    /// Whether `proof` is the HMAC of these numbers under this secret.
    pub fn is_proven(&self, of: &[u64], proof: &[u8]) -> bool {
        self.mac_of(of).verify_slice(proof).is_ok()
    }

    /// The pre-shared key of handshakes. It differs from everything else that is derived from the secret.
    pub(crate) fn handshake_key(&self) -> [u8; 32] {
        self.mac(b"dstore-rpc handshake\0").finalize().into_bytes().into()
    }

    fn mac_of(&self, numbers: &[u64]) -> Hmac<Sha256> {
        let mut mac = self.mac(b"dstore-rpc proof\0");
        numbers.iter().for_each(|number| mac.update(&number.to_le_bytes()));
        mac
    }

    fn mac(&self, label: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes keys of any length");
        mac.update(label);
        mac
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The secrets that a node accepts, shared by all its connections. There is more than one only while the secret is being changed.
///
/// A dialer begins with the first and tries the next when the peer does not know it.
#[derive(Clone, Debug)]
pub struct Secrets(Arc<RwLock<Arc<[Secret]>>>);

impl Secrets {
    /// Creates the list.
    ///
    /// # Panics
    /// If it is empty.
    pub fn new(secrets: impl Into<Arc<[Secret]>>) -> Secrets {
        let secrets = secrets.into();
        assert!(!secrets.is_empty(), "a node without a secret cannot connect");
        Secrets(Arc::new(RwLock::new(secrets)))
    }

    /// Replaces the list. Connections that exist are not affected.
    ///
    /// # Panics
    /// If it is empty.
    pub fn replace(&self, secrets: impl Into<Arc<[Secret]>>) {
        let secrets = secrets.into();
        assert!(!secrets.is_empty(), "a node without a secret cannot connect");
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = secrets;
    }

    /// The list as it is now. Never empty.
    pub fn get(&self) -> Arc<[Secret]> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Secrets of their own for guests, shared by all connections. Whoever holds one may connect, as a [guest](crate::Peer::is_guest): the
/// application decides what guests may do. Mostly there is none.
#[derive(Clone, Debug, Default)]
pub struct Invitations(Arc<RwLock<Arc<[Secret]>>>);

impl Invitations {
    /// Replaces the list. Connections that exist are not affected.
    pub fn replace(&self, secrets: impl Into<Arc<[Secret]>>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = secrets.into();
    }

    /// The list as it is now.
    pub fn get(&self) -> Arc<[Secret]> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl From<Secret> for Secrets {
    fn from(secret: Secret) -> Secrets {
        Secrets::new([secret])
    }
}

/// The public half of a node's [`KeyPair`]: what other nodes know it by.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({self})")
    }
}

/// A node's X25519 key pair. The private half is never sent and never printed.
#[derive(Clone)]
pub struct KeyPair {
    private: [u8; 32],
    public: PublicKey,
}

impl KeyPair {
    /// The key pair with this private half, which must be random and secret.
    pub fn new(private: [u8; 32]) -> KeyPair {
        KeyPair { private, public: public_key(&private) }
    }

    /// The public half.
    pub fn public(&self) -> PublicKey {
        self.public
    }

    /// The private half, to be stored where only this node can read it.
    pub fn private(&self) -> &[u8; 32] {
        &self.private
    }
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyPair({})", self.public)
    }
}

/// The public half of an X25519 key.
fn public_key(private: &[u8; 32]) -> PublicKey {
    let mut dh = DefaultResolver.resolve_dh(&DHChoice::Curve25519).expect("X25519 is compiled in");
    dh.set(private);
    PublicKey(dh.pubkey().try_into().expect("X25519 keys have 32 bytes"))
}

/// The keys of nodes that are known by them, shared by all connections. Connections in the name of such a node need its key.
#[derive(Clone, Debug, Default)]
pub struct KnownKeys(Arc<RwLock<BTreeMap<NodeId, PublicKey>>>);

impl KnownKeys {
    /// Binds a node's id to its key.
    pub fn set(&self, node: NodeId, key: PublicKey) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(node, key);
    }

    /// Forgets a node's key: any may use its id.
    pub fn forget(&self, node: NodeId) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&node);
    }

    /// A node's key, if it is known.
    pub fn get(&self, node: NodeId) -> Option<PublicKey> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&node).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_long_and_never_printed() {
        assert_eq!(Secret::new(b"short").unwrap_err(), SecretTooShort(5));
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        assert_eq!(format!("{secret:?}"), "Secret(..)");
        assert!(!format!("{:?}", KeyPair::new([0x77; 32])).contains("7777"));
    }

    #[test]
    fn a_proof_holds_for_its_secret_and_its_numbers_alone() {
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        let proof = secret.proof(&[1, 2]);
        assert!(secret.is_proven(&[1, 2], &proof));
        assert!(!secret.is_proven(&[2, 1], &proof) && !secret.is_proven(&[1, 2], &proof[1..]));
        assert!(!secret.is_proven(&[1, 2], &[]));
        assert!(!Secret::new(b"0123456789abcdeF").unwrap().is_proven(&[1, 2], &proof));
    }

    /// The example of RFC 7748, section 6.1.
    #[test]
    fn the_public_key_is_that_of_x25519() {
        let private =
            hex::FromHex::from_hex("5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb").unwrap();
        let public = "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f";
        assert_eq!(KeyPair::new(private).public().to_string(), public);
    }
}
