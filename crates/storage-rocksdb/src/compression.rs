//! [`Compression`]: the codec of the bottom level, which holds nine tenths of the data.

use std::fs;
use std::path::Path;

use rocksdb::{DBCompressionType, Options};

/// The fastest level that still codes single bytes by their frequency. Compactions must keep up with writes on one thread.
const ZSTD_LEVEL: i32 = 1;
/// RocksDB's default.
const ZSTD_WINDOW_BITS: i32 = -14;

/// The codec of the bottom level. Files of either are always readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Reads and compactions take less processor time.
    Lz4,
    /// Files are smaller.
    Zstd,
}

impl Compression {
    /// The codec with which the database at `path` was last open, by RocksDB's newest file of options. In doubt it is zstd, which
    /// makes no file grow.
    pub(crate) fn of_directory(path: &Path) -> Compression {
        let numbered = fs::read_dir(path).into_iter().flatten().flatten().filter_map(|entry| {
            Some((entry.file_name().to_str()?.strip_prefix("OPTIONS-")?.parse::<u64>().ok()?, entry.path()))
        });
        let text = numbered.max().and_then(|(_, newest)| fs::read_to_string(newest).ok()).unwrap_or_default();
        if text.contains("bottommost_compression=kLZ4Compression") { Compression::Lz4 } else { Compression::Zstd }
    }

    pub(crate) fn apply_to(self, options: &mut Options) {
        let is_zstd = self == Compression::Zstd;
        options.set_bottommost_compression_type(if is_zstd { DBCompressionType::Zstd } else { DBCompressionType::Lz4 });
        // With a level, RocksDB would choose LZ4HC, which is several times slower.
        options.set_bottommost_compression_options(ZSTD_WINDOW_BITS, ZSTD_LEVEL, 0, 0, is_zstd);
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::{Engine, Reader, WriteOp};

    use super::Compression::{Lz4, Zstd};
    use super::*;
    use crate::{RocksEngine, RocksOptions};

    #[test]
    fn a_new_directory_gets_lz4_and_any_other_keeps_its_codec_until_another_is_chosen() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join("data");
        let keys = Vec::from_iter((0..5_000u64).map(|number| format!("key:{number:06}")));
        // Few different bytes, and no repeated strings: only zstd gains much.
        let value = |key: usize| {
            String::from_iter((0..20).map(|at| format!("{:o}", (key * 20 + at).wrapping_mul(0x9e37_79b9_7f4a_7c15))))
        };
        let mut sizes = Vec::new();
        for (compression, expected) in [(None, Lz4), (Some(Zstd), Zstd), (None, Zstd), (Some(Lz4), Lz4), (None, Lz4)] {
            let engine =
                RocksEngine::open(&path, &RocksOptions { compression, ..RocksOptions::default() }).expect("open");
            assert_eq!(Compression::of_directory(&path), expected);
            assert_eq!(engine.get(b"key:000007").expect("get"), (!sizes.is_empty()).then(|| value(7).into()));
            // The second file overlaps the first, so the compaction cannot just move it.
            for _ in 0..2 {
                let put =
                    |(at, key): (usize, &String)| WriteOp::Put { key: key.clone().into(), value: value(at).into() };
                engine
                    .write(&Vec::from_iter(keys.iter().enumerate().map(put)))
                    .and_then(|()| engine.flush())
                    .expect("write");
            }
            engine.database().db.compact_range_cf(engine.database().data(), None::<&[u8]>, None::<&[u8]>);
            sizes.push(engine.stats().disk_bytes);
        }
        assert!(sizes[1].max(sizes[2]) < sizes[0].min(sizes[3]).min(sizes[4]) / 4 * 3, "{sizes:?}");
    }
}
