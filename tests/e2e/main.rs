//! The tests that need no time of their own: most of what they do is wait, so several of them run side by side.

mod backup;
mod cli;
mod cluster;
mod commands;
mod faults;
mod security;
