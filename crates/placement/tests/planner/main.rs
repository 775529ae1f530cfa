//! The planner in a simulated cluster.

mod only_range;
mod rules;
mod scale;
mod scenarios;
mod sites;
mod world;
