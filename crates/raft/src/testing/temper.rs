//! [`Temper`]: the fault rates of a seed of the explorer.

use dstore_numbers::SplitMix64;

/// The fault rates of a seed: some runs are calm, others harsh, each in its own way.
pub(super) struct Temper {
    pub(super) loss_percent: u64,
    pub(super) duplicate_percent: u64,
    /// Percentage of deliveries that pick any message instead of the oldest.
    pub(super) reorder_percent: u64,
    pub(super) disk_weight: u64,
    pub(super) apply_weight: u64,
    pub(super) crash_weight: u64,
    pub(super) pause_weight: u64,
    pub(super) cut_weight: u64,
    pub(super) change_weight: u64,
    pub(super) transfer_weight: u64,
    pub(super) compact_weight: u64,
    pub(super) recover_weight: u64,
    pub(super) propose_weight: u64,
    pub(super) campaign_weight: u64,
    pub(super) scheme_weight: u64,
    /// Percentage of new leaders that are cut off or crash soon after.
    pub(super) doom_percent: u64,
    /// Percentage of writes of a term or vote at which the node crashes and restarts at once.
    pub(super) stumble_percent: u64,
    /// Percentage of messages that are delayed for a long time.
    pub(super) delay_percent: u64,
    pub(super) lease_reads: bool,
    pub(super) step_millis_max: u64,
}

impl Temper {
    pub(super) fn new(r: &mut SplitMix64) -> Temper {
        let mut one_of = |choices: [u64; 4]| choices[r.below(4) as usize];
        Temper {
            loss_percent: one_of([0, 1, 5, 20]),
            duplicate_percent: one_of([0, 1, 5, 10]),
            reorder_percent: one_of([0, 0, 20, 100]),
            disk_weight: one_of([10, 20, 30, 60]),
            apply_weight: one_of([5, 10, 20, 30]),
            crash_weight: one_of([0, 3, 10, 30]),
            pause_weight: one_of([0, 3, 10, 30]),
            cut_weight: one_of([0, 3, 10, 30]),
            change_weight: one_of([0, 5, 10, 40]),
            transfer_weight: one_of([0, 2, 8, 30]),
            compact_weight: one_of([0, 5, 20, 60]),
            recover_weight: one_of([5, 15, 40, 100]),
            propose_weight: one_of([3, 20, 80, 160]),
            campaign_weight: one_of([0, 3, 10, 30]),
            scheme_weight: one_of([0, 3, 10, 30]),
            doom_percent: one_of([0, 0, 30, 80]),
            stumble_percent: one_of([0, 0, 5, 20]),
            delay_percent: one_of([0, 0, 1, 3]),
            lease_reads: one_of([0, 1, 1, 1]) == 1,
            step_millis_max: one_of([10, 20, 40, 80]),
        }
    }
}
