//! The planner in a simulated cluster.

mod rules;
mod scale;
mod scenarios;
mod sites;
mod world;
