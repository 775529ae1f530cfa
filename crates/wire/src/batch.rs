//! [`Batch`]: commands of one connection for the leader of a range; and `Done`, their results.

use std::sync::Arc;

use bytes::Bytes;
use dstore_call::Caller;
use dstore_raft::Time;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Group, ProtocolVersion, Reply};

/// A parsed command with its arguments and database.
#[derive(Clone, Debug)]
pub struct Command {
    /// Its entry in the command table.
    pub spec: &'static CommandSpec,
    /// All arguments, including the name.
    pub args: Vec<Bytes>,
    /// The database that it applies to.
    pub db: u8,
    /// The user whose rights a blocking command or the commands of a script need; none if everything is allowed.
    pub user: Option<Bytes>,
    /// Set for EVAL, FCALL and their variants.
    pub caller: Option<Arc<Caller>>,
}

/// A watched key; EXEC compares its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    /// Its database.
    pub db: u8,
    /// The key's name.
    pub key: Bytes,
    /// Its version at the time of WATCH.
    pub version: u64,
}

/// A piece of work that a range runs atomically.
#[derive(Clone, Debug)]
pub enum Work {
    /// A single command.
    One(Command),
    /// The commands of a MULTI; they run unless a watched key has changed.
    Block {
        /// The watched keys.
        watched: Vec<Watched>,
        /// The commands to run.
        commands: Vec<Command>,
    },
    /// Reads the versions of keys, for WATCH.
    Watch {
        /// Their database.
        db: u8,
        /// The keys.
        keys: Vec<Bytes>,
    },
}

/// A piece of work, and the protocol version to encode its reply in.
#[derive(Clone, Debug)]
pub struct Item {
    /// The work.
    pub work: Work,
    /// The protocol version.
    pub version: ProtocolVersion,
    /// CLIENT NO-TOUCH: it is no use of its keys, for eviction.
    pub no_touch: bool,
    /// When the request arrived.
    pub arrived: Time,
}

/// Work of one connection that runs in order and is answered together. Its items are numbered from `first`; a
/// connection never reuses a number.
#[derive(Debug)]
pub struct Batch {
    /// The number of the first item.
    pub first: u64,
    /// The items; at least one.
    pub items: Vec<Item>,
}

/// The result of one piece of work.
#[derive(Clone, Debug, PartialEq)]
pub enum Done {
    /// The reply of a command; for a block, the error that prevented it.
    Reply(Reply),
    /// The replies of a block; `None` if a watched key has changed.
    Block(Option<Vec<Reply>>),
    /// The versions of the keys, in order.
    Versions(Vec<u64>),
    /// Nothing was done: a script needs the gateway's answer to this command. It is the last result of its batch.
    Question(Vec<Bytes>),
}

impl Done {
    /// Its approximate size in memory.
    pub fn bytes(&self) -> usize {
        match self {
            Done::Reply(reply) => reply.bytes_len(),
            Done::Block(replies) => replies.iter().flatten().map(Reply::bytes_len).sum(),
            Done::Versions(versions) => versions.len() * size_of::<u64>(),
            Done::Question(args) => bytes_of(args),
        }
    }
}

impl Command {
    #[inline]
    fn writes(&self) -> bool {
        self.spec.writes()
    }

    /// Whether it is a blocking command: one that waits if it finds no data, unless its arguments are invalid.
    #[inline]
    pub fn may_wait(&self) -> bool {
        self.spec.flags.has(CommandFlags::BLOCKING) && self.spec.is_evaluated() && self.asks_to_wait()
    }

    /// Some commands wait only with the option BLOCK.
    fn asks_to_wait(&self) -> bool {
        let mut at = match self.spec.id {
            CommandId::XRead | CommandId::XReadGroup => 1,
            CommandId::KvWatch => 2,
            _ => return true,
        };
        while let Some(option) = self.args.get(at) {
            at += match option.to_ascii_uppercase().as_slice() {
                b"BLOCK" => return true,
                b"STREAMS" => return false,
                b"NOACK" => 1,
                b"GROUP" => 3,
                _ => 2,
            };
        }
        false
    }

    /// Total size of its arguments.
    pub fn bytes(&self) -> usize {
        bytes_of(&self.args)
    }
}

impl Work {
    /// Whether it may change data.
    #[inline]
    pub fn writes(&self) -> bool {
        match self {
            Work::One(command) => command.writes(),
            Work::Block { commands, .. } => commands.iter().any(|command| command.writes() || publishes(command.spec)),
            Work::Watch { .. } => false,
        }
    }

    /// Whether it runs a script, whose duration is unknown.
    pub fn runs_script(&self) -> bool {
        self.commands().iter().any(|command| command.spec.group == Group::Scripting)
    }

    /// Whether it may be answered from the applied state. WATCH may not: versions include logged writes. Blocking
    /// commands may not: they wait on the leader, which sees every write.
    #[inline]
    pub fn only_reads(&self) -> bool {
        !self.writes()
            && match self {
                Work::One(command) => !command.may_wait(),
                Work::Block { watched, .. } => watched.is_empty(),
                Work::Watch { .. } => true,
            }
    }

    /// Its commands.
    pub fn commands(&self) -> &[Command] {
        match self {
            Work::One(command) => std::slice::from_ref(command),
            Work::Block { commands, .. } => commands,
            Work::Watch { .. } => &[],
        }
    }

    /// The cursors of its SCAN commands, and the numbers that its scripts may pass to SCAN.
    pub fn cursors(&self) -> Vec<u64> {
        let arguments = self.commands().iter().filter_map(|command| match command.spec.id {
            CommandId::Scan => command.args.get(1..2),
            _ => command.args.get(3..).filter(|_| command.spec.group == Group::Scripting),
        });
        let short = arguments.flatten().filter(|argument| argument.len() <= u64::MAX.ilog10() as usize + 1);
        short.filter_map(|argument| std::str::from_utf8(argument).ok()?.parse().ok()).collect()
    }

    /// Total size of its arguments.
    pub fn bytes(&self) -> usize {
        match self {
            Work::One(command) => command.bytes(),
            Work::Block { commands, .. } => commands.iter().map(Command::bytes).sum(),
            Work::Watch { keys, .. } => bytes_of(keys),
        }
    }
}

impl Batch {
    /// The blocking command in it, if any. Such a command is alone in its batch.
    #[inline]
    pub fn waiting_command(&self) -> Option<&Command> {
        match &self.items.first()?.work {
            Work::One(command) if command.may_wait() => Some(command),
            _ => None,
        }
    }

    /// Whether any item may change data.
    #[inline]
    pub fn writes(&self) -> bool {
        self.items.iter().any(|item| item.work.writes())
    }

    /// Whether all items may be answered from the applied state.
    #[inline]
    pub fn only_reads(&self) -> bool {
        self.items.iter().all(|item| item.work.only_reads())
    }

    /// Whether it reads versions for WATCH. Only the leader can do that: other replicas do not know the versions of deleted keys.
    pub fn watches(&self) -> bool {
        self.items.iter().any(|item| matches!(item.work, Work::Watch { .. }))
    }
}

/// Whether a command is PUBLISH or SPUBLISH. A range runs these only within a block, and logs it like one that writes.
#[inline]
pub fn publishes(spec: &CommandSpec) -> bool {
    matches!(spec.id, CommandId::Publish | CommandId::SPublish)
}

/// Whether a command is EVAL, FCALL or one of their variants.
#[inline]
pub fn has_caller(spec: &CommandSpec) -> bool {
    spec.group == Group::Scripting && spec.parent.is_none()
}

/// Total size of arguments.
pub fn bytes_of(args: &[Bytes]) -> usize {
    args.iter().map(Bytes::len).sum()
}
