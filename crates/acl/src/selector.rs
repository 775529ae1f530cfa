//! [`Selector`]: a set of commands, and the databases, keys and channels that they may use.

use bytes::Bytes;
use dstore_resp::{
    COMMAND_COUNT, Categories, CommandFlags, CommandId, CommandSpec, DatabaseCount, KeyFlags, glob_matches, instead,
};

use crate::databases::Databases;
use crate::denied::Denied;
use crate::modifiers::{RuleError, has_space};

const WORDS: usize = COMMAND_COUNT.div_ceil(64);

/// A set of rows of the command table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Commands([u64; WORDS]);

impl Commands {
    fn has(&self, id: CommandId) -> bool {
        self.0[id as usize / 64] & (1 << (id as usize % 64)) != 0
    }

    fn set(&mut self, id: CommandId, allowed: bool) {
        let (word, bit) = (&mut self.0[id as usize / 64], 1 << (id as usize % 64));
        *word = if allowed { *word | bit } else { *word & !bit };
    }
}

const READ: u8 = 1;
const WRITE: u8 = 2;

/// The rights that a command needs for a key. They may be none: STRLEN tells nothing of the value, and any pattern allows it.
fn rights_for(flags: KeyFlags) -> u8 {
    let reads = if flags.has(KeyFlags::ACCESS) { READ } else { 0 };
    let writes = [KeyFlags::INSERT, KeyFlags::DELETE, KeyFlags::UPDATE].iter().any(|flag| flags.has(*flag));
    reads | if writes { WRITE } else { 0 }
}

/// Keys, and what may be done to them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: Bytes,
    rights: u8,
}

/// A set of commands, and the databases, keys and channels that they may use. A new one allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    commands: Commands,
    /// Whether its rules begin with `+@all`, so that commands of later versions are allowed too.
    from_all: bool,
    /// The rules behind `+@all` or `-@all`, in order. Replaying them gives `commands` and `first_args`.
    rules: Vec<Bytes>,
    /// Commands that are allowed only with this first argument: `+select|0`.
    first_args: Vec<(CommandId, Bytes)>,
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
                // ACL files of Redis name commands that do not exist here. Such a rule has no effect.
                [b'+' | b'-', name @ ..]
                    if instead(name).or_else(|| instead(name.split(|byte| *byte == b'|').next()?)).is_some() => {}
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
        self.commands = Commands([if allowed { u64::MAX } else { 0 }; WORDS]);
        self.from_all = allowed;
        self.rules.clear();
        self.first_args.clear();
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
        let (before, name) = (self.allowed(), [b"@", &name.to_ascii_lowercase()[..]].concat());
        let mut members = CommandSpec::all().iter().filter(|spec| spec.categories().has(category));
        members.clone().for_each(|spec| self.set(spec, allowed));
        self.note_rule(before, allowed, &name);
        // A later version may have commands in this category, and must find the rule.
        if members.next().is_none() {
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
        let known = |(id, known): &(CommandId, Bytes)| *id == spec.id && known.eq_ignore_ascii_case(argument);
        if !self.first_args.iter().any(known) {
            self.first_args.push((spec.id, Bytes::copy_from_slice(argument)));
            self.rules.push([b"+", spec.full_name.as_bytes(), b"|", argument].concat().into());
        }
        Ok(())
    }

    fn change_command(&mut self, spec: &'static CommandSpec, allowed: bool) {
        let before = self.allowed();
        self.set(spec, allowed);
        let name = spec.full_name.as_bytes();
        self.note_rule(before, allowed, name);
    }

    fn set(&mut self, spec: &'static CommandSpec, allowed: bool) {
        for spec in std::iter::once(spec).chain(spec.subcommands()) {
            self.commands.set(spec.id, allowed);
            self.first_args.retain(|(id, _)| *id != spec.id);
        }
    }

    /// The commands, and the number of those allowed with a first argument only: taking one away makes it smaller.
    fn allowed(&self) -> (Commands, usize) {
        (self.commands, self.first_args.len())
    }

    /// Replaces earlier rules about the same command, its subcommands or the same category by this one. A rule that changes nothing is
    /// dropped.
    fn note_rule(&mut self, before: (Commands, usize), allowed: bool, name: &[u8]) {
        let is_replaced =
            |rule: &Bytes| rule[1..].strip_prefix(name).is_some_and(|rest| matches!(rest, [] | [b'|', ..]));
        let count = self.rules.len();
        self.rules.retain(|rule| !is_replaced(rule));
        // It may only undo one of those.
        let changes = if count == self.rules.len() { before } else { self.replayed() };
        if changes != self.allowed() {
            self.rules.push([if allowed { b"+" } else { b"-" }, name].concat().into());
        }
    }

    /// What the rules allow so far.
    fn replayed(&self) -> (Commands, usize) {
        let mut fresh = Selector::default();
        fresh.reset_commands(self.from_all);
        for rule in &self.rules {
            fresh.apply(rule).expect("it was applied before");
        }
        fresh.allowed()
    }

    /// Whether it allows every request.
    pub(crate) fn is_unrestricted(&self) -> bool {
        let has_all_commands = self.commands.0.iter().all(|word| *word == u64::MAX);
        self.all_keys && self.all_channels && has_all_commands && self.databases == Databases::All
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
        if !self.commands.has(spec.id) && !spec.flags.has(CommandFlags::NO_AUTH) && !self.allows_first_arg(spec, args) {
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

    fn allows_first_arg(&self, spec: &CommandSpec, args: &[Bytes]) -> bool {
        let Some(first) = args.get(1) else { return false };
        self.first_args.iter().any(|(id, allowed)| *id == spec.id && allowed.eq_ignore_ascii_case(first))
    }

    fn allows_key(&self, key: &[u8], rights: u8) -> bool {
        self.keys.iter().any(|known| known.rights & rights == rights && glob_matches(&known.pattern, key))
    }

    pub(crate) fn reads_key(&self, key: &[u8]) -> bool {
        self.all_keys || self.allows_key(key, READ)
    }

    /// The patterns of the keys that it may read with a command in `db`; none if that is all keys.
    pub(crate) fn readable_patterns(&self, spec: &CommandSpec, db: u8) -> Option<Vec<Bytes>> {
        if !self.commands.has(spec.id) || self.databases.check(spec, &[], db, self.database_count).is_err() {
            return Some(Vec::new());
        }
        let readable = self.keys.iter().filter(|known| known.rights & READ != 0);
        (!self.all_keys).then(|| readable.map(|known| known.pattern.clone()).collect())
    }

    /// Whether it may read and write every key that begins with a prefix.
    pub(crate) fn owns_prefix(&self, prefix: &Bytes) -> bool {
        self.all_keys || self.allows_span(std::slice::from_ref(prefix), READ | WRITE)
    }

    /// Whether it has these rights on every key between the ends, because they share a prefix that a pattern `prefix*` allows.
    fn allows_span(&self, ends: &[Bytes], rights: u8) -> bool {
        let is_special = |byte: &u8| matches!(byte, b'*' | b'?' | b'[' | b'\\');
        self.keys.iter().any(|known| {
            let Some(prefix) = known.pattern.strip_suffix(b"*") else { return false };
            known.rights & rights == rights
                && !prefix.iter().any(is_special)
                && ends.iter().all(|end| end.starts_with(prefix))
        })
    }

    /// Whether it may read all keys, whatever their names.
    pub(crate) fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|known| known.rights & READ != 0 && known.pattern == "*")
    }

    /// Whether it may SET all keys. Patterns alone do not tell: `~* +@all -@write` is read-only.
    pub(crate) fn writes_all_keys(&self) -> bool {
        self.commands.has(CommandId::Set)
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
