//! SLOWLOG: slow commands of this node's clients, measured from a request's arrival to its reply. COMMANDLOG also has
//! such logs of large requests and replies.

use std::collections::VecDeque;
use std::io::Write;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply, help, parse_i64, wrong_subcommand};

use crate::session::Client;

/// Arguments kept per command, and bytes per argument, as in Redis.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;
/// Maximum entries, whatever `slowlog-max-len` says: an entry may take 4 KiB.
const ENTRIES_MAX: usize = 16_384;

#[derive(Debug, Default)]
struct Entry {
    id: i64,
    time_s: u64,
    /// Microseconds, or bytes.
    amount: u64,
    /// The shortened arguments one after the other, and their lengths.
    text: Vec<u8>,
    lengths: Vec<usize>,
    address: String,
    name: Bytes,
}

/// The slow commands, newest first.
#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    entries: VecDeque<Entry>,
    next_id: i64,
}

impl SlowLog {
    /// Records a slow command.
    pub(crate) fn note(&mut self, time_s: u64, amount: u64, args: &[Bytes], client: &Client, entries_max: i64) {
        let entries_max = usize::try_from(entries_max).unwrap_or(0).min(ENTRIES_MAX);
        // On an overloaded node every command is slow. So the memory of the oldest entry is used again.
        let is_full = self.entries.len() >= entries_max;
        let mut entry = self.entries.pop_back_if(|_| is_full).unwrap_or_default();
        (entry.id, entry.time_s, entry.amount, entry.name) = (self.next_id, time_s, amount, client.name.clone());
        entry.address.clone_from(&client.address.remote);
        entry.set_arguments(args);
        self.next_id += 1;
        self.entries.push_front(entry);
        self.entries.truncate(entries_max);
    }

    pub(crate) fn answer(&mut self, id: CommandId, args: &[Bytes]) -> Reply {
        match id {
            CommandId::SlowLogGet | CommandId::CommandLogGet => self.get(args),
            CommandId::SlowLogLen | CommandId::CommandLogLen => Reply::Integer(self.entries.len() as i64),
            CommandId::SlowLogReset | CommandId::CommandLogReset => {
                self.entries.clear();
                Reply::OK
            }
            _ => help(CommandId::SlowLog),
        }
    }

    fn get(&self, args: &[Bytes]) -> Reply {
        let count = match &args[2..] {
            [] => Some(10),
            [count] => parse_i64(count).filter(|count| *count >= -1),
            _ => return wrong_subcommand(args),
        };
        let Some(count) = count else {
            return Reply::error("ERR count should be greater than or equal to -1");
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        Reply::Array(self.entries.iter().take(count).map(describe).collect())
    }
}

/// The name of a command on the web console.
pub(super) fn shown_name(spec: &CommandSpec) -> String {
    spec.full_name.replace('|', " ").to_uppercase()
}

/// A copy of an argument, shortened as in an entry.
pub(super) fn shortened(argument: &Bytes) -> Bytes {
    let mut entry = Entry::default();
    entry.set_arguments(std::slice::from_ref(argument));
    entry.text.into()
}

fn describe(entry: &Entry) -> Reply {
    Reply::Array(vec![
        Reply::Integer(entry.id),
        Reply::Integer(entry.time_s.cast_signed()),
        Reply::Integer(i64::try_from(entry.amount).unwrap_or(i64::MAX)),
        Reply::Array(entry.arguments().into_iter().map(Reply::Bulk).collect()),
        Reply::Bulk(Bytes::from(entry.address.clone())),
        Reply::Bulk(entry.name.clone()),
    ])
}

impl Entry {
    /// Copies the arguments, shortened as in Redis.
    fn set_arguments(&mut self, args: &[Bytes]) {
        self.text.clear();
        self.lengths.clear();
        let kept = if args.len() <= ARGUMENTS_MAX { args.len() } else { ARGUMENTS_MAX - 1 };
        for arg in &args[..kept] {
            let (shown, cut) = arg.split_at(arg.len().min(ARGUMENT_BYTES_MAX));
            self.push(shown, cut.len(), "bytes");
        }
        if kept < args.len() {
            self.push(b"", args.len() - kept, "arguments");
        }
    }

    /// Adds an argument, with a remark if `more` of some `units` are left out.
    fn push(&mut self, shown: &[u8], more: usize, units: &str) {
        let start = self.text.len();
        self.text.extend_from_slice(shown);
        if more > 0 {
            write!(self.text, "... ({more} more {units})").expect("a vector takes everything");
        }
        self.lengths.push(self.text.len() - start);
    }

    fn arguments(&self) -> Vec<Bytes> {
        let mut text = Bytes::copy_from_slice(&self.text);
        self.lengths.iter().map(|length| text.split_to(*length)).collect()
    }
}
