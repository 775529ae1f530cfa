//! The token of an invitation: with it, a node joins a cluster whose secret it does not know.

use std::fmt;
use std::str::FromStr;

use dstore_node::TOKEN_BYTES;
use dstore_rpc::Secret;
use hex::FromHex;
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
        let token = FromHex::from_hex(text.trim()).ok().map(JoinToken);
        token.ok_or("a token is what `dstore cluster invite` prints: 48 hexadecimal digits")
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
        f.write_str(&hex::encode(self.0))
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
