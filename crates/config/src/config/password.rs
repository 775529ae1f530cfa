//! [`Password`]: the password for clients.

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// The password for clients. Never printed.
#[derive(Clone, Deserialize, PartialEq, Eq)]
#[serde(try_from = "PasswordForm")]
pub struct Password(String);

impl Password {
    /// The plain password, for comparison.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

/// The password in the configuration file. Parsed through this type, since the parser's own errors would quote the text.
#[derive(Deserialize)]
#[serde(untagged)]
enum PasswordForm {
    Text(String),
    Other(IgnoredAny),
}

impl TryFrom<PasswordForm> for Password {
    type Error = &'static str;

    fn try_from(form: PasswordForm) -> Result<Password, &'static str> {
        match form {
            PasswordForm::Text(text) => Ok(Password(text)),
            PasswordForm::Other(IgnoredAny) => Err("a password is a text in quotes"),
        }
    }
}

impl From<String> for Password {
    fn from(text: String) -> Password {
        Password(text)
    }
}

impl FromStr for Password {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Password, Infallible> {
        Ok(Password(text.to_owned()))
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}
