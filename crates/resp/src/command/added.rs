//! The last rows of the command table. A new command goes to the end, so that the ids of the others keep their numbers.

/// Builds the command table from the given rows and these.
macro_rules! with_added {
    ($($rows:tt)*) => {
        commands! {
            $($rows)*

            WaitAof "waitaof" 4 [NOSCRIPT] @[CONNECTION]
                by Gateway in Generic("7.2.0", "O(1)", "Waits until the writes of the connection are on disks, and counts these")
                args("numlocal:integer numreplicas:integer timeout:integer")
                tips("request_policy:all_shards", "response_policy:agg_min");
            KvSharding "kv.sharding" -2 [ADMIN NOSCRIPT NO_MULTI] @[]
                in Server("0.1.0", "O(N) in the number of ranges", "Lists, splits and merges ranges, for `dstore cluster`")
                args("operation(RANGES|ENABLE|SPLIT|MERGE) db:integer? key:string? plan:integer?");
            KvOrder "kv.order" 2 [NOSCRIPT LOADING STALE FAST NO_MULTI] @[CONNECTION]
                in Connection("0.1.0", "O(1)", "Sets whether the connection's pipelines keep their order over all keys, or only for each key")
                args("order(ALL|KEY)");
        }
    };
}
