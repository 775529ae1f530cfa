//! [`Options`]: what determines a run.

use std::time::Instant;

use crate::feature::{FeatureSet, Forced};
use crate::narrow::Narrow;
use crate::random::Streams;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed, which determines everything.
    pub seed: u64,
    /// Whether to print the trace.
    pub trace: bool,
    /// An arbitrary instant, the same for all runs of a process.
    pub epoch: Instant,
    /// The restrictions of the seed.
    pub narrow: Narrow,
    /// The planted bug of every node.
    #[cfg(feature = "planted")]
    pub planted: Option<crate::planted::Bug>,
}

impl Options {
    /// The features of the run, without running it.
    pub fn features(&self) -> FeatureSet {
        FeatureSet::draw(&mut Streams::new(self.seed), self.forced())
    }

    /// The features that the seed does not decide.
    pub(crate) fn forced(&self) -> Forced {
        let mut forced = Forced::new();
        #[cfg(feature = "planted")]
        forced.extend(self.planted.into_iter().flat_map(crate::planted::Bug::features));
        forced.extend(&self.narrow.features);
        forced
    }
}
