//! The first byte of every key: the part of the key space.

/// Records of one range, which never move to another.
pub const RANGE_LOCAL: u8 = 0x01;
/// Records about the cluster.
pub const SYSTEM: u8 = 0x02;
/// User data.
pub const USER: u8 = 0x03;
/// The receipts of KV.ONCE.
pub const RECEIPT: u8 = 0x04;
/// Scripts, functions and settings.
pub const LIBRARY: u8 = 0x05;
/// Changes, for clients that watch prefixes.
pub const FEED: u8 = 0x06;
/// The records of indexes for search.
pub const INDEX: u8 = 0x07;
