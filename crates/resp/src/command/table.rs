//! [`CommandSpec`]: one row of the command table. The rows themselves are in the module `rows`.

use super::flags::{Categories, CommandFlags, Traits};
use super::group::{Answerer, Group};
use super::key_positions::KeyPositions;
use super::rows::NEEDED_RIGHTS;
pub use super::rows::{COMMAND_COUNT, CommandId};
pub(super) use super::rows::{COMMANDS, NAMES};

/// The version of Redis whose core commands the table has. Nodes report it, and clients choose their commands by it.
pub const REDIS_VERSION: &str = "8.8.0";

/// One row of the command table.
#[derive(Clone, Debug)]
pub struct CommandSpec {
    /// The id that dispatch matches on.
    pub id: CommandId,
    /// The name in lower case; `client|setname` for a subcommand.
    pub full_name: &'static str,
    /// Number of arguments, including the name (and the subcommand's name). Negative: at least that many.
    pub arity: i8,
    /// What the command does and where it may run.
    pub flags: CommandFlags,
    /// Access categories that do not follow from the flags.
    pub own_categories: Categories,
    /// Positions of the keys: first the main group; then keys that are used differently, such as the new name in RENAME
    /// and the sources in BITOP; then keys that follow their number.
    pub keys: [KeyPositions; 3],
    /// Traits that Redis has no flag for.
    pub traits: Traits,
    /// The component that answers the command.
    pub answerer: Answerer,
    /// Documentation group.
    pub group: Group,
    /// The Redis version that introduced the command; for DSTORE's own commands, the DSTORE version.
    pub since: &'static str,
    /// Time complexity.
    pub complexity: &'static str,
    /// One sentence about what the command does.
    pub summary: &'static str,
    /// The Redis version that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Its arguments, in the notation of the module `arguments`, for `COMMAND DOCS`.
    pub arguments: &'static str,
    /// Hints for clients and proxies.
    pub tips: &'static [&'static str],
    /// The id of the container, for a subcommand.
    pub parent: Option<CommandId>,
}

impl CommandSpec {
    /// The last word of the name: `setname` for `client|setname`.
    pub fn name(&self) -> &'static str {
        self.full_name.rsplit('|').next().unwrap_or(self.full_name)
    }

    /// Whether `arg_count` arguments, including the name, are allowed.
    pub fn arity_allows(&self, arg_count: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { arg_count >= wanted } else { arg_count == wanted }
    }

    /// Whether it may change data.
    pub fn writes(&self) -> bool {
        self.flags.has(CommandFlags::WRITE) || self.traits.has(Traits::MAY_WRITE)
    }

    /// Whether it only removes data.
    pub fn only_removes(&self) -> bool {
        self.traits.has(Traits::REMOVES)
    }

    /// The module that has this command in Redis 8, if the server itself does not.
    pub fn module(&self) -> Option<&'static str> {
        if self.is_of_vector_sets() {
            return Some("vectorset");
        }
        if self.is_of_sketches() {
            return Some("bf");
        }
        let modules =
            [(Categories::JSON, "ReJSON"), (Categories::SEARCH, "search"), (Categories::TIMESERIES, "timeseries")];
        modules.into_iter().find(|(category, _)| self.own_categories.has(*category)).map(|(_, name)| name)
    }

    /// The name of its group in `COMMAND DOCS`.
    pub(super) fn group_name(&self) -> &'static str {
        match self.module() {
            Some(_) => "module",
            None if self.own_categories.has(Categories::ARRAY) => "array",
            None => self.group.name(),
        }
    }

    /// Whether it works on one of the probabilistic types, such as Bloom filters.
    pub fn is_of_sketches(&self) -> bool {
        (CommandId::BfAdd..=CommandId::TDigestTrimmedMean).contains(&self.id)
    }

    /// Whether it finds keys that it does not name: by a search, by the labels of time series, or by listing them. Only its evaluation can
    /// check a user's rights to them.
    #[inline]
    pub fn finds_keys(&self) -> bool {
        use CommandId::{Keys, Scan, TsMGet, TsMRange, TsMRevRange, TsQueryIndex};
        self.own_categories.has(Categories::SEARCH)
            || matches!(self.id, Keys | Scan | TsMGet | TsMRange | TsMRevRange | TsQueryIndex)
    }

    /// The names of the Redis commands whose job this command does; none if Redis has the command itself. A user needs the rights to all
    /// of them. Some may be [absent](crate::instead) here.
    #[inline]
    pub fn needed_rights(&self) -> &'static [&'static str] {
        NEEDED_RIGHTS[self.id as usize]
    }

    /// Redis has no category for these commands.
    pub(super) fn is_of_vector_sets(&self) -> bool {
        (CommandId::VAdd..=CommandId::VSim).contains(&self.id)
    }

    /// Whether it iterates over many keys.
    pub fn walks(&self) -> bool {
        self.traits.has(Traits::WALKS)
    }

    /// Whether it is executed on the data of a range.
    pub fn is_evaluated(&self) -> bool {
        self.answerer == Answerer::Range
    }

    /// All access categories: those in the table and those that follow from the flags.
    pub fn categories(&self) -> Categories {
        let mut all = self.own_categories;
        if self.flags.has(CommandFlags::WRITE) {
            all = all.with(Categories::WRITE);
        }
        // A read-only script may read any key; Redis does not put it into the category `read`.
        if self.flags.has(CommandFlags::READONLY) && !self.own_categories.has(Categories::SCRIPTING) {
            all = all.with(Categories::READ);
        }
        if self.flags.has(CommandFlags::ADMIN) {
            all = all.with(Categories::ADMIN).with(Categories::DANGEROUS);
        }
        if self.flags.has(CommandFlags::PUBSUB) {
            all = all.with(Categories::PUBSUB);
        }
        if self.flags.has(CommandFlags::BLOCKING) {
            all = all.with(Categories::BLOCKING);
        }
        let speed = if self.flags.has(CommandFlags::FAST) { Categories::FAST } else { Categories::SLOW };
        all.with(speed)
    }
}

/// The container of each row: the row above it whose name stands before its `|`.
pub(super) const PARENTS: [Option<CommandId>; COMMAND_COUNT] = {
    let mut parents = [None; COMMAND_COUNT];
    let mut row = 0;
    while row < COMMAND_COUNT {
        let name = NAMES[row].as_bytes();
        let (container, subcommand) = name.split_at(bar_position(name));
        if !subcommand.is_empty() {
            let mut above = row;
            while !NAMES[above].as_bytes().eq_ignore_ascii_case(container) {
                above -= 1;
            }
            parents[row] = Some(CommandId::ALL[above]);
        }
        row += 1;
    }
    parents
};

/// Position of the `|` in a name, or the length of the name if it has none.
pub(super) const fn bar_position(name: &[u8]) -> usize {
    let mut at = 0;
    while at < name.len() && name[at] != b'|' {
        at += 1;
    }
    at
}
