//! The tests that need no time of their own: most of what they do is wait, so several of them run side by side.

mod access;
mod backup;
mod bucket;
mod cli;
mod clients;
mod cluster;
mod collections;
mod compatibility;
mod debian;
mod debug;
mod demo;
mod differential;
mod disks;
mod examples;
mod hostile;
mod import;
mod joining;
mod kernel;
mod languages;
mod membership;
mod messages;
mod power_loss;
mod tls;
mod tools;
mod upgrade;
mod waiting;
