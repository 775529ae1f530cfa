//! Converts the users of Redis 8, so that none gains a command of Redis here.
//!
//! DSTORE derives categories such as `@write` from a command's flags. The modules of Redis 8 choose theirs, so the same rules can allow more
//! here. The conversion evaluates each selector under both sets of categories, and appends `-command` for each gain.
//!
//! The conversion needs the rules as they were written. A [`Selector`](crate::Selector) drops rules that have no effect here, such as the
//! second of `+@write +ft.create`.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_resp::{Categories, CommandId, CommandSpec};

use crate::line::words;
use crate::modifiers::merge_selectors;
use crate::user::User;
use crate::users::Users;

/// A user of Redis 8, with its rules narrowed for DSTORE.
#[derive(Debug)]
pub struct ConvertedUser {
    /// The user with the narrowed rules.
    pub user: User,
    /// The commands that the conversion has forbidden in at least one selector.
    pub forbidden: BTreeSet<&'static str>,
    /// The commands that a selector allows in Redis 8, but not here. The conversion does not grant them.
    pub lost: BTreeSet<&'static str>,
}

/// Converts an ACL file of Redis 8.
///
/// # Errors
/// As [`Users::parse`].
pub fn convert_redis_users(text: &[u8]) -> Result<Vec<ConvertedUser>, String> {
    Users::parse(text)?;
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let mut users = Vec::new();
    for line in text.split(|byte| *byte == b'\n') {
        if let [keyword, name, modifiers @ ..] = &words(line, &|_| true)[..]
            && keyword == "user"
        {
            users.push(convert_user(name, modifiers)?);
        }
    }
    Ok(users)
}

fn convert_user(name: &Bytes, modifiers: &[Bytes]) -> Result<ConvertedUser, String> {
    let mut modifiers = merge_selectors(modifiers).expect("the file was parsed before");
    let mut converted =
        ConvertedUser { user: User::new(name.clone()), forbidden: BTreeSet::new(), lost: BTreeSet::new() };
    for modifier in &mut modifiers {
        if let [b'(', inner @ .., b')'] = &modifier[..] {
            let mut rules = Vec::from_iter(inner.split(u8::is_ascii_whitespace).map(Bytes::copy_from_slice));
            converted.narrow(&mut rules);
            *modifier = [b"(", &rules.join(&b' ')[..], b")"].concat().into();
        }
    }
    converted.narrow(&mut modifiers);
    converted.user.apply_all(&modifiers, false)?;
    Ok(converted)
}

impl ConvertedUser {
    /// Appends to one selector's rules until they allow no more than in Redis 8, and records the commands that differ.
    fn narrow(&mut self, rules: &mut Vec<Bytes>) {
        for spec in CommandSpec::all().iter().filter(|spec| spec.module().is_some() && !spec.is_container()) {
            let readings = [Some(listed_categories(spec)), documented_categories(spec)].into_iter().flatten();
            let in_redis = readings.map(|categories| evaluate(rules, spec, categories)).fold(Grant::Whole, Grant::min);
            match (evaluate(rules, spec, spec.categories()).cmp(&in_redis), in_redis) {
                (Ordering::Greater, Grant::FirstArguments(kept)) => {
                    rules.push(format!("-{}", spec.full_name).into());
                    rules.extend(kept);
                    self.forbidden.insert(spec.full_name);
                }
                (Ordering::Less, _) => _ = self.lost.insert(spec.full_name),
                _ => {}
            }
        }
    }
}

/// How much of one command a selector allows. Among grants from the same rules, a greater one allows more, because one list of first
/// arguments is always a prefix of the other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Grant {
    /// The rules `+command|argument` that are in effect. Without any, the command is forbidden.
    FirstArguments(Vec<Bytes>),
    Whole,
}

/// Evaluates a selector's rules for a command, as if the command had these categories.
fn evaluate(rules: &[Bytes], spec: &CommandSpec, categories: Categories) -> Grant {
    let full_name = spec.full_name.as_bytes();
    let is_below = |name: &[u8], parent: &[u8]| name.strip_prefix(parent).is_some_and(|rest| rest.starts_with(b"|"));
    let covers = |name: &[u8]| match name {
        b"@all" => true,
        [b'@', category @ ..] => Categories::named(category).is_some_and(|category| categories.has(category)),
        _ => name == full_name || is_below(full_name, name),
    };
    let mut first_arguments = Vec::new();
    // The last rule that covers the command decides.
    for rule in rules.iter().rev() {
        match rule.to_ascii_lowercase().as_slice() {
            b"allcommands" => return Grant::Whole,
            b"nocommands" | b"reset" => break,
            [b'+', name @ ..] if covers(name) => return Grant::Whole,
            [b'-', name @ ..] if covers(name) => break,
            [b'+', name @ ..] if is_below(name, full_name) => first_arguments.push(rule.clone()),
            _ => {}
        }
    }
    Grant::FirstArguments(first_arguments)
}

/// The categories of a module's command, as the project redis-acl-builder lists them for Redis 8. FT.HYBRID is newer than that list, and
/// follows Redis's command reference.
fn listed_categories(spec: &CommandSpec) -> Categories {
    use CommandId::{
        FtAdd, FtAggregate, FtConfig, FtCursor, FtDel, FtDrop, FtDropIndex, FtGet, FtHybrid, FtList, FtMGet, FtProfile,
        FtSearch, FtSugAdd, FtSugDel, FtSugGet, FtSugLen, FtTagVals,
    };
    let ours = spec.categories();
    let access = if ours.has(Categories::WRITE) { Categories::WRITE } else { Categories::READ };
    match spec.id {
        FtDrop | FtDropIndex | FtTagVals => ours,
        FtAggregate | FtCursor | FtGet | FtHybrid | FtMGet | FtProfile | FtSearch | FtSugGet | FtSugLen => {
            Categories::SEARCH.with(Categories::READ)
        }
        FtAdd | FtDel | FtSugAdd | FtSugDel => Categories::SEARCH.with(Categories::WRITE),
        FtConfig => Categories::SEARCH.with(Categories::ADMIN),
        FtList => Categories::SEARCH.with(Categories::ADMIN).with(Categories::SLOW),
        _ if ours.has(Categories::SEARCH) => Categories::SEARCH,
        _ if ours.has(Categories::JSON) => Categories::JSON.with(access),
        _ if spec.is_of_sketches() || ours.has(Categories::TIMESERIES) => spec.own_categories.with(access),
        // The commands of vector sets have no category.
        _ => Categories::NONE,
    }
}

/// The categories in Redis's command reference, where they can forbid more than [`listed_categories`]. A converted user keeps a command
/// only if both allow it.
fn documented_categories(spec: &CommandSpec) -> Option<Categories> {
    match spec.id {
        CommandId::FtSugGet | CommandId::FtSugLen => Some(Categories::SEARCH),
        CommandId::FtAggregate => Some(listed_categories(spec).with(Categories::FAST)),
        _ => None,
    }
}
