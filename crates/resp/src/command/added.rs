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
        }
    };
}
