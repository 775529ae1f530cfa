//! Numbers of parts that are no values.

/// Lower numbers are types of values.
pub(super) const TYPES_END: u8 = 0xF1;
/// From version 17 of Redis on.
pub(super) const NO_EVICTION: u8 = 0xF1;
/// From version 15 of Redis on.
pub(super) const HASH_TEMPLATE: u8 = 0xF2;
/// From version 13 of Redis on.
pub(super) const KEY_METADATA: u8 = 0xF3;
/// Only in Valkey's versions.
pub(super) const SLOT_IMPORT: u8 = 0xF3;
pub(super) const SLOT: u8 = 0xF4;
pub(super) const FUNCTIONS: u8 = 0xF5;
pub(super) const MODULE: u8 = 0xF7;
pub(super) const IDLE: u8 = 0xF8;
pub(super) const FREQUENCY: u8 = 0xF9;
pub(super) const ABOUT: u8 = 0xFA;
pub(super) const SIZES: u8 = 0xFB;
pub(super) const DEADLINE_MS: u8 = 0xFC;
pub(super) const DEADLINE_S: u8 = 0xFD;
pub(super) const DATABASE: u8 = 0xFE;
pub(super) const END: u8 = 0xFF;
