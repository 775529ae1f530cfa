//! `dstore backup events` and `dstore backup history`: search the log archive for mass deletions, or for the changes of one key, and print
//! the `dstore undo` command that reverts them. Neither contacts the cluster.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use anyhow::ensure;
use clap::Args;
use dstore_backup::{
    AccessMode, DeletionBurst, Event, EventFilter, KeyChange, KeyHistoryItem, KeyState, Period, RemovalCause, Store,
    StoreLocation,
};
use dstore_config::terminal::{printable, say};
use dstore_node::DATABASES;
use dstore_storage::date::time;
use dstore_storage::layout::Stamp;
use dstore_storage::layout::head::Kind;
use indicatif::HumanCount;

use crate::debug::describe::quote_truncated;
use crate::progress::ProgressLine;
use crate::restore::TimestampCutoff;

/// Maximum bytes of a string or JSON document that a key's history shows.
const VALUE_BYTES_SHOWN: usize = 40;

/// Which part of which archive to read.
#[derive(Args)]
struct ArchiveSelection {
    /// Directory or s3://BUCKET/PREFIX with backups
    place: StoreLocation,

    /// Begin at this time, in UTC unless it has an offset [default: at the oldest backup]
    #[arg(long, value_name = "TIME")]
    since: Option<TimestampCutoff>,

    /// End at this time [default: at the end of the archive]
    #[arg(long, value_name = "TIME")]
    until: Option<TimestampCutoff>,

    /// The address to put into the commands that are printed; no node is contacted
    #[arg(long, value_name = "HOST:PORT", default_value = "ADDRESS", hide_default_value = true)]
    connect: String,
}

#[derive(Args)]
pub(super) struct ListEvents {
    #[command(flatten)]
    archive: ArchiveSelection,

    /// Only this database
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    db: Option<u8>,

    /// Only the deletions of keys that match this pattern, as for SCAN; and all flushes
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<OsString>,

    /// The size of the smallest burst that is listed
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    min_keys: u32,
}

#[derive(Args)]
pub(super) struct ListKeyHistory {
    #[command(flatten)]
    archive: ArchiveSelection,

    /// The name of the key
    key: OsString,

    /// Its database
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    db: u8,
}

impl ArchiveSelection {
    fn open(&self) -> anyhow::Result<(Store, Period)> {
        let period = Period {
            from_ms: self.since.map_or(0, TimestampCutoff::physical_ms),
            to_ms: self.until.map_or(u64::MAX, TimestampCutoff::physical_ms),
        };
        ensure!(period.from_ms <= period.to_ms, "--since is later than --until");
        Ok((Store::open(&self.place, AccessMode::Reads)?, period))
    }

    /// The `dstore undo` command line that restores keys to their state just before the timestamp `stamp`.
    fn undo_command_line(&self, stamp: Stamp, db: Option<u8>, pattern: Option<&[u8]>) -> String {
        let [place, address] = [&self.place.to_string(), &self.connect].map(|word| shell_quote(word.as_bytes()));
        let db = db.map(|db| format!(" --db {db}")).unwrap_or_default();
        let pattern = pattern.map(|pattern| format!(" --match {}", shell_quote(pattern))).unwrap_or_default();
        format!("dstore undo {place} --connect {address} --to '{}'{db}{pattern}", TimestampCutoff::before(stamp))
    }
}

impl ListEvents {
    pub(super) fn run(self) -> anyhow::Result<()> {
        let ((store, period), mut line) = (self.archive.open()?, ProgressLine::new());
        let pattern = self.pattern.map(OsString::into_vec);
        let filter = EventFilter { period, db: self.db, pattern, keys_min: self.min_keys as usize };
        let events = store.find_timeline_events(&filter, &mut |ms| show_archive_read_progress(&mut line, ms))?;
        drop(line);
        if events.omitted > 0 {
            say(&format!("{} earlier events are left out: list them with --until\n", HumanCount(events.omitted)));
        }
        for event in &events.listed {
            say(&format!("{}\n", describe_event(event, &filter, &self.archive)));
        }
        if events.listed.iter().all(|event| matches!(event, Event::Gap(_))) {
            say(&format!("no flush, and no burst of {} or more deletions (--min-keys)\n", self.min_keys));
            say("if the archive ends too early, start `dstore backup --follow` to catch up, and search again\n");
        } else {
            say("to find the sender, search the nodes' logs for \"sent by user\", or read their audit logs\n");
        }
        say(&format!(
            "{}; {} deletions in all\n",
            describe_searched_period(events.searched),
            HumanCount(events.deletions)
        ));
        Ok(())
    }
}

impl ListKeyHistory {
    pub(super) fn run(self) -> anyhow::Result<()> {
        let ((store, period), mut line) = (self.archive.open()?, ProgressLine::new());
        let (name, mut changes, mut last) = (self.key.as_bytes(), 0, None);
        let searched = store.read_key_history(self.db, name, period, &mut |item| match item {
            KeyHistoryItem::Progress(ms) => show_archive_read_progress(&mut line, ms),
            KeyHistoryItem::Gap(gap) => line.print_message(&describe_gap(gap)),
            KeyHistoryItem::Backup(ms, state) => {
                let state = state.map(|state| describe_value(&state) + &describe_expiry_changes(None, &state));
                line.print_message(&format!(
                    "{}  in the backup: {}",
                    time(ms),
                    state.as_deref().unwrap_or("no such key")
                ));
            }
            KeyHistoryItem::Change(change) => {
                let (at, before) = (time(change.stamp.ms()), TimestampCutoff::before(change.stamp));
                line.print_message(&format!("{at}  {}  (before it: --to '{before}')", describe_change(&change)));
                changes += 1;
                last = Some(change);
            }
        })?;
        drop(line);
        say(&format!(
            "{}; {} changes in database {}\n",
            describe_searched_period(searched),
            HumanCount(changes),
            self.db
        ));
        // Suggest no undo for an expired key: its restored expiry time would be in the past.
        if let Some(last) = last.filter(|last| last.before.is_some() && last.removal != Some(RemovalCause::Expired)) {
            let undo = self.archive.undo_command_line(last.stamp, Some(self.db), Some(&escape_glob(name)));
            say(&format!(
                "to undo the last one:\n  {undo}{}\n",
                if last.after.is_some() { " --overwrite" } else { "" }
            ));
        }
        Ok(())
    }
}

fn show_archive_read_progress(line: &mut ProgressLine, ms: u64) {
    line.show(|_| format!("reading the archive: {} UTC", time(ms)));
}

fn describe_searched_period(Period { from_ms, to_ms }: Period) -> String {
    let hint = if from_ms == to_ms { " (only `dstore backup --follow` archives writes)" } else { "" };
    format!("searched from {} to {} UTC{hint}", time(from_ms), time(to_ms))
}

fn describe_gap(Period { from_ms, to_ms }: Period) -> String {
    format!("{}  GAP: the archive lacks writes until {}", time(from_ms), time(to_ms))
}

fn describe_event(event: &Event, filter: &EventFilter, archive: &ArchiveSelection) -> String {
    let (stamp, what, undo) = match event {
        Event::Gap(gap) => return describe_gap(*gap),
        Event::Flush { stamp, db, keys } => {
            let (command, db) = (if db.is_some() { "FLUSHDB" } else { "FLUSHALL" }, db.or(filter.db));
            let place = db.map_or("all databases".to_owned(), |db| format!("database {db}"));
            let what = format!("{command} removed {} keys from {place}", HumanCount(*keys));
            (stamp, what, archive.undo_command_line(*stamp, db, filter.pattern.as_deref()))
        }
        Event::Burst(DeletionBurst { stamp, last_ms, db, prefix, keys, may_go_on }) => {
            let names = match &prefix[..] {
                [] => "without a common prefix".to_owned(),
                prefix => format!("with the prefix {}", quote_truncated(prefix, usize::MAX)),
            };
            let (seconds, more) =
                ((last_ms - stamp.ms()) as f64 / 1000.0, if *may_go_on { ", and perhaps more later" } else { "" });
            let what = format!(
                "{} keys {names} were deleted from database {db} within {seconds:.1} s{more}",
                HumanCount(*keys)
            );
            (
                stamp,
                what,
                archive.undo_command_line(
                    *stamp,
                    Some(*db),
                    Some(&build_undo_key_glob(prefix, filter.pattern.as_deref())),
                ),
            )
        }
    };
    format!("{}  {what}\n  {undo}", time(stamp.ms()))
}

/// Builds the `--match` pattern for undoing a burst of deletions of keys that start with `prefix`. If the user has passed a pattern,
/// `given`, the result matches only keys that `given` also matches.
fn build_undo_key_glob(prefix: &[u8], given: Option<&[u8]>) -> Vec<u8> {
    let literal = escape_glob(prefix);
    let is_wider = |given: &[u8]| given.strip_suffix(b"*").is_some_and(|start| literal.starts_with(start));
    given.filter(|given| !is_wider(given)).map_or_else(|| [&literal[..], b"*"].concat(), <[u8]>::to_vec)
}

fn describe_change(change: &KeyChange) -> String {
    let removal = change.removal.map(|cause| match cause {
        RemovalCause::Deleted => "deleted",
        RemovalCause::Expired => "expired",
        RemovalCause::Evicted => "evicted",
        RemovalCause::Flushed => "flushed",
    });
    let Some(after) = &change.after else { return removal.unwrap_or_default().to_owned() };
    let before = change.before.as_ref().filter(|_| removal.is_none());
    let verb = match (removal, before) {
        (Some(removal), _) => &format!("{removal}, and created"),
        (None, None) => "created",
        (None, Some(_)) => "changed",
    };
    let records = match (change.records_written, change.records_removed) {
        (0, 0) => String::new(),
        (written, removed) => format!("; records: {} written, {} removed", HumanCount(written), HumanCount(removed)),
    };
    // Show the member count too: several members share a storage record, so removing a member may remove no record.
    let members = match [before, Some(after)].map(|state| dstore_kv::member_count(&state?.head, &state?.value)) {
        [Some(old), Some(new)] if old != new => format!("; members: from {} to {}", HumanCount(old), HumanCount(new)),
        _ => String::new(),
    };
    format!("{verb}: {}{records}{members}{}", describe_value(after), describe_expiry_changes(before, after))
}

fn describe_value(KeyState { head, value }: &KeyState) -> String {
    let kind = head.kind.name();
    match (head.kind, head.chunked, head.generation) {
        (_, Some(chunked), _) => format!("{kind} of {} bytes", HumanCount(chunked.len)),
        (_, None, Some(_)) => kind.to_owned(),
        (Kind::String, None, None) => format!("{kind} {}", quote_truncated(value, VALUE_BYTES_SHOWN)),
        (Kind::Json, None, None) => {
            format!("{kind} {}", quote_truncated(value.get(1..).unwrap_or_default(), VALUE_BYTES_SHOWN))
        }
        (_, None, None) => format!("{kind} of {} bytes", HumanCount(value.len() as u64)),
    }
}

/// Describes any change to a key's expiry time, and to the time at which the first of its hash fields expires.
fn describe_expiry_changes(before: Option<&KeyState>, after: &KeyState) -> String {
    let deadlines = |state: &KeyState| [state.head.expires_at_ms, state.head.members_expire_from_ms];
    let pairs = before.map_or([None; 2], deadlines).into_iter().zip(deadlines(after));
    let describe = |((old, new), name): ((Option<u64>, Option<u64>), &str)| {
        (old != new).then(|| format!("; {name} {}", new.map_or("removed".to_owned(), time)))
    };
    pairs.zip(["deadline", "next deadline of a field"]).filter_map(describe).collect()
}

/// Escapes a key name as a glob pattern. A zero byte becomes `?`, because a command-line argument cannot hold it.
fn escape_glob(name: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for &byte in name {
        // A leading dash would parse as a CLI flag.
        if b"*?[]\\".contains(&byte) || byte == b'-' && pattern.is_empty() {
            pattern.push(b'\\');
        }
        pattern.push(if byte == 0 { b'?' } else { byte });
    }
    pattern
}

/// Quotes arbitrary bytes as one shell word, using only printable characters.
fn shell_quote(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b":_./-,".contains(byte);
    match str::from_utf8(bytes).ok().filter(|text| printable(text) == *text) {
        Some(text) if !text.is_empty() && bytes.iter().all(is_plain) => text.to_owned(),
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        None => {
            // Quotes are escaped in octal too, so the word is harmless even in a shell without `$'...'` quoting.
            let escape =
                |byte: &u8| if is_plain(byte) { char::from(*byte).to_string() } else { format!("\\{byte:03o}") };
            format!("$'{}'", String::from_iter(bytes.iter().map(escape)))
        }
    }
}
