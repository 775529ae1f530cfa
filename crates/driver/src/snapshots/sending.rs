//! [`Sender`]: all outgoing snapshots. They take turns, piece by piece, within one budget.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_node::is_urgent_snapshot;
use dstore_rpc::driver::{Host, Rpc, StreamEvent};
use dstore_storage::snapshot::Export;

use super::budget::Budget;
use super::outgoing::Outgoing;
use super::{Action, Actions, SnapshotJob};

/// See the [module](self).
#[derive(Default)]
pub(super) struct Sender {
    /// With their numbers, in the order of their next turns. The core bounds them.
    transfers: VecDeque<(u64, Outgoing)>,
    budget: Budget,
    /// Urgent snapshots are charged to both budgets, and wait only for this one.
    urgent_budget: Budget,
}

impl Sender {
    pub(super) fn is_idle(&self) -> bool {
        self.transfers.is_empty()
    }

    pub(super) fn add(&mut self, transfer: u64, outgoing: Outgoing) {
        self.transfers.push_back((transfer, outgoing));
    }

    /// Ends the transfers for which `check` fails.
    pub(super) fn retain<H: Host>(
        &mut self,
        rpc: &mut Rpc<H>,
        now: Instant,
        out: &mut Actions,
        mut check: impl FnMut(&mut Rpc<H>, u64, &mut Outgoing) -> Result<(), &'static str>,
    ) {
        self.transfers.retain_mut(|(transfer, outgoing)| {
            let Err(why) = check(rpc, *transfer, outgoing) else { return true };
            outgoing.cancel(rpc, now, why);
            out.push_back(Action::Sent(*transfer, Err(why.to_owned())));
            false
        });
    }

    /// Sends what credit and budget allow, and reads more. Returns how long the budget makes it wait.
    pub(super) fn pump(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        bytes_per_second: u64,
        out: &mut Actions,
    ) -> Option<Duration> {
        self.budget.refill(now, bytes_per_second);
        self.urgent_budget.refill(now, bytes_per_second);
        let mut next = 0;
        while let Some((_, outgoing)) = self.transfers.get_mut(next) {
            let is_urgent = is_urgent_snapshot(outgoing.range());
            let budget = if is_urgent { &self.urgent_budget } else { &self.budget };
            if budget.wait().is_none()
                && let Some(bytes) = outgoing.send_piece(rpc, now)
            {
                self.budget.charge(bytes);
                self.urgent_budget.charge(if is_urgent { bytes } else { 0 });
                let served = self.transfers.remove(next);
                self.transfers.extend(served);
            } else {
                next += 1;
            }
        }
        for (transfer, outgoing) in &mut self.transfers {
            outgoing.maybe_end(rpc, now);
            out.extend(outgoing.poll_read().map(|export| Action::Start(SnapshotJob::Export(*transfer, export))));
        }
        self.urgent_budget.wait().or(self.budget.wait())
    }

    pub(super) fn handle_read(&mut self, transfer: u64, export: Export, chunk: Option<Bytes>) {
        if let Some((_, outgoing)) = self.transfers.iter_mut().find(|(number, _)| *number == transfer) {
            outgoing.handle_read(export, chunk);
        }
    }

    /// Ignores the streams of others.
    pub(super) fn handle_stream(
        &mut self,
        rpc: &mut Rpc<impl Host>,
        now: Instant,
        event: &StreamEvent,
        out: &mut Actions,
    ) {
        match event {
            StreamEvent::Chunk { stream, body, .. } => self.retain(rpc, now, out, |_, _, outgoing| {
                if outgoing.stream() == Some(*stream) { outgoing.handle_answer(body) } else { Ok(()) }
            }),
            StreamEvent::Writable(_) => {}
            StreamEvent::Closed(stream, result) => self.transfers.retain_mut(|(transfer, outgoing)| {
                let goes_on = outgoing.stream() != Some(*stream)
                    || result.as_ref().is_err_and(|status| outgoing.survives(now, status));
                if !goes_on {
                    out.push_back(Action::Sent(*transfer, result.clone().map_err(|status| status.to_string())));
                }
                goes_on
            }),
        }
    }
}
