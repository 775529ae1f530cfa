//! The row for the sizes of keys.

rows! {
    KvSizes "kv.sizes" -3 [READONLY] @[KEYSPACE]
        needs("scan", "type", "memory|usage")
        does(WALKS SPANS) in Generic("0.1.0", "O(N) in the count", "Gives the next keys from a start on, with their types and sizes")
        args("start:string end:string COUNT=count:integer?");
}
