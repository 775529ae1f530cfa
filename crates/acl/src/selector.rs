//! [`Selector`]: a set of commands, and the databases, keys and channels that they may use.

use bytes::Bytes;
use dstore_resp::{Categories, CommandFlags, CommandId, CommandSpec, DatabaseCount, KeyFlags, glob_matches, instead};

use crate::databases::Databases;
use crate::denied::Denied;
use crate::grants::Grants;
use crate::modifiers::{RuleError, has_space};

const READ: u8 = 1;
const WRITE: u8 = 2;

/// The rights that a command needs for a key. They may be none: STRLEN tells nothing of the value, and any pattern allows it.
fn rights_for(flags: KeyFlags) -> u8 {
    let reads = if flags.has(KeyFlags::ACCESS) { READ } else { 0 };
    let writes = [KeyFlags::INSERT, KeyFlags::DELETE, KeyFlags::UPDATE].iter().any(|flag| flags.has(*flag));
    reads | if writes { WRITE } else { 0 }
}

/// Whether a rule names a Redis command that does not exist here, perhaps with a first argument.
fn is_absent(name: &[u8]) -> bool {
    instead(name).or_else(|| instead(name.split(|byte| *byte == b'|').next()?)).is_some()
}

/// Keys, and what may be done to them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: Bytes,
    rights: u8,
}

impl KeyPattern {
    /// The text that all its keys begin with, and the rest of the pattern.
    fn split_prefix(&self) -> (&[u8], &[u8]) {
        let special = self.pattern.iter().position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'));
        self.pattern.split_at(special.unwrap_or(self.pattern.len()))
    }
}

/// A set of commands, and the databases, keys and channels that they may use. A new one allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    grants: Grants,
    /// Whether its rules begin with `+@all`, so that commands of later versions are allowed too.
    from_all: bool,
    /// The rules behind `+@all` or `-@all`, in order. Replaying them gives `grants`.
    rules: Vec<Bytes>,
    all_keys: bool,
    /// Empty if `all_keys`.
    keys: Vec<KeyPattern>,
    all_channels: bool,
    /// Empty if `all_channels`.
    channels: Vec<Bytes>,
    databases: Databases,
    /// How many databases the cluster has. That is no rule, but decides whether `databases` has them all.
    database_count: DatabaseCount,
}

impl Selector {
    /// One that allows nothing, or all channels; without commands that makes no difference.
    pub(crate) fn new(all_channels: bool) -> Selector {
        Selector { all_channels, ..Selector::default() }
    }

    /// Applies a modifier, such as `+get`, `~app:*` or `allchannels`.
    ///
    /// # Errors
    /// If it makes no sense. Then nothing changes.
    pub fn apply(&mut self, modifier: &[u8]) -> Result<(), RuleError> {
        match modifier.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => (self.all_keys, self.keys) = (true, Vec::new()),
            b"resetkeys" => (self.all_keys, self.keys) = (false, Vec::new()),
            b"allchannels" | b"&*" => (self.all_channels, self.channels) = (true, Vec::new()),
            b"resetchannels" => (self.all_channels, self.channels) = (false, Vec::new()),
            b"allcommands" | b"+@all" => self.reset_commands(true),
            b"nocommands" | b"-@all" => self.reset_commands(false),
            b"alldbs" => self.databases = Databases::All,
            b"resetdbs" => self.databases = Databases::Only(Default::default()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Databases::parse(list)?,
            _ => match modifier {
                [b'~' | b'%', ..] => self.add_keys(modifier)?,
                [b'&', pattern @ ..] => self.add_channels(pattern)?,
                [sign @ (b'+' | b'-'), b'@', name @ ..] => self.change_category(*sign == b'+', name)?,
                // ACL files of Redis name commands that do not exist here.
                [b'+', name @ ..] if is_absent(name) => {}
                [b'-', name @ ..] if is_absent(name) => self.forbid_job(name),
                [b'+', name @ ..] => self.allow(name)?,
                [b'-', name @ ..] => {
                    let spec = CommandSpec::lookup_full(name).ok_or(RuleError::Unknown)?;
                    self.change_command(spec, false);
                }
                _ => return Err(RuleError::Syntax),
            },
        }
        Ok(())
    }

    fn reset_commands(&mut self, allowed: bool) {
        self.grants = if allowed { Grants::all() } else { Grants::default() };
        self.from_all = allowed;
        self.rules.clear();
    }

    /// `~pattern`, `%R~pattern`, `%W~pattern`, `%RW~pattern`
    fn add_keys(&mut self, modifier: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AllKeys);
        }
        let (mut rights, mut pattern) = (0, &modifier[1..]);
        if modifier[0] == b'~' {
            rights = READ | WRITE;
        } else {
            while let [letter, rest @ ..] = pattern {
                pattern = rest;
                match letter.to_ascii_uppercase() {
                    b'R' if rights & READ == 0 => rights |= READ,
                    b'W' if rights & WRITE == 0 => rights |= WRITE,
                    b'~' => break,
                    _ => return Err(RuleError::Syntax),
                }
            }
        }
        if rights == 0 || has_space(pattern) {
            return Err(RuleError::Syntax);
        }
        match self.keys.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => known.rights |= rights,
            None => self.keys.push(KeyPattern { pattern: Bytes::copy_from_slice(pattern), rights }),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::AllChannels);
        }
        if has_space(pattern) {
            return Err(RuleError::Syntax);
        }
        if !self.channels.iter().any(|known| known == pattern) {
            self.channels.push(Bytes::copy_from_slice(pattern));
        }
        Ok(())
    }

    fn change_category(&mut self, allowed: bool, name: &[u8]) -> Result<(), RuleError> {
        let category = Categories::named(name).ok_or(RuleError::Unknown)?;
        let (before, name) = (self.grants.clone(), [b"@", &name.to_ascii_lowercase()[..]].concat());
        self.grants.set_category(category, allowed);
        self.note_rule(&before, allowed, &name);
        // A later version may have commands in this category, and must find the rule.
        if !CommandSpec::all().iter().any(|spec| spec.categories().has(category)) {
            self.rules.push([if allowed { b"+" } else { b"-" }, &name[..]].concat().into());
        }
        Ok(())
    }

    /// `+command`, `+container|subcommand` or `+command|first-argument`
    fn allow(&mut self, name: &[u8]) -> Result<(), RuleError> {
        let Some(bar) = name.iter().rposition(|byte| *byte == b'|') else {
            let spec = CommandSpec::lookup(name).ok_or(RuleError::Unknown)?;
            self.change_command(spec, true);
            return Ok(());
        };
        let (command, argument) = (&name[..bar], &name[bar + 1..]);
        let spec = CommandSpec::lookup_full(command).ok_or(RuleError::Unknown)?;
        if spec.parent.is_some() {
            return Err(RuleError::FirstArgument);
        }
        if argument.is_empty() || has_space(argument) {
            return Err(RuleError::Syntax);
        }
        if spec.is_container() {
            let spec = spec.subcommand(argument).ok_or(RuleError::Unknown)?;
            self.change_command(spec, true);
            return Ok(());
        }
        if self.grants.add_first_arg(spec.id, argument) {
            self.rules.push([b"+", spec.full_name.as_bytes(), b"|", argument].concat().into());
        }
        Ok(())
    }

    fn change_command(&mut self, spec: &'static CommandSpec, allowed: bool) {
        let before = self.grants.clone();
        self.grants.set_command(spec, allowed);
        self.note_rule(&before, allowed, spec.full_name.as_bytes());
    }

    /// Forbids the commands that do the job of an absent Redis command: `-psync` becomes `-kv.backup`.
    fn forbid_job(&mut self, name: &[u8]) {
        for spec in CommandSpec::all() {
            if spec.needed_rights().iter().any(|needed| name.eq_ignore_ascii_case(needed.as_bytes())) {
                self.change_command(spec, false);
            }
        }
    }

    /// Replaces earlier rules about the same command, its subcommands or the same category by this one. A rule that changes nothing is
    /// dropped.
    fn note_rule(&mut self, before: &Grants, allowed: bool, name: &[u8]) {
        let is_replaced =
            |rule: &Bytes| rule[1..].strip_prefix(name).is_some_and(|rest| matches!(rest, [] | [b'|', ..]));
        let count = self.rules.len();
        self.rules.retain(|rule| !is_replaced(rule));
        // It may only undo one of those.
        let is_needed = if count == self.rules.len() { *before != self.grants } else { self.replayed() != self.grants };
        if is_needed {
            self.rules.push([if allowed { b"+" } else { b"-" }, name].concat().into());
        }
    }

    /// What the rules allow so far.
    fn replayed(&self) -> Grants {
        let mut fresh = Selector::default();
        fresh.reset_commands(self.from_all);
        for rule in &self.rules {
            fresh.apply(rule).expect("it was applied before");
        }
        fresh.grants
    }

    /// Whether it allows every request.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.all_keys && self.all_channels && self.grants.has_all() && self.databases == Databases::All
    }

    pub(crate) fn grants(&self) -> &Grants {
        &self.grants
    }

    pub(crate) fn databases(&self) -> &Databases {
        &self.databases
    }

    pub(crate) fn has_all_databases(&self) -> bool {
        self.databases.has_all(self.database_count)
    }

    pub(crate) fn database_count(&self) -> DatabaseCount {
        self.database_count
    }

    pub(crate) fn set_database_count(&mut self, count: DatabaseCount) {
        self.database_count = count;
    }

    /// Whether it allows a request in the database `db`, and if not, what stands in the way.
    pub(crate) fn check(&self, spec: &CommandSpec, args: &[Bytes], db: u8) -> Result<(), Denied> {
        self.databases.check(spec, args, db, self.database_count)?;
        // Commands that need no authentication are always allowed: AUTH must be.
        if !self.grants.allows(spec, args) && !spec.flags.has(CommandFlags::NO_AUTH) {
            return Err(Denied::Command);
        }
        if !self.all_keys {
            if let Some((at, _)) =
                spec.key_uses(args).find(|(at, flags)| !self.allows_key(&args[*at], rights_for(*flags)))
            {
                return Err(Denied::Key(at));
            }
            let ends = spec.span_ends(args);
            if !ends.is_empty() && !self.allows_span(ends, READ) {
                return Err(Denied::Key(1));
            }
        }
        if !self.all_channels
            && let Some(at) = spec.channels(args).find(|at| !self.allows_channel(&args[*at], spec.takes_patterns()))
        {
            return Err(Denied::Channel(at));
        }
        Ok(())
    }

    fn allows_key(&self, key: &[u8], rights: u8) -> bool {
        self.keys.iter().any(|known| known.rights & rights == rights && glob_matches(&known.pattern, key))
    }

    pub(crate) fn reads_key(&self, key: &[u8]) -> bool {
        self.all_keys || self.allows_key(key, READ)
    }

    /// Whether it may read and write a key.
    pub(crate) fn owns_key(&self, key: &[u8]) -> bool {
        self.all_keys || self.allows_key(key, READ | WRITE)
    }

    /// Whether it has any right on a key.
    pub(crate) fn knows_key(&self, key: &[u8]) -> bool {
        self.all_keys || self.allows_key(key, 0)
    }

    /// The patterns of the keys that it may read with a command in `db`; none if that is all keys.
    pub(crate) fn readable_patterns(&self, spec: &CommandSpec, db: u8) -> Option<Vec<Bytes>> {
        if !self.grants.allows(spec, &[]) || self.databases.check(spec, &[], db, self.database_count).is_err() {
            return Some(Vec::new());
        }
        let readable = self.keys.iter().filter(|known| known.rights & READ != 0);
        (!self.all_keys).then(|| readable.map(|known| known.pattern.clone()).collect())
    }

    /// Whether it may read and write every key that begins with a prefix.
    pub(crate) fn owns_prefix(&self, prefix: &Bytes) -> bool {
        self.all_keys || self.allows_span(std::slice::from_ref(prefix), READ | WRITE)
    }

    /// Whether it may read every key that begins with a prefix.
    pub(crate) fn reads_prefix(&self, prefix: &Bytes) -> bool {
        self.all_keys || self.allows_span(std::slice::from_ref(prefix), READ)
    }

    /// Whether it may read some key that begins with a prefix. A wildcard is taken to match the rest of the prefix.
    pub(crate) fn reads_within(&self, prefix: &[u8]) -> bool {
        let overlaps = |known: &KeyPattern| {
            let (fixed, rest) = known.split_prefix();
            fixed.starts_with(prefix) || (!rest.is_empty() && prefix.starts_with(fixed))
        };
        self.all_keys || self.keys.iter().any(|known| known.rights & READ != 0 && overlaps(known))
    }

    /// Whether it has these rights on every key between the ends, because they share a prefix that a pattern `prefix*` allows.
    fn allows_span(&self, ends: &[Bytes], rights: u8) -> bool {
        self.keys.iter().any(|known| {
            let (prefix, rest) = known.split_prefix();
            known.rights & rights == rights && rest == b"*" && ends.iter().all(|end| end.starts_with(prefix))
        })
    }

    /// Whether it may read all keys, whatever their names.
    pub(crate) fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|known| known.rights & READ != 0 && known.pattern == "*")
    }

    /// Whether it may SET all keys. Patterns alone do not tell: `~* +@all -@write` is read-only.
    pub(crate) fn writes_all_keys(&self) -> bool {
        self.grants.has(CommandId::Set)
            && (self.all_keys || self.keys.iter().any(|known| known.rights & WRITE != 0 && known.pattern == "*"))
    }

    /// Whether it allows a channel. A pattern of PSUBSCRIBE must be allowed literally.
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |known: &Bytes| if is_pattern { known == name } else { glob_matches(known, name) };
        self.all_channels || self.channels.iter().any(allows)
    }

    /// The rules about commands, beginning with `+@all` or `-@all`.
    pub(crate) fn commands_text(&self) -> Vec<u8> {
        let first: &[u8] = if self.from_all { b"+@all" } else { b"-@all" };
        let words: Vec<&[u8]> = std::iter::once(first).chain(self.rules.iter().map(|rule| &rule[..])).collect();
        words.join(&b' ')
    }

    /// The key patterns, as modifiers.
    pub(crate) fn keys_text(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        let sign = |known: &KeyPattern| match known.rights {
            READ => &b"%R~"[..],
            WRITE => b"%W~",
            // `~*` would mean `allkeys`, and no other pattern could follow.
            _ if known.pattern == "*" => b"%RW~",
            _ => b"~",
        };
        let words: Vec<Vec<u8>> = self.keys.iter().map(|known| [sign(known), &known.pattern].concat()).collect();
        words.join(&b' ')
    }

    /// The channel patterns, as modifiers.
    pub(crate) fn channels_text(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        let words: Vec<Vec<u8>> = self.channels.iter().map(|known| [b"&", &known[..]].concat()).collect();
        words.join(&b' ')
    }

    /// All modifiers that make it of a new one, separated by spaces. Its databases are left out unless `with_databases`.
    pub(crate) fn text(&self, with_databases: bool) -> Vec<u8> {
        let channels = self.channels_text();
        let channels = if self.all_channels { channels } else { [&b"resetchannels "[..], &channels].concat() };
        let databases = if with_databases { self.databases.modifier().into_bytes() } else { Vec::new() };
        let parts = [self.keys_text(), channels.trim_ascii_end().to_vec(), databases, self.commands_text()];
        let parts: Vec<Vec<u8>> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        parts.join(&b' ')
    }
}
