//! The token of an invitation: with it, a node joins a cluster whose secret it does not know.

use std::fmt;
use std::str::FromStr;

use dstore_node::TOKEN_BYTES;
use dstore_rpc::Secret;
use serde::Deserialize;

use crate::random;

/// Random bytes, written as hexadecimal digits. Never printed by `Debug`.
#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(try_from = "String")]
pub struct JoinToken([u8; TOKEN_BYTES]);

impl JoinToken {
    /// A new token.
    ///
    /// # Errors
    ///
    /// The system provides no random numbers.
    pub fn draw() -> anyhow::Result<JoinToken> {
        Ok(JoinToken(random::bytes()?))
    }

    /// Its bytes.
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }

    /// The secret with which its holder connects.
    pub fn secret(&self) -> Secret {
        Secret::new(&self.0).expect("a token is longer than the shortest secret")
    }
}

impl FromStr for JoinToken {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<JoinToken, &'static str> {
        let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
        let (pairs, rest) = text.trim().as_bytes().as_chunks::<2>();
        let bytes: Option<Vec<u8>> = pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?)).collect();
        let bytes = bytes.filter(|_| rest.is_empty()).and_then(|bytes| bytes.try_into().ok());
        bytes.map(JoinToken).ok_or("a token is what `dstore cluster invite` prints: 48 hexadecimal digits")
    }
}

impl TryFrom<String> for JoinToken {
    type Error = &'static str;

    fn try_from(text: String) -> Result<JoinToken, &'static str> {
        text.parse()
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_is_printed_and_never_shown_otherwise() {
        let token = JoinToken::draw().unwrap();
        assert_eq!(token.to_string().parse(), Ok(token));
        assert_eq!(format!("{token:?}"), "JoinToken(..)");
        for wrong in ["", "12", &"0".repeat(47), &"g".repeat(48), &"0".repeat(50)] {
            assert!(wrong.parse::<JoinToken>().is_err(), "{wrong}");
        }
    }
}
