//! The rows with which an export moves keys to another server.

rows! {
    KvPause "kv.pause" -2 [ADMIN NOSCRIPT NO_MULTI] @[CONNECTION]
        needs("client|pause", "client|unpause", "client|kill")
        does(MATCHES) in Connection("0.3.0", "O(N) in the number of connections", "Makes the writes to some keys wait, for `dstore export`")
        args("operation(BEGIN|END|DISCONNECT) arg:string?*");
    KvReceipt "kv.receipt" 6 [WRITE DENYOOM ADMIN NOSCRIPT NO_MULTI] @[] keys(1, 1, 1: RW UPDATE)
        needs("restore", "acl|setuser")
        in Generic("0.3.0", "O(1)", "Adds a receipt of KV.ONCE from another cluster, for `dstore export`")
        args("key id:string user:string record:string db:integer");
}
