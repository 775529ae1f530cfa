//! The row for merging an older copy into a stream.

rows! {
    KvXMerge "kv.xmerge" -4 [WRITE DENYOOM] @[STREAM] keys(1, 1, 1: RW INSERT)
        needs("xadd", "xsetid", "xgroup|create", "xgroup|createconsumer", "xgroup|setid", "xclaim")
        in Stream("0.1.0", "O(N) in the number of groups", "Adds a missing entry, group, consumer or pending entry to a stream")
        args("key part(STREAM|POSITION|ENTRY|GROUP|CONSUMER|PENDING) arg:string*");
}
