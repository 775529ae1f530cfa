//! Rows that came with the commands of Redis 8.

rows! {
    WaitAof "waitaof" 4 [BLOCKING] @[CONNECTION]
        by Gateway in Generic("7.2.0", "O(1)", "Waits until the writes of the connection are on disks, and counts these")
        args("numlocal:integer numreplicas:integer timeout:integer")
        tips("request_policy:all_shards", "response_policy:agg_min");
    KvSharding "kv.sharding" -2 [ADMIN NOSCRIPT NO_MULTI] @[]
        needs("cluster", "cluster|addslots", "cluster|delslots", "cluster|setslot") does(GRANTED_BY_NAME)
        in Server("0.1.0", "O(N) in the number of ranges", "Lists, splits and merges ranges, for `dstore cluster`")
        args("operation(RANGES|CROSSINGS|ENABLE|SPLIT|MERGE) db:integer? key:string? plan:integer?");
    KvOrder "kv.order" 2 [NOSCRIPT LOADING STALE FAST NO_MULTI] @[CONNECTION]
        in Connection("0.1.0", "O(1)", "Sets whether the connection's pipelines keep their order over all keys, or only for each key")
        args("order(ALL|KEY)");
    DelEx "delex" -2 [WRITE FAST] @[STRING] keys(1, 1, 1: RW DELETE VARIABLE_FLAGS)
        does(REMOVES) in String("8.4.0", "O(N) in the length of the value", "Deletes a key, if its value meets a condition")
        args(
            "key condition(IFEQ=ifeq-value:string|IFNE=ifne-value:string|IFDEQ=ifdeq-digest:integer|",
            "IFDNE=ifdne-digest:integer)?"
        );
    Digest "digest" 2 [READONLY FAST] @[STRING] keys(1, 1, 1: RO ACCESS)
        in String("8.4.0", "O(N) in the length of the value", "Gives a hash of the value of a key")
        args("key");
    IncrEx "increx" -2 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW ACCESS UPDATE)
        in String("8.8.0", "O(1)", "Adds to the number a key holds, within bounds, and sets its expiry")
        args(
            "key increment(BYFLOAT=float:double|BYINT=integer:integer)? SATURATE? LBOUND=lowerbound:string? ",
            "UBOUND=upperbound:string? expiration(EX=seconds:integer|PX=milliseconds:integer|",
            "EXAT=unix-time-seconds:unix-time|PXAT=unix-time-milliseconds:unix-time|PERSIST)? ENX?"
        );
    SwapDb "swapdb" 3 [WRITE FAST] @[KEYSPACE DANGEROUS]
        does(WALKS) by Range in Server("4.0.0", "O(N) in the size of both databases", "Exchanges the keys of two databases")
        args("index1:integer index2:integer");
    RestoreAsking "restore-asking" -4 [WRITE DENYOOM ASKING] @[KEYSPACE DANGEROUS] keys(1, 1, 1: OW UPDATE)
        by Range in Server("3.0.0", "O(N) in the length of the value", "The same as RESTORE; MIGRATE of a Redis Cluster sends it")
        args(
            "key ttl:integer serialized-value:string REPLACE?@3.0.0 ABSTTL?@5.0.0 IDLETIME=seconds:integer?@5.0.0 ",
            "FREQ=frequency:integer?@5.0.0"
        );
    XDelEx "xdelex" -5 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW DELETE)
        in Stream("8.2.0", "O(1) for each entry", "Deletes entries of a stream, with a rule for those that groups still need")
        args("key condition(KEEPREF|DELREF|ACKED)? IDS=ids{numids:integer id:string*}");
    XAckDel "xackdel" -6 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW UPDATE DELETE)
        in Stream("8.2.0", "O(1) for each entry", "Acknowledges entries and deletes them")
        args("key group:string condition(KEEPREF|DELREF|ACKED)? IDS=ids{numids:integer id:string*}");
    XNack "xnack" -7 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
        in Stream("8.8.0", "O(1) for each entry", "Gives pending entries back to their group")
        args("key group:string mode(SILENT|FAIL|FATAL) IDS=ids{numids:integer id:string*} RETRYCOUNT=count:integer? FORCE?");
    XCfgSet "xcfgset" -2 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
        in Stream("8.6.0", "O(1)", "Sets how long a stream remembers what producers have added")
        args("key IDMP-DURATION=idmp-duration:integer? IDMP-MAXSIZE=idmp-maxsize:integer?");
    XIdmpRecord "xidmprecord" 5 [WRITE DENYOOM FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
        in Stream("8.6.2", "O(1)", "Remembers which producer has added an entry")
        args("key pid:string iid:string stream-id:string");
    ScriptShow "script|show" 3 [NOSCRIPT STALE] @[SCRIPTING]
        in Scripting("8.0.0", "O(1)", "Gives the text of a script")
        args("sha1:string");
    ClientCapa "client|capa" -3 [NOSCRIPT LOADING STALE ALLOW_BUSY] @[CONNECTION]
        in Connection("8.0.0", "O(1)", "Tells what the client can handle")
        args("capability:string*");
    ClientNoTouch "client|no-touch" 3 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("7.2.0", "O(1)", "Sets a flag of the connection; reads never count as uses of a key")
        args("enabled(ON|OFF)");
    ClusterCountFailureReports "cluster|count-failure-reports" 3 [ADMIN LOADING STALE] @[]
        in Cluster("3.0.0", "O(1)", "Counts the reports that a node has failed")
        args("node-id:string")
        tips("nondeterministic_output");
    ClusterLinks "cluster|links" 2 [LOADING STALE] @[]
        in Cluster("7.0.0", "O(N) in the number of nodes", "Lists the connections to other nodes")
        tips("nondeterministic_output");
    ClusterMyShardId "cluster|myshardid" 2 [LOADING STALE] @[]
        in Cluster("7.2.0", "O(1)", "Gives the id of this node's shard")
        tips("nondeterministic_output");
    CommandLog "commandlog" -2 [] @[]
        in Server("8.1.0", "Depends on the subcommand", "Holds the commands about slow and large commands");
    CommandLogGet "commandlog|get" 4 [ADMIN LOADING STALE] @[]
        needs("slowlog|get") does(GRANTED_BY_NAME)
        in Server("8.1.0", "O(N) in the number of entries", "Gives the latest entries of a log")
        args("count:integer type(SLOW|LARGE-REQUEST|LARGE-REPLY)")
        tips("request_policy:all_nodes", "nondeterministic_output");
    CommandLogHelp "commandlog|help" 2 [LOADING STALE] @[]
        in Server("8.1.0", "O(1)", "Explains the subcommands");
    CommandLogLen "commandlog|len" 3 [ADMIN LOADING STALE] @[]
        needs("slowlog|len") does(GRANTED_BY_NAME)
        in Server("8.1.0", "O(1)", "Counts the entries of a log")
        args("type(SLOW|LARGE-REQUEST|LARGE-REPLY)")
        tips("request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output");
    CommandLogReset "commandlog|reset" 3 [ADMIN LOADING STALE] @[]
        needs("slowlog|reset") does(GRANTED_BY_NAME)
        in Server("8.1.0", "O(N) in the number of entries", "Empties a log")
        args("type(SLOW|LARGE-REQUEST|LARGE-REPLY)")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    Module "module" -2 [] @[]
        in Server("4.0.0", "Depends on the subcommand", "Holds the commands about modules");
    ModuleHelp "module|help" 2 [LOADING STALE] @[]
        in Server("5.0.0", "O(1)", "Explains the subcommands");
    ModuleList "module|list" 2 [ADMIN NOSCRIPT] @[]
        in Server("4.0.0", "O(1)", "Lists the modules: there are none")
        tips("nondeterministic_output_order");
    LastSave "lastsave" 1 [LOADING STALE FAST] @[ADMIN DANGEROUS]
        in Server("1.0.0", "O(1)", "Tells the time of the last backup; without backup_to, the present time")
        tips("nondeterministic_output");
    BgRewriteAof "bgrewriteaof" 1 [ADMIN NOSCRIPT NO_ASYNC_LOADING] @[]
        in Server("1.0.0", "O(1)", "Does nothing: the log is truncated automatically");
    ReplicaOf "replicaof" 3 [ADMIN NOSCRIPT STALE NO_ASYNC_LOADING] @[]
        in Server("5.0.0", "O(1)", "Accepts NO ONE; `dstore import` copies another server")
        args("args(host-port{host:string port:integer}|no-one{NO ONE})");
    SlaveOf "slaveof" 3 [ADMIN NOSCRIPT STALE NO_ASYNC_LOADING] @[]
        in Server("1.0.0", "O(1)", "The same as REPLICAOF")
        instead("5.0.0", "`REPLICAOF`")
        args("args(host-port{host:string port:integer}|no-one{NO ONE})");
    ReplConf "replconf" -1 [ADMIN NOSCRIPT LOADING STALE ALLOW_BUSY] @[]
        in Server("3.0.0", "O(1)", "Accepts what a replica tells about itself");
    ClientMaintNotifications "client|maint_notifications" -3 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("0.1.0", "O(1)", "Chooses whether the client is told to move before this node stops")
        args("enabled(ON|OFF) MOVING-ENDPOINT-TYPE=type:string?");
    SentinelCkQuorum "sentinel|ckquorum" 3 [LOADING STALE] @[]
        in Cluster("2.8.4", "O(N) in the number of nodes", "Tells whether enough nodes are up to elect a leader")
        args("master-name:string");
    SentinelGetPrimaryAddrByName "sentinel|get-primary-addr-by-name" 3 [LOADING STALE] @[]
        in Cluster("8.0.0", "O(1)", "The same as GET-MASTER-ADDR-BY-NAME")
        args("primary-name:string");
    SentinelPrimaries "sentinel|primaries" 2 [LOADING STALE] @[]
        in Cluster("8.0.0", "O(1)", "The same as MASTERS");
    SentinelPrimary "sentinel|primary" 3 [LOADING STALE] @[]
        in Cluster("8.0.0", "O(1)", "The same as MASTER")
        args("primary-name:string");
    KvCluster "kv.cluster" 3 [ADMIN NOSCRIPT NO_MULTI SKIP_MONITOR SKIP_SLOWLOG] @[]
        needs("cluster", "cluster|failover", "cluster|forget", "cluster|meet", "cluster|reset", "failover", "replicaof") does(GRANTED_BY_NAME)
        in Server("0.1.0", "O(N) in the number of ranges", "Manages nodes and replicas, for `dstore cluster`")
        args("operation(CANCEL|CHECK|INVITE|MOVE|OPERATIONS|PLACEMENT|RECOVER|REMOVE|RESET-TIME|TRANSFER-LEADER|UPGRADE) request:string");
}
