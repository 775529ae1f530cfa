//! Reads the changed keys from the log of an unsplit cluster. This file goes with level 20.

use anyhow::{Context, bail, ensure};
use dstore_resp_client::{Client, has_error_code};
use dstore_transfer::changes::ChangeSink;

use super::{LogPositions, NODE_LAG_TIMEOUT, decode_entries};
use crate::level_20::{SHARDED_ERROR_CODE, begin_snapshot, check_no_recovery_since_term, fetch_range_start_keys};
use crate::log_source::fetch_log_entries;

/// Makes the node hand out the records of its only range. Returns false once the cluster has split.
pub(super) fn freeze_only_range(client: &mut Client) -> anyhow::Result<bool> {
    let ranges = match fetch_range_start_keys(client) {
        Err(error) if has_error_code(&error, SHARDED_ERROR_CODE) => return Ok(false),
        ranges => ranges?,
    };
    let [(range, _)] = ranges[..] else { bail!("it does not name one range") };
    begin_snapshot(client, range).map(|_| true)
}

impl LogPositions {
    /// The position at the end of the only log. None once the cluster has split.
    pub(super) fn at_end_of_only_log(client: &mut Client) -> anyhow::Result<Option<LogPositions>> {
        match LogPositions::at_end_of_single_range(client) {
            Err(error) if has_error_code(&error, SHARDED_ERROR_CODE) => Ok(None),
            positions => positions.map(Some),
        }
    }

    /// Reads the only log to its end. Returns false once the cluster has split.
    pub(super) fn read_only_log(&mut self, client: &mut Client, sink: &mut ChangeSink<'_>) -> anyhow::Result<bool> {
        if self.single_range_stamp.is_none() {
            return Ok(false);
        }
        match self.read_single_range(client, sink) {
            Err(error) if has_error_code(&error, SHARDED_ERROR_CODE) => {
                // The term that is known is that of the first position, not of the last entry.
                self.terms.clear();
                self.single_range_stamp = None;
                Ok(false)
            }
            read => read.map(|()| true),
        }
    }

    fn at_end_of_single_range(client: &mut Client) -> anyhow::Result<LogPositions> {
        let [(range, _)] = fetch_range_start_keys(client)?[..] else { bail!("it does not name one range") };
        // Only the start of a backup tells the position of a single range.
        let [index, term, stamp] = begin_snapshot(client, range)?;
        client.call(&["KV.BACKUP", "END"])?;
        let (indexes, terms) = ([(range.0, index)].into(), [(range.0, term)].into());
        Ok(LogPositions { indexes, terms, single_range_stamp: Some(stamp) })
    }

    fn read_single_range(&mut self, client: &mut Client, sink: &mut ChangeSink<'_>) -> anyhow::Result<()> {
        let range = *self.indexes.keys().next().context("there is no range")?;
        let newest: u64 = client.call_text(&["KV.STAMP"])?.parse()?;
        let mut end = self.end_of(range).context("there is no range")?;
        // This also fails after the first split, from which on the timestamp is not that of this log.
        check_no_recovery_since_term(client, range, end.term)?;
        while self.single_range_stamp < Some(newest) {
            let (_, entries) = fetch_log_entries(client, "LOG", end, NODE_LAG_TIMEOUT)?;
            ensure!(!entries.is_empty(), "it sent no entry");
            for record in decode_entries(&entries)? {
                let (index, entry) = record?;
                self.advance((range, index), entry.as_ref(), sink)?;
                self.single_range_stamp = self.single_range_stamp.max(entry.map(|entry| entry.last_stamp.as_u64()));
                end.index = index;
            }
        }
        Ok(())
    }
}
