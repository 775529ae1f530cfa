//! Commands about the node: SHUTDOWN, DEBUG, KV.BACKUP, REPLICAOF, LOLWUT and TIME.

use std::time::Duration;

use bytes::Bytes;
use dstore_dispatch::RangeCache;
use dstore_resp::{REDIS_VERSION, Reply, parse_i64, wrong_subcommand};
use dstore_storage::{LogIndex, Position, RangeId};
use dstore_wire::dates::{ArchiveGap, ArchiveGaps, BackupTimes};
use dstore_wire::messages::Administer;
use dstore_wire::{Command, Now};

use super::level_20;
use crate::auth::{audit, text_of};
use crate::output::{BackupStep, OperatorRequest, Outbox, Output};
use crate::reply::{NOT_AN_INTEGER, OrError, SYNTAX, fail, one_line};
use crate::session::Session;

/// SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]: stops this node as a signal does. There is no reply; the
/// connection closes. No save is needed: every acknowledged write is on disk.
pub(crate) fn shutdown(session: &Session, args: &[Bytes], out: &mut Outbox) -> OrError<()> {
    let count = |word: &str| args[1..].iter().filter(|arg| arg.eq_ignore_ascii_case(word.as_bytes())).count();
    let counts @ [save, nosave, abort, ..] = ["SAVE", "NOSAVE", "ABORT", "NOW", "FORCE", "SAFE", "FAILOVER"].map(count);
    let given = args.len() - 1;
    if counts.iter().sum::<usize>() < given || (save > 0 && nosave > 0) || (abort > 0 && abort < given) {
        return fail(SYNTAX);
    }
    if abort > 0 {
        return fail("ERR No shutdown in progress.");
    }
    audit(session, "shutdown", || text_of(args));
    out.push(Output::Shutdown);
    Ok(())
}

/// DEBUG: only SLEEP is supported. Returns its length.
pub(crate) fn debug_sleep(args: &[Bytes]) -> OrError<Duration> {
    if !args[1].eq_ignore_ascii_case(b"SLEEP") {
        let name = one_line(&args[1]).to_ascii_uppercase();
        return fail(format!(
            "ERR DEBUG {name} is not supported: use OBJECT, MEMORY USAGE or INFO to look into a node, and signals to \
                 stop one"
        ));
    }
    let [_, _, seconds] = args else {
        return Err(wrong_subcommand(args));
    };
    let seconds: f64 = std::str::from_utf8(seconds).ok().and_then(|text| text.parse().ok()).unwrap_or(0.0);
    Ok(Duration::try_from_secs_f64(seconds.clamp(0.0, 1e6)).unwrap_or_default())
}

/// Who answers a KV.BACKUP.
pub(crate) enum BackupAnswer {
    Here(Reply),
    Node,
    Coordinator,
    /// The leader of the system range, as for KV.CLUSTER.
    System,
}

/// Backup programs go by the code. Older ones do not know it, and give up at the last words.
const SEVERAL_RANGES: &str =
    "SHARDED this cluster has several ranges: use a newer `dstore backup` (ERR unknown command)";

/// KV.BACKUP: hands out the records of a range, for `dstore backup`.
///
/// ```text
///  KV.BACKUP POINT                  one moment of all ranges: its time in ms, then id, first key and log index of each
///  KV.BACKUP OPEN                   a POINT of this connection also freezes the data: node, id. Repeated to keep the data
///  KV.BACKUP READ node id range index   on any connection: NEXT hands out this one of the frozen ranges: index, term, stamp
///  KV.BACKUP NEXT                   the next chunk, as snapshots have them; null behind the last one
///  KV.BACKUP END                    releases the data, like the end of the connection
///  KV.BACKUP STORED backup archive  notes until when these are stored, in ms or 0. An array asks for a repetition. Two zeros clear all
///  KV.BACKUP STORED backup archive checked count [from to ...]   also the gaps that the archive had at the time `checked`
///  KV.BACKUP ENTRIES range index    the entries of a log that follow this one, or null; of a range that was merged away, up to its seal
///  KV.BACKUP ENTRIES range index term   the same, but all of one term: that term, and the entries
///  KV.BACKUP TIP range index term   the last index that is known to be committed; and 1 if a leader says so, else 0
/// ```
///
/// The last two fail with `DIVERGED` if the log has replaced the entry with this index and term. Term 0 stands for an unknown term.
/// The module [`archive`](super::archive) has the subcommands for leases and retention.
pub(crate) fn back_up(
    session: &Session,
    command: &Command,
    map: &RangeCache,
    out: &mut Outbox,
) -> OrError<BackupAnswer> {
    if !session.user().may_read_all(command.spec, &command.args) {
        return fail("NOPERM a backup has all keys, and this user may not read all of them");
    }
    let (name, args) = (command.args[1].to_ascii_uppercase(), &command.args[2..]);
    if let Some(answer) = level_20::back_up(session, (&name, args), map, out)? {
        return Ok(answer);
    }
    let step = match (name.as_slice(), args) {
        (b"RANGES" | b"BEGIN" | b"LOG", _) => return fail(SEVERAL_RANGES),
        (b"POINT", []) => return Ok(BackupAnswer::Coordinator),
        (b"OPEN", []) => BackupStep::Open,
        (b"READ" | b"RECEIPTS", [node, connection, range, index]) => BackupStep::Read {
            node: number(node)?,
            connection: number(connection)?,
            range: RangeId(number(range)?),
            index: LogIndex(number(index)?),
            only_receipts: name == b"RECEIPTS",
        },
        (b"ENTRIES", [range, index]) => BackupStep::Entries(RangeId(number(range)?), LogIndex(number(index)?)),
        (b"ENTRIES", [range, index, term]) => {
            BackupStep::EntriesAfter(RangeId(number(range)?), Position::new(number(index)?, number(term)?))
        }
        (b"TIP", [range, index, term]) => {
            BackupStep::Tip(RangeId(number(range)?), Position::new(number(index)?, number(term)?))
        }
        (b"STORED", numbers @ [_, _, ..]) => {
            let backed_up = Some(backup_times(&numbers.iter().map(|text| number(text)).collect::<OrError<Vec<_>>>()?)?);
            if backed_up == Some(BackupTimes::default()) {
                audit(session, "requested", || text_of(&command.args));
            }
            let request = Box::new(Administer { backed_up, ..Administer::default() });
            out.push(Output::Operator(session.id(), OperatorRequest::Administer(request)));
            return Ok(BackupAnswer::System);
        }
        (b"LEASE" | b"RELEASE" | b"KEEP" | b"STATE", _) => {
            out.push(Output::Operator(session.id(), super::archive::parse(session, &command.args)?));
            return Ok(BackupAnswer::System);
        }
        (b"NEXT", []) => BackupStep::Next,
        (b"END", []) => BackupStep::End,
        _ => return fail(SYNTAX),
    };
    out.push(Output::BackUp { session: session.id(), step });
    Ok(BackupAnswer::Node)
}

/// Reads a number in the arguments of KV.BACKUP.
pub(super) fn number(text: &[u8]) -> OrError<u64> {
    String::from_utf8_lossy(text).parse().or_else(|_| fail(NOT_AN_INTEGER))
}

/// Reads the arguments of KV.BACKUP STORED.
fn backup_times(numbers: &[u64]) -> OrError<BackupTimes> {
    let (&[[backup_ms, archive_ms], ref gaps @ ..], []) = numbers.as_chunks::<2>() else { return fail(SYNTAX) };
    let gaps = match *gaps {
        [] => None,
        [[checked_ms, count], ref named @ ..] if named.len() as u64 == count.min(ArchiveGaps::NAMED_MAX as u64) => {
            let named = named.iter().map(|&[from_ms, to_ms]| ArchiveGap { from_ms, to_ms }).collect();
            Some(ArchiveGaps { checked_ms, count, named })
        }
        _ => return fail(SYNTAX),
    };
    Ok(BackupTimes { backup_ms, archive_ms, gaps })
}

/// REPLICAOF host port, and REPLICAOF NO ONE. The second asks for a node that accepts writes, as each does.
pub(crate) fn replica_of(args: &[Bytes]) -> OrError {
    if args[1].eq_ignore_ascii_case(b"no") && args[2].eq_ignore_ascii_case(b"one") {
        return Ok(Reply::OK);
    }
    fail(
        "ERR REPLICAOF is not supported: copy a running Redis with `dstore import redis://HOST:PORT`, or write an .rdb \
         file for Redis with `dstore export dump.rdb --connect HOST:PORT`",
    )
}

/// LOLWUT [VERSION version]
pub(crate) fn lolwut(args: &[Bytes], version: &str) -> Reply {
    if let [_, option, number, ..] = args
        && option.eq_ignore_ascii_case(b"VERSION")
        && parse_i64(number).is_none()
    {
        return Reply::error(NOT_AN_INTEGER);
    }
    let picture = "   o---o---o\n   |\\ /|\\ /|\n   | X | X |    three nodes, or five, and one answer\n   |/ \\|/ \\|\n   o---o---o\n\n";
    Reply::Text(Bytes::from(format!("{picture}dstore {version}. Redis ver. {REDIS_VERSION}\n")))
}

/// TIME
pub(crate) fn time(now: Now) -> Reply {
    let part = |number: u64| Reply::Bulk(Bytes::from(number.to_string()));
    Reply::Array(vec![part(now.wall_us / 1_000_000), part(now.wall_us % 1_000_000)])
}
