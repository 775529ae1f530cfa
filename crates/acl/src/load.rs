//! The guard of KV.LOADUSERS: without FORCE, a file may neither delete a user nor remove a password.
//!
//! The leader checks that, since only it knows the users of the moment. The gateway asks for the check in a comment at the end of the
//! file's text. A leader of an older release ignores the comment, whereas it would refuse another argument.

use bytes::Bytes;

use crate::user::User;
use crate::users::Users;

/// The comments. They tell whether the gateway's node has a password, which counts until the cluster stores `default`.
const WITH_PASSWORD: &[u8] = b"\n# KV.LOADUSERS without FORCE, at a node with a password";
const WITHOUT_PASSWORD: &[u8] = b"\n# KV.LOADUSERS without FORCE, at a node without a password";

/// An error names at most so many users.
const NAMED_MAX: usize = 10;

/// The text of an ACL file with the request to check it.
pub fn guarded(text: &[u8], node_has_password: bool) -> Bytes {
    [text, if node_has_password { WITH_PASSWORD } else { WITHOUT_PASSWORD }].concat().into()
}

/// Why the users `new` of this text must not replace the stored ones. None if they may, or if the text is not [`guarded`].
pub fn objection_to_loading(text: &[u8], stored: &Users, new: &Users) -> Option<String> {
    if !text.ends_with(WITH_PASSWORD) && !text.ends_with(WITHOUT_PASSWORD) {
        return None;
    }
    let was_closed = |user: &User| match stored.get(user.name()) {
        Some(old) => !old.is_open(),
        None => user.name() == "default" && text.ends_with(WITH_PASSWORD),
    };
    let deleted = stored.iter().filter(|old| old.name() != "default" && new.get(old.name()).is_none());
    let opened = new.iter().filter(|user| user.is_open() && was_closed(user));
    let harms = [
        new.iter().next().is_none().then(|| "has no users".to_owned()),
        names(deleted.map(|user| user.name())).map(|names| format!("would delete {names}")),
        names(opened.map(|user| user.name()))
            .map(|names| format!("would let everybody in as {names}, without a password")),
    ];
    let harms = Vec::from_iter(harms.into_iter().flatten());
    (!harms.is_empty()).then(|| {
        format!("nothing was loaded: the file {}. If you mean that, send KV.LOADUSERS FORCE text", harms.join(", and "))
    })
}

fn names<'a>(mut all: impl Iterator<Item = &'a Bytes>) -> Option<String> {
    let quoted = |name: &Bytes| format!("'{}'", name.escape_ascii());
    let named = Vec::from_iter(all.by_ref().take(NAMED_MAX).map(quoted));
    match (named.len(), all.count()) {
        (0, _) => None,
        (_, 0) => Some(named.join(", ")),
        (_, more) => Some(format!("{} and {more} more", named.join(", "))),
    }
}
