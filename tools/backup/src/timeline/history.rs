//! [`Store::read_key_history`] reconstructs the changes of one key from backups and the archived log. Garbage collection, which
//! clients cannot see, is not reported as a change.

use bytes::Bytes;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Generation, Stamp, key};
use dstore_transfer::ValueType;

use super::effects::{KeyEffect, KeyEffectDecoder, RemovalCause};
use super::key_records::KeyRecords;
use super::walk::{ArchiveItem, Period, walk_archive};
use crate::manifest::Manifest;
use crate::store::Store;

/// A key's main record: its metadata, and its value if that is stored inline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// The key's type and expiry times.
    pub head: Head,
    /// The bytes of the key's main record that follow its metadata header. For a small value, this is the whole value.
    pub value: Bytes,
}

/// What one log entry has done to a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    /// The timestamp of the change.
    pub stamp: Stamp,
    /// The effective timestamp of its log entry. For a cross-range transaction, it is later than `stamp`.
    pub end: Stamp,
    /// The key's state before the change; none if it did not exist.
    pub before: Option<KeyState>,
    /// The key's state after the change; none if it was removed.
    pub after: Option<KeyState>,
    /// Why the log entry removed the key; `None` if it did not. The key may still exist afterwards, because the same entry can recreate it.
    pub removal: Option<RemovalCause>,
    /// The number of a large value's separately stored records (members, pages or chunks) that were written.
    pub records_written: u64,
    /// The number of a large value's separately stored records (members, pages or chunks) that were removed.
    pub records_removed: u64,
}

/// One item of a key's history.
#[derive(Debug)]
pub enum KeyHistoryItem<'a> {
    /// The time of a backup, and the key's state in that backup. This item appears at the start of the history and after a gap in the
    /// archive.
    Backup(u64, Option<KeyState>),
    /// A log entry has changed the key. The records have its values before and after.
    Change(Box<KeyChange>, &'a KeyRecords),
    /// The writes of this period are not archived.
    Gap(Period),
    /// A progress report: the scan of the archive has reached this time.
    Progress(u64),
}

/// What a search for a key's history has covered.
#[derive(Clone, Copy, Debug)]
pub struct KeyHistoryExtent {
    /// The part of the requested period that the backups and their archived logs cover.
    pub searched: Period,
    /// Whether the key was seen at all, in that period or in the backup and the log around it.
    pub has_existed: bool,
}

impl KeyState {
    fn decode(record: &[u8]) -> anyhow::Result<KeyState> {
        let head = Head::decode(record)?;
        Ok(KeyState { head, value: head.into_value(Bytes::copy_from_slice(record)) })
    }
}

impl Store {
    /// Calls `take` with each item of a key's history, oldest first.
    ///
    /// # Errors
    ///
    /// The archive cannot be read, or covers no part of the period.
    pub fn read_key_history(
        &self,
        cluster_id: &str,
        (db, name): (u8, &[u8]),
        period: Period,
        take: &mut dyn FnMut(KeyHistoryItem<'_>),
    ) -> anyhow::Result<KeyHistoryExtent> {
        let (data_key, mut effects, mut state) = (key::encode(db, name), KeyEffectDecoder::default(), None);
        let (mut records, mut has_existed) = (KeyRecords::new(data_key.clone()), false);
        let searched = walk_archive(self, cluster_id, period, &mut |step| {
            match step {
                ArchiveItem::Backup(backup) => {
                    effects = KeyEffectDecoder::default();
                    records = self.key_records_in_backup(backup, &data_key)?;
                    state = records.current().get(&data_key).map(|head| KeyState::decode(head)).transpose()?;
                    has_existed |= state.is_some();
                    if period.contains(backup.snapshot_time_ms()) {
                        take(KeyHistoryItem::Backup(backup.snapshot_time_ms(), state.clone()));
                    }
                }
                ArchiveItem::Entry(range, entry) => {
                    take(KeyHistoryItem::Progress(entry.effective.ms()));
                    records.apply(&entry.entry.ops);
                    if let Some(change) = key_change_from_effects(
                        &data_key,
                        state.as_ref(),
                        &effects.decode_stamped_effects(range, &entry)?,
                    )? {
                        has_existed = true;
                        state.clone_from(&change.after);
                        if period.contains(change.stamp.ms()) {
                            take(KeyHistoryItem::Change(
                                Box::new(KeyChange { end: entry.effective, ..change }),
                                &records,
                            ));
                        }
                    }
                }
                ArchiveItem::Gap(gap) => take(KeyHistoryItem::Gap(gap)),
            }
            Ok(())
        })?;
        Ok(KeyHistoryExtent { searched, has_existed })
    }

    fn key_records_in_backup(&self, backup: &Manifest, data_key: &Bytes) -> anyhow::Result<KeyRecords> {
        let end = key::prefix_successor(data_key).expect("a user key begins with tag 0x03");
        let (span, mut records) = (data_key.clone()..Bytes::from(end), KeyRecords::new(data_key.clone()));
        for range in &backup.ranges {
            if range.spans().map_err(anyhow::Error::msg)?.contain(data_key) {
                self.read_spans::<anyhow::Error>(range, std::slice::from_ref(&span), |key, record| {
                    records.load(key, record);
                    Ok(())
                })?;
            }
        }
        Ok(records)
    }
}

/// Combines the effects of one log entry into a single change of the key `data_key`. Returns `None` if the entry does not change that key.
fn key_change_from_effects(
    data_key: &[u8],
    before: Option<&KeyState>,
    effects: &[(Stamp, KeyEffect<'_>)],
) -> anyhow::Result<Option<KeyChange>> {
    let mut change = KeyChange { before: before.cloned(), after: before.cloned(), ..KeyChange::default() };
    let mut first = None;
    for (stamp, effect) in effects {
        match effect {
            KeyEffect::Written { key, record } if *key == data_key => change.after = Some(KeyState::decode(record)?),
            KeyEffect::Removed { key, cause } if *key == data_key => {
                (change.after, change.removal) = (None, Some(*cause))
            }
            KeyEffect::Flushed { span, .. } if span.contains(&data_key) && change.after.is_some() => {
                (change.after, change.removal) = (None, Some(RemovalCause::Flushed));
            }
            _ => continue,
        }
        first.get_or_insert(*stamp);
    }
    // Ignore garbage collection, which clients cannot see. It deletes records left over from the key's earlier values, and a sorted set's
    // unused pages.
    let head = change
        .after
        .as_ref()
        .map(|state| state.head)
        .filter(|it| first.is_some() || !ValueType::of(it.kind).leaves_unused_records);
    let generation = head.and_then(|head| head.sub_records());
    for (stamp, effect) in effects {
        if let KeyEffect::SubRecord { key, sub, is_removed } = effect
            && *key == data_key
            && Generation::decode(sub).is_some_and(|(own, _)| Some(own) == generation)
        {
            change.records_removed += u64::from(*is_removed);
            change.records_written += u64::from(!is_removed);
            first.get_or_insert(*stamp);
        }
    }
    Ok(first.map(|stamp| KeyChange { stamp, ..change }))
}
