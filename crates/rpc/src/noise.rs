//! The Noise protocol, from the crate `snow`: who can read and write what, but not what is written.
//!
//! The pattern is `Noise_XXpsk0_25519_AESGCM_SHA256`. Both ends prove a common secret and their static keys, and every connection has
//! new session keys. The page `docs/internals/rpc.md` says why this pattern.
//!
//! `snow` would draw its ephemeral keys from the operating system. Here they are given, so that simulations repeat exactly. AES-GCM and
//! SHA-256 come from `ring`: at 6 GB/s and 0.1 us per record, it is three times as fast as the alternatives (docs/internals/rpc.md, Speed).

use snow::params::{CipherChoice, DHChoice, HashChoice, NoiseParams};
use snow::resolvers::{CryptoResolver, DefaultResolver, RingResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use snow::{Builder, HandshakeState, TransportState};

use crate::entropy::Nonce;
use crate::keys::{KeyPair, PublicKey, Secret};

const PATTERN: &str = "Noise_XXpsk0_25519_AESGCM_SHA256";

/// Where the pattern uses the pre-shared key.
const PSK_PLACE: u8 = 0;

/// Bytes that encryption adds: the tag, which no other message has.
pub(crate) const TAG_BYTES: usize = 16;

/// Maximum size of an encrypted message.
pub(crate) const MESSAGE_BYTES_MAX: usize = 65_535;

/// Each direction changes its key after this many records. That is at most 64 GiB, far below what is safe with one key of AES-GCM.
const RECORDS_PER_KEY: u64 = 1 << 20;

/// The bytes are not what the other end sent next: something was changed, repeated, left out or added on the way; or the other end
/// does not hold the right keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Forged;

/// The cryptography behind the pattern, with a given ephemeral key.
struct Resolver(Nonce);

impl CryptoResolver for Resolver {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        Some(Box::new(Ephemeral(Some(self.0))))
    }

    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        DefaultResolver.resolve_dh(choice)
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        RingResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        RingResolver.resolve_cipher(choice)
    }
}

/// A random source that gives the ephemeral key, and nothing else: a second key from it would be the same one.
struct Ephemeral(Option<Nonce>);

impl Random for Ephemeral {
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), snow::Error> {
        let nonce = self.0.take().filter(|nonce| nonce.len() == bytes.len()).ok_or(snow::Error::Rng)?;
        bytes.copy_from_slice(&nonce);
        Ok(())
    }
}

/// One end of a handshake.
#[derive(Debug)]
pub(crate) struct Noise(Box<HandshakeState>);

impl Noise {
    /// The dialing end. Both ends must agree on the `prologue`.
    pub(crate) fn dial(own: &KeyPair, secret: &Secret, prologue: &[u8], nonce: Nonce) -> Noise {
        let psk = secret.handshake_key();
        let builder = builder(own, prologue, nonce).psk(PSK_PLACE, &psk).expect("the key is set once");
        Noise(Box::new(builder.build_initiator().expect("nothing is missing")))
    }

    /// The accepting end, which has received the dialer's first message. It must have been made with one of the `secrets`; the result says
    /// with which.
    pub(crate) fn accept<'a>(
        own: &KeyPair,
        secrets: impl IntoIterator<Item = &'a Secret>,
        prologue: &[u8],
        nonce: Nonce,
        first: &[u8],
    ) -> Result<(Noise, usize), Forged> {
        let mut state = Box::new(builder(own, prologue, nonce).build_responder().expect("nothing is missing"));
        // A message that fails to decrypt leaves no trace in the state.
        let place = secrets.into_iter().position(|secret| {
            state.set_psk(PSK_PLACE.into(), &secret.handshake_key()).expect("the key has 32 bytes");
            state.read_message(first, &mut []).is_ok()
        });
        place.map(|place| (Noise(state), place)).ok_or(Forged)
    }

    /// The next message of this end.
    pub(crate) fn write(&mut self, payload: &[u8]) -> Vec<u8> {
        // Two keys and two tags are the most that a message has besides its payload.
        let mut message = vec![0; payload.len() + 2 * (32 + TAG_BYTES)];
        let length = self.0.write_message(payload, &mut message).expect("it is this end's turn, and the message fits");
        message.truncate(length);
        message
    }

    /// The payload of the other end's next message.
    pub(crate) fn read(&mut self, message: &[u8]) -> Result<Vec<u8>, Forged> {
        let mut payload = vec![0; message.len()];
        let length = self.0.read_message(message, &mut payload).map_err(|_| Forged)?;
        payload.truncate(length);
        Ok(payload)
    }

    /// The other end's static key. Known, and proven, once its identity was read.
    pub(crate) fn peer_key(&self) -> PublicKey {
        let key = self.0.get_remote_static().and_then(|key| key.try_into().ok());
        PublicKey(key.expect("the pattern sends it before the identity"))
    }

    /// The session keys, after the last message.
    pub(crate) fn finish(self) -> Session {
        Session(Box::new(self.0.into_transport_mode().expect("all messages were exchanged")))
    }
}

fn builder<'a>(own: &'a KeyPair, prologue: &'a [u8], nonce: Nonce) -> Builder<'a> {
    let pattern: NoiseParams = PATTERN.parse().expect("a pattern that snow knows");
    let builder = Builder::with_resolver(pattern, Box::new(Resolver(nonce)));
    let builder = builder.local_private_key(own.private()).expect("the key is set once");
    builder.prologue(prologue).expect("the prologue is set once")
}

/// The keys of an established connection: one for each direction, each with a counter, so that a record is valid only in its place.
#[derive(Debug)]
pub(crate) struct Session(Box<TransportState>);

impl Session {
    /// Encrypts `plain` into `out`, which must be longer by [`TAG_BYTES`].
    pub(crate) fn seal(&mut self, plain: &[u8], out: &mut [u8]) {
        self.0.write_message(plain, out).expect("the record is small enough, and keys are changed in time");
        if self.0.sending_nonce().is_multiple_of(RECORDS_PER_KEY) {
            self.0.rekey_outgoing();
        }
    }

    /// Decrypts the other end's next record into `plain`, which grows as needed, and returns its length there.
    pub(crate) fn open(&mut self, record: &[u8], plain: &mut Vec<u8>) -> Result<usize, Forged> {
        if plain.len() < record.len() {
            plain.resize(record.len(), 0);
        }
        let length = self.0.read_message(record, plain).map_err(|_| Forged)?;
        if self.0.receiving_nonce().is_multiple_of(RECORDS_PER_KEY) {
            self.0.rekey_incoming();
        }
        Ok(length)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Both ends of an established connection.
    pub(crate) fn sessions() -> [Session; 2] {
        let secret = Secret::new(b"sixteen bytes or more").unwrap();
        let mut dialer = Noise::dial(&KeyPair::new([1; 32]), &secret, b"x", [2; 32]);
        let first = dialer.write(b"");
        let (mut acceptor, _) = Noise::accept(&KeyPair::new([3; 32]), &[secret], b"x", [4; 32], &first).unwrap();
        assert_eq!(dialer.read(&acceptor.write(b"acceptor")).unwrap(), b"acceptor");
        assert_eq!(acceptor.read(&dialer.write(b"dialer")).unwrap(), b"dialer");
        assert_eq!(acceptor.peer_key(), KeyPair::new([1; 32]).public());
        assert_eq!(dialer.peer_key(), KeyPair::new([3; 32]).public());
        [dialer.finish(), acceptor.finish()]
    }

    #[test]
    fn an_ephemeral_key_is_given_once() {
        let mut random = Ephemeral(Some([7; 32]));
        let mut key = [0; 32];
        assert!(random.try_fill_bytes(&mut key).is_ok() && key == [7; 32]);
        assert!(random.try_fill_bytes(&mut key).is_err());
    }

    #[test]
    fn both_ends_change_their_keys_at_the_same_record() {
        let [mut dialer, mut acceptor] = sessions();
        let (mut plain, mut record) = (Vec::new(), [0; 1 + TAG_BYTES]);
        for number in 0..=RECORDS_PER_KEY {
            dialer.seal(b"x", &mut record);
            assert_eq!(acceptor.open(&record, &mut plain), Ok(1), "record {number}");
        }
        // The same session, but with its first key: it does not open the last record.
        let [_, mut stubborn] = sessions();
        stubborn.0.set_receiving_nonce(RECORDS_PER_KEY);
        assert_eq!(stubborn.open(&record, &mut plain), Err(Forged));
    }
}
