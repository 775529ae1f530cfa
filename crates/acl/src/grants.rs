//! [`Grants`]: the commands that the rules of a selector allow.

use bytes::Bytes;
use dstore_resp::{COMMAND_COUNT, Categories, CommandId, CommandSpec, Traits};

use crate::categories::{READINGS, readings};

const WORDS: usize = COMMAND_COUNT.div_ceil(64);

/// A set of rows of the command table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Commands([u64; WORDS]);

impl Commands {
    const ALL: Commands = Commands([u64::MAX; WORDS]);

    fn has(&self, id: CommandId) -> bool {
        self.0[id as usize / 64] & (1 << (id as usize % 64)) != 0
    }

    fn set(&mut self, id: CommandId, allowed: bool) {
        let (word, bit) = (&mut self.0[id as usize / 64], 1 << (id as usize % 64));
        *word = if allowed { *word | bit } else { *word & !bit };
    }
}

/// What the rules allow under one of the [`readings`] of the categories.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Allowed {
    commands: Commands,
    /// Commands that are allowed only with this first argument: `+select|0`. Sorted, and in lower case.
    first_args: Vec<(CommandId, Vec<u8>)>,
}

impl Allowed {
    fn set(&mut self, spec: &'static CommandSpec, allowed: bool) {
        for spec in std::iter::once(spec).chain(spec.subcommands()) {
            self.commands.set(spec.id, allowed);
            self.first_args.retain(|(id, _)| *id != spec.id);
        }
    }

    fn has_first_arg(&self, command: CommandId, args: &[Bytes]) -> bool {
        let Some(first) = args.get(1) else { return false };
        self.first_args.iter().any(|(id, allowed)| *id == command && allowed.eq_ignore_ascii_case(first))
    }
}

/// The commands that the rules of a selector allow. The default allows none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Grants {
    by_reading: [Allowed; READINGS],
    /// The commands with [`Traits::GRANTED_BY_NAME`] that a rule `+command` names.
    named: Commands,
}

impl Grants {
    /// `+@all`
    pub(crate) fn all() -> Grants {
        let all = |_| Allowed { commands: Commands::ALL, first_args: Vec::new() };
        Grants { by_reading: std::array::from_fn(all), named: Commands::default() }
    }

    pub(crate) fn has_all(&self) -> bool {
        self.by_reading.iter().all(|allowed| allowed.commands == Commands::ALL)
    }

    /// `+@category` or `-@category`
    pub(crate) fn set_category(&mut self, category: Categories, allowed: bool) {
        for spec in CommandSpec::all() {
            for (reading, categories) in self.by_reading.iter_mut().zip(readings(spec)) {
                if categories.has(category) {
                    reading.set(spec, allowed);
                }
            }
        }
    }

    /// `+command` or `-command`. The rule covers the subcommands too.
    pub(crate) fn set_command(&mut self, spec: &'static CommandSpec, allowed: bool) {
        for reading in &mut self.by_reading {
            reading.set(spec, allowed);
        }
        for spec in std::iter::once(spec).chain(spec.subcommands()) {
            self.named.set(spec.id, allowed && spec.traits.has(Traits::GRANTED_BY_NAME));
        }
    }

    /// `+command|argument`. False if this rule is in force already.
    pub(crate) fn add_first_arg(&mut self, command: CommandId, argument: &[u8]) -> bool {
        let (first_arg, mut is_new) = ((command, argument.to_ascii_lowercase()), false);
        for reading in &mut self.by_reading {
            if let Err(at) = reading.first_args.binary_search(&first_arg) {
                reading.first_args.insert(at, first_arg.clone());
                is_new = true;
            }
        }
        is_new
    }

    /// Whether a command is allowed with any arguments, not counting the rights that it needs besides its own.
    pub(crate) fn has(&self, command: CommandId) -> bool {
        self.by_reading.iter().all(|allowed| allowed.commands.has(command))
    }

    /// Whether a request is allowed: its command, and the Redis commands whose job that does.
    pub(crate) fn allows(&self, spec: &CommandSpec, args: &[Bytes]) -> bool {
        self.by_reading.iter().all(|allowed| allowed.commands.has(spec.id) || allowed.has_first_arg(spec.id, args))
            && (self.has_needed_rights(spec) || self.is_granted_by_name(spec, args))
    }

    fn has_needed_rights(&self, spec: &CommandSpec) -> bool {
        let names = spec.needed_rights().iter();
        names.filter_map(|name| CommandSpec::lookup_full(name.as_bytes())).all(|needed| self.has(needed.id))
    }

    fn is_granted_by_name(&self, spec: &CommandSpec, args: &[Bytes]) -> bool {
        spec.traits.has(Traits::GRANTED_BY_NAME)
            && (self.named.has(spec.id) || self.by_reading.iter().all(|allowed| allowed.has_first_arg(spec.id, args)))
    }

    /// Whether the same rules allow a command in Redis 8, but not here.
    pub(crate) fn allows_only_in_redis(&self, command: CommandId) -> bool {
        let [by_flags, in_redis @ ..] = &self.by_reading;
        !by_flags.commands.has(command) && in_redis.iter().all(|allowed| allowed.commands.has(command))
    }
}
