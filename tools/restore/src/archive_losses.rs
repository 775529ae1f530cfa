//! [`ArchiveLosses`]: the flags with which the user of `dstore undo`, `backup events` or `backup history` accepts an archive that lacks
//! writes.

use clap::Args;
use dstore_backup::Period;
use dstore_client::outcome::Outcome;
use dstore_storage::date::time;

#[derive(Args, Clone, Copy)]
pub(crate) struct ArchiveLosses {
    /// Accept that the writes in a gap of the archive are unknown
    #[arg(long)]
    pub(crate) allow_gap: bool,

    /// Do not wait for the latest writes to reach the archive, and accept that they are unknown
    #[arg(long)]
    pub(crate) allow_unarchived: bool,
}

impl ArchiveLosses {
    /// The outcome of reading an archive that has these gaps and ends at `end_ms`, if all writes until `needed_ms` matter. `unknown`
    /// names what the tool looks for, such as "deletions".
    pub(crate) fn judge(self, unknown: &str, gaps: &[Period], end_ms: u64, needed_ms: u64) -> Outcome {
        let mut outcome = Outcome::complete();
        for gap in gaps {
            let (from, to) = (time(gap.from_ms), time(gap.to_ms));
            let what = format!("{unknown} from {from} to {to} UTC are unknown, because the archive has a gap");
            outcome.lacks_unless_accepted(what, "--allow-gap", self.allow_gap);
        }
        if end_ms < needed_ms {
            let when = if end_ms == 0 { "of this cluster".to_owned() } else { format!("after {} UTC", time(end_ms)) };
            let what = format!(
                "{unknown} {when} are unknown, because they are NOT archived: see `dstore cluster status`, or start \
                 `dstore backup --follow` to catch up"
            );
            outcome.lacks_unless_accepted(what, "--allow-unarchived", self.allow_unarchived);
        }
        outcome
    }
}
