//! The tests of this crate: golden scripts, a dumb model, and the real Redis.

// Comparing with a real Redis takes a process and a socket.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// A test that cannot go on stops.
#![allow(clippy::unwrap_used)]

mod arrays;
mod block;
mod bloom_model;
mod bulk;
mod collections;
mod counts;
mod cursors;
mod dead_spans;
mod differential;
mod differential_arrays;
mod differential_collections;
mod differential_streams;
mod differential_vector_sets;
mod events;
mod failures;
mod fusion;
mod golden;
mod indexes;
mod json;
mod json_model;
mod json_pages;
mod long_replies;
mod loops;
mod many_items;
mod member_pages;
mod meter;
mod model;
mod older_forms;
mod partial_reads;
mod patches;
mod recorded;
mod redis;
mod scripts;
mod search_extras;
mod search_settings;
mod shortcuts;
mod sketches;
mod stream_merges;
mod streams;
mod support;
mod time_series;
mod time_series_exact;
mod time_series_model;
mod time_series_parts;
mod vector_filters;
mod vector_requests;
mod vector_sets;
mod whole_hashes;
