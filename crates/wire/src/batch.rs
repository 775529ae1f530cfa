//! [`Batch`]: commands of one connection for the leader of a range; and `Done`, their results.

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use dstore_call::{Caller, Once};
use dstore_raft::Time;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Group, ProtocolVersion, Reply};
use dstore_storage::layout::key::{self, KeyBuf};
use dstore_storage::layout::receipt;

use crate::waits::Stopwatch;

/// A parsed command with its arguments and database.
#[derive(Clone, Debug)]
pub struct Command {
    /// Its entry in the command table.
    pub spec: &'static CommandSpec,
    /// All arguments, including the name.
    pub args: Vec<Bytes>,
    /// The database that it applies to.
    pub db: u8,
    /// The protocol of its reply, which is that of its [`Item`].
    pub version: ProtocolVersion,
    /// The user whose rights a search, a blocking command or the commands of a script need; none if everything is allowed.
    pub user: Option<Bytes>,
    /// Set for EVAL, FCALL and their variants.
    pub caller: Option<Arc<Caller>>,
    /// Set on the first command of work that KV.ONCE makes safe to repeat.
    pub once: Option<Arc<Once>>,
    /// Set on each command of work that KV.ATOMIC discards at any error: the command's position in the client's request, from 1.
    pub atomic_position: Option<NonZeroU32>,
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
    /// Which changes its client hears of.
    pub tracks: Tracks,
    /// Whether it is a blocking command that has waited before. Then it goes on waiting for a key of the wrong type.
    pub has_waited: bool,
    /// When the request arrived.
    pub arrived: Time,
}

/// Which changes of its cached keys a client hears of: CLIENT TRACKING.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tracks {
    /// Tracking is off.
    #[default]
    Nothing,
    /// It hears of its own writes too, together with their replies.
    AllWrites,
    /// NOLOOP.
    WritesOfOthers,
}

/// Larger pipelines join batches across ranges piece by piece, and larger commands run alone.
const JOINING_ITEMS_MAX: usize = 128;
const JOINING_BYTES_MAX: usize = 1 << 20;

/// Work of one connection that runs in order and is answered together. Its items are numbered from `first`; a
/// connection never reuses a number.
#[derive(Debug)]
pub struct Batch {
    /// The number of the first item.
    pub first: u64,
    /// The items; at least one.
    pub items: Vec<Item>,
    /// What it has waited for.
    pub stopwatch: Stopwatch,
    /// The version of the users by which its gateway has admitted the items, or [`Batch::ANY_USERS`].
    pub users_version: u64,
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
    #[inline]
    pub fn bytes(&self) -> usize {
        if let Done::Reply(reply) = self { reply.bytes_len() } else { self.bytes_of_any() }
    }

    fn bytes_of_any(&self) -> usize {
        match self {
            Done::Reply(reply) => reply.bytes_len(),
            Done::Block(replies) => replies.iter().flatten().map(Reply::bytes_len).sum(),
            Done::Versions(versions) => versions.len() * size_of::<u64>(),
            Done::Question(args) => bytes_of(args),
        }
    }
}

impl Command {
    /// A command with all rights that replies in RESP2.
    #[inline]
    pub fn new(spec: &'static CommandSpec, args: Vec<Bytes>, db: u8) -> Command {
        Command {
            spec,
            args,
            db,
            version: ProtocolVersion::Resp2,
            user: None,
            caller: None,
            once: None,
            atomic_position: None,
        }
    }

    /// Whether its error discards all writes of its work.
    #[inline]
    pub fn is_atomic(&self) -> bool {
        self.atomic_position.is_some()
    }

    #[inline]
    fn writes(&self) -> bool {
        self.spec.writes() || self.once.is_some()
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
    #[inline]
    pub fn bytes(&self) -> usize {
        bytes_of(&self.args)
    }

    /// The names of the keys in its arguments.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.spec.keys(&self.args)
    }

    /// The same as data keys.
    pub fn data_keys(&self) -> impl Iterator<Item = KeyBuf> {
        self.keys().map(|name| key::encode_buf(self.db, name))
    }

    /// The name by which transactions lock its receipt, if it has one.
    pub fn receipt_name(&self) -> Option<&[u8]> {
        self.once.as_ref().map(|once| receipt::routing_key(&once.receipt_key))
    }

    /// Whether it reads and writes no other keys than these. SORT reads keys by patterns; MOVE and COPY write to other databases.
    pub fn names_all_keys(&self) -> bool {
        use CommandId::{Copy, Move, Sort, SortRo};
        self.spec.group != Group::Scripting && !matches!(self.spec.id, Sort | SortRo | Move | Copy)
    }

    /// Whether it does the same in a transaction with the commands of other clients. Such a transaction stores only the last version
    /// of each key, and only the replicas of a key's range know how the key was used.
    fn may_join(&self) -> bool {
        use CommandId::{KvCas, KvVersion, KvWatch, ObjectFreq, ObjectIdleTime};
        !matches!(self.spec.id, KvCas | KvVersion | KvWatch | ObjectFreq | ObjectIdleTime)
            && (self.keys().next().is_some() || has_caller(self.spec) || publishes(self.spec))
    }
}

impl Work {
    /// Whether the work may send other messages than keyspace events.
    pub fn has_own_messages(&self) -> bool {
        self.commands()
            .iter()
            .any(|command| command.spec.group == dstore_resp::Group::Scripting || publishes(command.spec))
    }

    /// Whether it may change data.
    #[inline]
    pub fn writes(&self) -> bool {
        match self {
            Work::One(command) => command.writes(),
            Work::Block { commands, .. } => commands.iter().any(|command| command.writes() || publishes(command.spec)),
            Work::Watch { .. } => false,
        }
    }

    /// What KV.ONCE has added to it.
    #[inline]
    pub fn once(&self) -> Option<&Once> {
        self.commands().first()?.once.as_deref()
    }

    /// Whether it runs a script, whose duration is unknown.
    #[inline]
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

    fn may_join(&self) -> bool {
        match self {
            Work::One(command) => command.may_join() && !command.may_wait(),
            Work::Block { watched, commands } => watched.is_empty() && commands.iter().all(Command::may_join),
            Work::Watch { .. } => false,
        }
    }

    /// Its commands.
    #[inline]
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

    /// Whether it has more than `count` arguments and watched keys. It looks at no more than so many commands.
    #[inline]
    pub fn has_more_arguments_than(&self, count: usize) -> bool {
        match self {
            Work::One(Command { args, .. }) | Work::Watch { keys: args, .. } => args.len() > count,
            Work::Block { watched, commands } => {
                commands.len() > count || watched.len() + commands.iter().map(|it| it.args.len()).sum::<usize>() > count
            }
        }
    }

    /// Total size of its arguments.
    #[inline]
    pub fn bytes(&self) -> usize {
        match self {
            Work::One(command) => command.bytes(),
            Work::Block { commands, .. } => commands.iter().map(Command::bytes).sum(),
            Work::Watch { keys, .. } => bytes_of(keys),
        }
    }
}

impl Batch {
    /// The [`Batch::users_version`] of work that is never sent back to be admitted again.
    pub const ANY_USERS: u64 = u64::MAX;

    /// A batch that takes the place of this one, with other items.
    pub fn with_items(&self, items: Vec<Item>) -> Arc<Batch> {
        Arc::new(Batch {
            first: self.first,
            items,
            stopwatch: self.stopwatch.share(),
            users_version: self.users_version,
        })
    }

    /// Its first command, if that is a blocking one. Only this command can wait: a later one that finds nothing ends the batch, and comes
    /// again as the first.
    #[inline]
    pub fn waiting_command(&self) -> Option<&Command> {
        match &self.items.first()?.work {
            Work::One(command) if command.may_wait() => Some(command),
            _ => None,
        }
    }

    /// The same if it is a [blocking pop](is_blocking_pop), which may wait at a home.
    pub fn blocking_pop(&self) -> Option<&Command> {
        self.waiting_command().filter(|command| is_blocking_pop(command.spec))
    }

    /// The items before the first blocking command.
    pub fn items_before_waiting(&self) -> &[Item] {
        let waits = |item: &Item| matches!(&item.work, Work::One(command) if command.may_wait());
        &self.items[..self.items.iter().position(waits).unwrap_or(self.items.len())]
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

    /// Whether all of it may run in one transaction with the work of other clients.
    pub fn may_join(&self) -> bool {
        joining(&self.items).count() == self.items.len()
    }

    /// The commands of all items.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.items.iter().flat_map(|item| item.work.commands())
    }

    /// The data keys that its commands name.
    pub fn data_keys(&self) -> impl Iterator<Item = KeyBuf> {
        self.commands().flat_map(Command::data_keys)
    }

    /// Whether its client caches keys.
    pub fn is_tracking(&self) -> bool {
        self.items.iter().any(|item| item.tracks != Tracks::Nothing)
    }

    /// Whether it reads versions for WATCH. Only the leader can do that: other replicas do not know the versions of deleted keys.
    pub fn watches(&self) -> bool {
        self.items.iter().any(|item| matches!(item.work, Work::Watch { .. }))
    }
}

/// The first items of a pipeline, as far as they may run in one transaction with the work of other clients.
pub fn joining<'a>(items: impl IntoIterator<Item = &'a Item>) -> impl Iterator<Item = &'a Item> {
    let mut bytes = 0;
    items.into_iter().take(JOINING_ITEMS_MAX).take_while(move |item| {
        bytes += item.work.bytes();
        bytes <= JOINING_BYTES_MAX && item.work.may_join()
    })
}

/// Whether a command waits for an element of a list or a sorted set, and takes it, as BLPOP does.
#[inline]
pub fn is_blocking_pop(spec: &CommandSpec) -> bool {
    spec.flags.has(CommandFlags::BLOCKING) && matches!(spec.group, Group::List | Group::SortedSet)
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

/// Decodes a range's reply, which may be encoded already, in one piece or in several. None unless it is an array.
pub fn array_of(reply: &Reply) -> Option<Vec<Reply>> {
    use dstore_resp::{Decoded, ReplyDecoder, ReplyLimits, encode};
    let mut bytes = Vec::new();
    encode(reply, ProtocolVersion::Resp2, &mut bytes);
    let decoded = ReplyDecoder::new(ReplyLimits::default()).decode(&bytes);
    if let Ok(Decoded::Message(Reply::Array(items), _)) = decoded { Some(items) } else { None }
}

/// Total size of arguments.
#[inline]
pub fn bytes_of(args: &[Bytes]) -> usize {
    args.iter().map(Bytes::len).sum()
}
