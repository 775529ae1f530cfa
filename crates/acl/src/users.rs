//! [`Users`]: all users of a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dstore_resp::Reply;

use crate::line::words;
use crate::modifiers::{RuleError, has_space, merge_selectors};
use crate::user::User;

/// Maximum number of users. Every node keeps all of them in memory and reads them again after a change.
pub const USERS_MAX: usize = 10_000;

/// The name that errors give to an imported ACL file.
const FILE: &str = "users.acl";

/// All users, by name. [`Arc`]s of users that a change does not concern stay the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    by_name: BTreeMap<Bytes, Arc<User>>,
}

impl Users {
    /// The user of this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// Adds a user, or replaces that of the same name.
    pub fn insert(&mut self, user: Arc<User>) {
        self.by_name.insert(user.name().clone(), user);
    }

    /// All users, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// The reply of ACL LIST.
    pub fn list(&self) -> Reply {
        Reply::Array(self.iter().map(|user| Reply::Bulk(user.line())).collect())
    }

    /// The reply of ACL USERS.
    pub fn names(&self) -> Reply {
        Reply::Array(self.by_name.keys().map(|name| Reply::Bulk(name.clone())).collect())
    }

    /// Reads a Redis ACL file: lines `user NAME modifier ...`, comments, and empty lines.
    ///
    /// # Errors
    /// Redis's description of everything that is wrong, without `ERR`.
    pub fn parse(text: &[u8]) -> Result<Users, String> {
        if text.starts_with(b"\xFF\xFE") || text.starts_with(b"\xFE\xFF") {
            return Err(format!("{FILE} is in UTF-16. Save it as UTF-8"));
        }
        let (mut users, mut errors) = (Users::default(), String::new());
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        for (line, number) in text.split(|byte| *byte == b'\n').zip(1..) {
            let words = words(line);
            let (name, modifiers) = match &words[..] {
                [] => continue,
                [first, ..] if first.starts_with(b"#") => continue,
                [keyword, name, modifiers @ ..] if keyword == "user" => (name, modifiers),
                _ => {
                    errors += &format!("{FILE}:{number} should start with user keyword followed by the username. ");
                    continue;
                }
            };
            let shown = String::from_utf8_lossy(name);
            if has_space(name) {
                errors += &format!("'{FILE}:{number}: username '{shown}' contains invalid characters. ");
            } else if users.get(name).is_some() {
                errors += &format!("WARNING: Duplicate user '{shown}' found on line {number}. ");
            } else {
                users.insert(Arc::new(parse_user(name, modifiers, number, &mut errors)));
            }
        }
        if users.by_name.len() > USERS_MAX {
            errors += &format!("There may be {USERS_MAX} users. ");
        }
        if errors.is_empty() {
            return Ok(users);
        }
        Err(errors + "WARNING: ACL errors detected, no change to the previously active ACL rules was performed")
    }
}

/// Makes a user of a line. Adds what is wrong to `errors`: every unknown command, and the first other mistake.
fn parse_user(name: &Bytes, modifiers: &[Bytes], number: usize, errors: &mut String) -> User {
    let mut user = User::new(name.clone());
    let Ok(merged) = merge_selectors(modifiers) else {
        *errors += &format!("{FILE}:{number}: Unmatched parenthesis in selector definition.");
        return user;
    };
    let mut is_told = false;
    for modifier in merged {
        match user.apply(&modifier) {
            Ok(()) => {}
            Err(error @ RuleError::Unknown) => {
                let modifier = String::from_utf8_lossy(&modifier);
                *errors += &format!("{FILE}:{number}: Error in applying operation '{modifier}': {error}. ");
            }
            // The modifier may be a password, so it is not shown.
            Err(error) if !std::mem::replace(&mut is_told, true) => *errors += &format!("{FILE}:{number}: {error}. "),
            Err(_) => {}
        }
    }
    user
}
