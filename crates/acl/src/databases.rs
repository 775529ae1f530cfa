//! [`Databases`]: the databases that a selector allows, by Valkey's rules `db=0,1`, `alldbs` and `resetdbs`.

use std::collections::BTreeSet;
use std::num::IntErrorKind;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, DatabaseCount};

use crate::denied::Denied;
use crate::modifiers::RuleError;

/// The databases of a selector. A new selector allows all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Databases {
    #[default]
    All,
    /// Valkey accepts numbers of databases that do not exist, so its files may have them.
    Only(BTreeSet<u32>),
}

impl Databases {
    /// Reads the list behind `db=`.
    pub(crate) fn parse(list: &[u8]) -> Result<Databases, RuleError> {
        let list = str::from_utf8(list).map_err(|_| RuleError::Syntax)?;
        let number = |text: &str| match text.parse::<i32>().map_err(|error| *error.kind()) {
            Ok(number) => u32::try_from(number).map_err(|_| RuleError::Database),
            Err(IntErrorKind::PosOverflow | IntErrorKind::NegOverflow) => Err(RuleError::Database),
            Err(_) => Err(RuleError::Syntax),
        };
        list.split(',').map(number).collect::<Result<_, _>>().map(Databases::Only)
    }

    pub(crate) fn has(&self, db: u8) -> bool {
        match self {
            Databases::All => true,
            Databases::Only(numbers) => numbers.contains(&db.into()),
        }
    }

    /// Whether every database that exists is among them.
    pub(crate) fn has_all(&self, count: DatabaseCount) -> bool {
        *self == Databases::All || count.all().all(|db| self.has(db))
    }

    /// Checks a request of a client that has selected `db`, in a cluster with `count` databases.
    ///
    /// Valkey 9.1.0 checks only the target of MOVE and COPY, and only if COPY's first option names it. That would let a user take
    /// keys out of other databases and put keys into them, so here the source and every target count.
    pub(crate) fn check(&self, spec: &CommandSpec, args: &[Bytes], db: u8, count: DatabaseCount) -> Result<(), Denied> {
        if *self == Databases::All {
            return Ok(());
        }
        if let Some((at, _)) = spec.named_databases_of(count, args).find(|(_, named)| !self.has(*named)) {
            // For COPY, Valkey reports the command in place of the number.
            return Err(Denied::Database(if spec.id == CommandId::Copy { 0 } else { at }));
        }
        let is_allowed = if spec.uses_all_databases() {
            self.has_all(count)
        } else {
            self.has(db) || !spec.uses_selected_database()
        };
        if is_allowed { Ok(()) } else { Err(Denied::Database(0)) }
    }

    /// The field `databases` of ACL GETUSER.
    pub(crate) fn text(&self) -> String {
        match self {
            Databases::All => "alldbs".to_owned(),
            Databases::Only(numbers) if numbers.is_empty() => String::new(),
            Databases::Only(numbers) => format!("db={}", Vec::from_iter(numbers.iter().map(u32::to_string)).join(",")),
        }
    }

    /// The modifier that allows exactly these.
    pub(crate) fn modifier(&self) -> String {
        Some(self.text()).filter(|text| !text.is_empty()).unwrap_or_else(|| "resetdbs".to_owned())
    }
}
