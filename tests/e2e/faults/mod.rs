//! Nodes under faults: kills, partitions, power loss, and disks that fail, fill or go back in time.

mod damage;
mod disks;
mod failover;
mod held_reads;
mod lost_ranges;
mod power_loss;
mod rollback;
mod space;
mod wrong_date;
