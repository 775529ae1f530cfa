//! [`ArchiveLosses`]: the flags with which the user of `dstore undo`, `backup events` or `backup history` accepts an archive that lacks
//! writes.

use clap::Args;
use dstore_backup::Period;
use dstore_client::outcome::Outcome;
use dstore_storage::date::time;

const CATCH_UP_ADVICE: &str = "see `dstore cluster status`, or start `dstore backup --follow` to catch up";

#[derive(Args, Clone, Copy)]
pub(crate) struct ArchiveLosses {
    /// Accept that the writes in a gap of the archive are unknown
    #[arg(long)]
    pub(crate) allow_gap: bool,

    /// Do not wait for the latest writes to reach the archive, and accept that they are unknown
    #[arg(long)]
    pub(crate) allow_unarchived: bool,
}

/// Where an archive ends.
#[derive(Clone, Copy)]
pub(crate) enum ArchiveEnd {
    /// At this time, in milliseconds since the Unix epoch; 0 if nothing is archived.
    At(u64),
    /// At a reset of the cluster's time. The archive's last time is a wrong date then, and says nothing about the writes that it lacks.
    Reset,
}

impl ArchiveLosses {
    /// The outcome of reading an archive that has these gaps and this end, if all writes until `needed_ms` matter. `unknown`
    /// names what the tool looks for, such as "deletions".
    pub(crate) fn judge(self, unknown: &str, gaps: &[Period], end: ArchiveEnd, needed_ms: u64) -> Outcome {
        let mut outcome = Outcome::complete();
        for gap in gaps {
            let (from, to) = (time(gap.from_ms), time(gap.to_ms));
            let what = format!("{unknown} from {from} to {to} UTC are unknown, because the archive has a gap");
            outcome.lacks_unless_accepted(what, "--allow-gap", self.allow_gap);
        }
        let (when, advice) = match end {
            ArchiveEnd::At(end_ms) if end_ms >= needed_ms => return outcome,
            ArchiveEnd::At(0) => ("of this cluster".to_owned(), CATCH_UP_ADVICE),
            ArchiveEnd::At(end_ms) => (format!("after {} UTC", time(end_ms)), CATCH_UP_ADVICE),
            ArchiveEnd::Reset => {
                ("after the reset of the cluster's time".to_owned(), "the archive in this place has ended there")
            }
        };
        let what = format!("{unknown} {when} are unknown, because they are NOT archived: {advice}");
        outcome.lacks_unless_accepted(what, "--allow-unarchived", self.allow_unarchived);
        outcome
    }
}
