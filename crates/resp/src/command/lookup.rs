//! Finds the row of a command: by its id, or by its name with a hash table built at compile time.

use std::sync::LazyLock;

use bytes::Bytes;

use super::table::{COMMAND_COUNT, COMMANDS, CommandId, CommandSpec, NAMES, PARENTS, bar_position};

/// Number of slots: a power of two, at least twice the number of rows, so that chains stay short.
const SLOT_COUNT: usize = (2 * COMMAND_COUNT).next_power_of_two();

/// An empty slot.
const EMPTY: u16 = u16::MAX;

/// Maps slots to rows: open addressing with linear probing, built at compile time.
static SLOTS: [u16; SLOT_COUNT] = {
    let mut slots = [EMPTY; SLOT_COUNT];
    let mut row = 0;
    while row < COMMAND_COUNT {
        let mut slot = slot_of(PARENTS[row], LAST_WORDS[row]);
        while slots[slot] != EMPTY {
            slot = (slot + 1) % SLOT_COUNT;
        }
        slots[slot] = row as u16;
        row += 1;
    }
    slots
};

/// The last word of each row's name, such as `setname` for `client|setname`.
static LAST_WORDS: [&[u8]; COMMAND_COUNT] = {
    let mut words: [&[u8]; COMMAND_COUNT] = [b""; COMMAND_COUNT];
    let mut row = 0;
    while row < COMMAND_COUNT {
        let full = NAMES[row].as_bytes();
        words[row] = match PARENTS[row] {
            None => full,
            Some(_) => full.split_at(bar_position(full) + 1).1,
        };
        row += 1;
    }
    words
};

/// Whether each row has subcommands.
static IS_CONTAINER: [bool; COMMAND_COUNT] = {
    let mut is_container = [false; COMMAND_COUNT];
    let mut row = 0;
    while row < COMMAND_COUNT {
        if let Some(parent) = PARENTS[row] {
            is_container[parent as usize] = true;
        }
        row += 1;
    }
    is_container
};

/// The subcommands, sorted by container and name. In the table, those that came later stand apart from their containers.
static SUBCOMMANDS: LazyLock<Vec<CommandSpec>> = LazyLock::new(|| {
    let mut rows: Vec<_> = COMMANDS.iter().filter(|spec| spec.parent.is_some()).cloned().collect();
    rows.sort_by_key(|spec| (spec.parent, spec.full_name));
    rows
});

/// The slot of a name: FNV-1a over the container and the name in lower case.
const fn slot_of(parent: Option<CommandId>, name: &[u8]) -> usize {
    let mut hash: u32 = match parent {
        None => 0x811c_9dc5,
        Some(id) => 0x811c_9dc5 ^ (id as u32 + 1),
    };
    let mut at = 0;
    while at < name.len() {
        hash = (hash ^ name[at].to_ascii_lowercase() as u32).wrapping_mul(0x0100_0193);
        at += 1;
    }
    ((hash ^ (hash >> 15)) as usize) % SLOT_COUNT
}

/// Length of the longest name. Longer names are rejected without hashing.
const NAME_BYTES_MAX: usize = {
    let mut longest = 0;
    let mut row = 0;
    while row < COMMAND_COUNT {
        if NAMES[row].len() > longest {
            longest = NAMES[row].len();
        }
        row += 1;
    }
    longest
};

/// Finds the row with this name, ignoring case, in this container (or outside any).
fn find(parent: Option<CommandId>, name: &[u8]) -> Option<&'static CommandSpec> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let mut slot = slot_of(parent, name);
    while SLOTS[slot] != EMPTY {
        let row = usize::from(SLOTS[slot]);
        if COMMANDS[row].parent == parent && LAST_WORDS[row].eq_ignore_ascii_case(name) {
            return Some(&COMMANDS[row]);
        }
        slot = (slot + 1) % SLOT_COUNT;
    }
    None
}

impl CommandSpec {
    /// The row of a command.
    pub fn of(id: CommandId) -> &'static CommandSpec {
        &COMMANDS[id as usize]
    }

    /// Every row, including containers and subcommands, in the order of the table.
    pub fn all() -> &'static [CommandSpec] {
        &COMMANDS
    }

    /// Finds a command by its name, ignoring case. Never finds a subcommand.
    pub fn lookup(name: &[u8]) -> Option<&'static CommandSpec> {
        match name {
            // The two most frequent need no hash.
            b"GET" | b"get" => Some(CommandSpec::of(CommandId::Get)),
            b"SET" | b"set" => Some(CommandSpec::of(CommandId::Set)),
            _ => find(None, name),
        }
    }

    /// Finds a command or subcommand by its full name, such as `client|setname`, ignoring case.
    pub fn lookup_full(name: &[u8]) -> Option<&'static CommandSpec> {
        let mut words = name.splitn(2, |byte| *byte == b'|');
        let spec = CommandSpec::lookup(words.next()?)?;
        match words.next() {
            None => Some(spec),
            Some(subcommand) => spec.subcommand(subcommand),
        }
    }

    /// Finds a subcommand of this container by its name, ignoring case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static CommandSpec> {
        find(Some(self.id), name)
    }

    /// The subcommands of a container; empty for any other command.
    pub fn subcommands(&'static self) -> &'static [CommandSpec] {
        let first = SUBCOMMANDS.partition_point(|spec| spec.parent < Some(self.id));
        let rest = &SUBCOMMANDS[first..];
        let count = rest.iter().take_while(|spec| spec.parent == Some(self.id)).count();
        &rest[..count]
    }

    /// Whether this is a container such as CLIENT, which does nothing without a subcommand.
    pub fn is_container(&self) -> bool {
        IS_CONTAINER[self.id as usize]
    }

    /// The command or subcommand that a request names, if it exists.
    pub fn find(args: &[Bytes]) -> Option<&'static CommandSpec> {
        let spec = CommandSpec::lookup(args.first()?)?;
        args.get(1).filter(|_| spec.is_container()).map_or(Some(spec), |name| spec.subcommand(name))
    }
}
