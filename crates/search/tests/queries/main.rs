//! Definitions and searches, where the recorded replies of Redis cannot judge: limits, budgets, models and deliberate differences.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops")]

mod aggregations;
mod behaviour;
mod chinese;
mod costs;
mod counted;
mod folding;
mod hybrid;
mod json_vectors;
mod limits;
mod neighbours;
mod offsets;
mod properties;
mod redis_8;
mod saved;
mod shapes;
mod skipping;
mod support;
mod vector_ranges;
