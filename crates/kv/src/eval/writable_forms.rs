//! [`WritableForms`]: tells commands which stored forms they may write.

use std::sync::atomic::{AtomicU32, Ordering};

/// The cluster's feature level, as far as this node knows it. It only rises. The default allows all forms of this build.
#[derive(Debug)]
pub struct WritableForms(AtomicU32);

impl Default for WritableForms {
    fn default() -> WritableForms {
        WritableForms::new(u32::MAX)
    }
}

impl WritableForms {
    /// Begins at this level.
    pub fn new(level: u32) -> WritableForms {
        WritableForms(AtomicU32::new(level))
    }

    /// Takes in a level that the cluster has reached.
    pub fn raise(&self, level: u32) {
        self.0.fetch_max(level, Ordering::Relaxed);
    }

    /// Whether the forms of this level may be written.
    #[inline]
    pub fn has(&self, level: u32) -> bool {
        self.0.load(Ordering::Relaxed) >= level
    }
}
