//! Tests of the core, which run it without sockets, disks or clocks.

#![allow(clippy::unwrap_used)] // tests fail by panicking

mod abuse;
mod basics;
mod caches;
mod channels;
mod cold;
mod connections;
mod cut_off;
mod databases;
mod discovery;
mod disk;
mod driver;
mod eviction;
mod followers;
mod gateway;
mod hot_keys;
mod invitations;
mod large_deletions;
mod libraries;
mod load;
mod long_reads;
mod long_writes;
mod lost_ranges;
mod membership;
mod non_members;
mod notifications;
mod operations;
mod order;
mod passwords;
mod placement;
mod primary;
mod range_operations;
mod recovery;
mod removals;
mod scripts;
mod settings;
mod slow_clients;
mod stale_users;
mod sweeps;
mod tenants;
mod thread_reads;
mod transactions;
mod upgrade;
mod users;
mod waiting;
