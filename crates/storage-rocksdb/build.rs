//! Compiles `src/trash.cc` against the headers of the RocksDB that is linked.

fn main() {
    let rocksdb = std::env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR").expect("librocksdb-sys tells where its sources are");
    println!("cargo::rerun-if-changed=src/trash.cc");
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        .include(format!("{rocksdb}/rocksdb/include"))
        .file("src/trash.cc")
        .compile("dstore-trash");
}
