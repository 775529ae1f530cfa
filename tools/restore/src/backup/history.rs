//! `dstore backup history`: prints the changes of one key in the log archive, and the `dstore undo` commands that revert its largest loss and its last change.

mod compare;
mod loss;
mod name;
mod value;

use std::os::unix::ffi::OsStrExt;

use clap::Args;
use dstore_backup::{KeyChange, KeyHistoryItem, KeyState, Period, RemovalCause, Store};
use dstore_client::outcome::Outcome;
use dstore_config::terminal::say;
use dstore_kv::count_in_head;
use dstore_storage::date::time;
use dstore_transfer::ValueType;
use dstore_transfer::command::Key;
use dstore_transfer::command::quote_truncated;
use dstore_transfer::links::SELECT_BOTH_ADVICE;
use indicatif::HumanCount;

use self::compare::ComparisonBudget;
use self::loss::{Loss, LossFinder, expiry_stamp};
use self::value::KeyVersions;
use super::timeline::{
    ArchiveSelection, PlaceAndKey, describe_gap, describe_searched_period, escape_glob, show_archive_read_progress,
};
use crate::progress::ProgressLine;
use crate::restore::TimestampCutoff;

/// Maximum bytes of a string or JSON document that a key's history shows.
const VALUE_BYTES_SHOWN: usize = 40;

#[derive(Args)]
#[command(override_usage = "dstore backup history [OPTIONS] [PLACE] <KEY>")]
pub(super) struct ListKeyHistory {
    #[command(flatten)]
    archive: ArchiveSelection,

    #[command(flatten)]
    names: PlaceAndKey,

    /// Its database
    #[arg(long, value_name = "N", default_value_t = 0)]
    db: u8,
}

impl ListKeyHistory {
    pub(super) fn run(mut self) -> anyhow::Result<Outcome> {
        let ((store, period), mut line) = (self.archive.open(self.names.place()?.as_ref())?, ProgressLine::new());
        let name = &self.choose_name(&store, period)?[..];
        let (mut changes, mut last, mut gaps) = (0, None, Vec::new());
        let key = Key { database: self.db.into(), name: name.to_vec().into() };
        let (mut budget, mut losses) = (ComparisonBudget::default(), LossFinder::default());
        let extent =
            store.read_key_history(&self.archive.cluster_id, (self.db, name), period, &mut |item| match item {
                KeyHistoryItem::Progress(ms) => show_archive_read_progress(&mut line, ms),
                KeyHistoryItem::Gap(gap) => {
                    line.print_message(&describe_gap(gap));
                    gaps.push(gap);
                }
                KeyHistoryItem::Backup(ms, state) => {
                    let state = state.map(|state| describe_value(&state) + &describe_expiry_changes(None, &state));
                    line.print_message(&format!(
                        "{}  in the backup: {}",
                        time(ms),
                        state.as_deref().unwrap_or("no such key")
                    ));
                }
                KeyHistoryItem::Change(change, records) => {
                    let at = time(change.stamp.ms());
                    let before = TimestampCutoff::before(expiry_stamp(&change).unwrap_or(change.stamp));
                    let versions = KeyVersions::new(&key, records);
                    losses.add_change(&change, &versions);
                    let details = budget.describe(&change, &versions, records);
                    let (what, details) =
                        (describe_change(&change), details.iter().map(|detail| format!("\n    {detail}")));
                    line.print_message(&format!(
                        "{at}  {what}  (before it: --to '{before}'){}",
                        String::from_iter(details)
                    ));
                    changes += 1;
                    last = Some(change);
                }
            })?;
        drop(line);
        say(&format!(
            "{}; {} changes in database {}\n",
            describe_searched_period(extent.searched),
            HumanCount(changes),
            self.db
        ));
        self.print_undo_commands(name, losses.largest, last.as_deref());
        let mut outcome = self.archive.judge_search(extent.searched, &gaps);
        if !extent.has_existed {
            let name = quote_truncated(name, usize::MAX);
            outcome.lacks(format!(
                "the archive has no key {name} in database {}: check the name, --db and --since",
                self.db
            ));
        }
        Ok(outcome)
    }

    /// The key that the argument stands for: the key of exactly that name if the archive has one, and otherwise the key that the tools
    /// print in this way.
    fn choose_name(&self, store: &Store, period: Period) -> anyhow::Result<Vec<u8>> {
        let given = self.names.key().as_bytes();
        Ok(match name::unquote(given).filter(|unquoted| unquoted != given) {
            Some(unquoted)
                if !store
                    .read_key_history(&self.archive.cluster_id, (self.db, given), period, &mut |_| ())?
                    .has_existed =>
            {
                unquoted
            }
            _ => given.to_vec(),
        })
    }

    fn print_undo_commands(&self, name: &[u8], loss: Option<Loss>, last: Option<&KeyChange>) {
        let pattern = escape_glob(name);
        let undo = |mistake| self.archive.undo_command_line(mistake, Some(self.db), Some(&pattern));
        if let Some(Loss { stamp, end, is_expiry, .. }) = loss {
            let (what, flag) = match is_expiry {
                true => ("what has expired at", " --persist-expired"),
                false => ("the largest loss, which began at", ""),
            };
            if last.and_then(|last| last.after.as_ref()).is_some_and(|now| !ValueType::of(now.head.kind).is_mergeable())
            {
                say(
                    "this type cannot be merged: add --into-db N for a copy of the old value, or put --overwrite in place of --keep-after to replace the key\n",
                );
            }
            if last
                .and_then(|last| last.after.as_ref().or(last.before.as_ref()))
                .is_some_and(|it| ValueType::of(it.head.kind).has_links)
            {
                say(&format!("{SELECT_BOTH_ADVICE}\n"));
            }
            say(&format!("to get back {what} {}:\n  {} --merge{flag}\n", time(stamp.ms()), undo(stamp..=end)));
        }
        let Some(last) = last.filter(|last| loss.is_none_or(|loss| loss.end != last.end)) else { return };
        let has_expired = last.removal == Some(RemovalCause::Expired) || expiry_stamp(last).is_some();
        if last.before.is_some() && !has_expired {
            let flag = if last.after.is_some() { " --overwrite" } else { "" };
            say(&format!("to undo the last one:\n  {}{flag}\n", undo(last.stamp..=last.end)));
        }
    }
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
    let count = |KeyState { head, value }: &KeyState| count_in_head(head, value);
    let noun = ValueType::of(after.head.kind).element_noun;
    let members = match [before, Some(after)].map(|state| count(state?)) {
        [Some(old), Some(new)] if old != new => format!("; {noun}: from {} to {}", HumanCount(old), HumanCount(new)),
        _ => String::new(),
    };
    format!("{verb}: {}{records}{members}{}", describe_value(after), describe_expiry_changes(before, after))
}

fn describe_value(KeyState { head, value }: &KeyState) -> String {
    let kind = head.kind.name();
    match (ValueType::of(head.kind).text_behind_head(value), head.chunked, head.generation) {
        (_, Some(chunked), _) => format!("{kind} of {} bytes", HumanCount(chunked.len)),
        (_, None, Some(_)) => kind.to_owned(),
        (Some(text), None, None) => format!("{kind} {}", quote_truncated(text, VALUE_BYTES_SHOWN)),
        (None, None, None) => format!("{kind} of {} bytes", HumanCount(value.len() as u64)),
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
