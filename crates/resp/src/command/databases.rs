//! The databases that a request uses.

use bytes::Bytes;
use dstore_rdb::parse_i64;

use super::flags::Categories;
use super::table::{CommandId, CommandSpec};

/// The number of databases that SELECT offers.
pub const DATABASES: u8 = 16;

fn database(text: &[u8]) -> Option<u8> {
    u8::try_from(parse_i64(text)?).ok().filter(|db| *db < DATABASES)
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
