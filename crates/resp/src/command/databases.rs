//! The databases that a request uses.

use std::ops::RangeInclusive;

use bytes::Bytes;
use dstore_rdb::parse_i64;

use super::flags::Categories;
use super::table::{CommandId, CommandSpec};

/// The number of databases that every cluster has. [`DatabaseCount`] may add more.
pub const DATABASES: u8 = 16;

/// How many databases a cluster has: from [`DATABASES`], the default, to 256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DatabaseCount {
    last: u8,
}

impl DatabaseCount {
    /// The most databases. A key has one byte for its database.
    pub const MAX: DatabaseCount = DatabaseCount::up_to(u8::MAX);

    /// The databases from 0 to `last`.
    pub const fn up_to(last: u8) -> DatabaseCount {
        DatabaseCount { last }
    }

    /// The number of databases.
    pub fn get(self) -> usize {
        usize::from(self.last) + 1
    }

    /// The number of the last database.
    pub fn last(self) -> u8 {
        self.last
    }

    /// The database with this number, if it exists.
    #[inline]
    pub fn database(self, number: impl TryInto<u8>) -> Option<u8> {
        number.try_into().ok().filter(|db| *db <= self.last)
    }

    /// The numbers of the databases.
    pub fn all(self) -> RangeInclusive<u8> {
        0..=self.last
    }
}

impl Default for DatabaseCount {
    fn default() -> DatabaseCount {
        DatabaseCount::up_to(DATABASES - 1)
    }
}

impl CommandSpec {
    /// Whether the command uses the connection's database. As in Valkey, every command that reads or writes counts, even without keys.
    pub fn uses_selected_database(&self) -> bool {
        let categories = self.categories();
        let is_about_data =
            [Categories::KEYSPACE, Categories::READ, Categories::WRITE].iter().any(|it| categories.has(*it));
        self.id != CommandId::SwapDb && (is_about_data || self.keys.iter().any(|keys| keys.are_any()))
    }

    /// Whether the command uses every database.
    pub fn uses_all_databases(&self) -> bool {
        self.id == CommandId::FlushAll
    }

    /// The databases that a request names, each with its position among the arguments. The list ends before an argument that is no
    /// database, since the command fails then.
    pub fn named_databases<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = (usize, u8)> + use<'a> {
        self.named_databases_of(DatabaseCount::default(), args)
    }

    /// The same as [`CommandSpec::named_databases`], in a cluster with `count` databases.
    pub fn named_databases_of<'a>(
        &self,
        count: DatabaseCount,
        args: &'a [Bytes],
    ) -> impl Iterator<Item = (usize, u8)> + use<'a> {
        let database = move |text: &[u8]| count.database(parse_i64(text)?);
        let is_copy = self.id == CommandId::Copy;
        let positions = match self.id {
            CommandId::Select => 1..2,
            CommandId::Move => 2..3,
            CommandId::SwapDb if args.get(2).is_some_and(|second| database(second).is_some()) => 1..3,
            CommandId::Copy => 4..args.len(),
            _ => 0..0,
        };
        let named = positions.filter(move |at| !is_copy || args[at - 1].eq_ignore_ascii_case(b"DB"));
        named.map_while(move |at| Some((at, database(args.get(at)?)?)))
    }
}
