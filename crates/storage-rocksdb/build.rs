//! Compiles the C++ files in `src` against the headers of the RocksDB that is linked.

// These only pin features: see `Cargo.toml`.
use {either as _, regex as _, syn as _};

const SOURCES: [&str; 5] = ["src/files.cc", "src/guard.cc", "src/nonblocking.cc", "src/samples.cc", "src/trash.cc"];

fn main() {
    let rocksdb = std::env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR").expect("librocksdb-sys tells where its sources are");
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
    }
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        // As in the library: the headers' classes must be the same on both sides.
        .define("NDEBUG", None)
        .include(format!("{rocksdb}/rocksdb/include"))
        .files(SOURCES)
        .compile("dstore-rocksdb");
}
