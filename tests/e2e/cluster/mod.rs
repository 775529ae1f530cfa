//! Planned changes of a cluster: members, ranges, placement and upgrades.

mod compatibility;
mod joining;
mod kernel;
mod membership;
mod placement;
mod planned_work;
pub(crate) mod ranges;
mod sites;
mod steering;
mod transfers;
mod upgrade;
