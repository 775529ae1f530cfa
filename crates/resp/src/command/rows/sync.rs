//! The row for `redis-cli --rdb`.

rows! {
    Sync "sync" 1 [ADMIN NOSCRIPT NO_ASYNC_LOADING NO_MULTI] @[]
        in Server("1.0.0", "O(N) in the size of all data", "Sends an .rdb file to `redis-cli --rdb`; replicas are refused");
}
