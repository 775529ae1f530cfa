//! Rows for the server, the cluster, and DSTORE's own commands.

rows! {
    // The server.
    Acl "acl" -2 [] @[]
        in Server("6.0.0", "Depends on the subcommand", "Holds the commands about users");
    AclCat "acl|cat" -2 [NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(1)", "Lists the categories of commands, or the commands of one")
        args("category:string?");
    AclDelUser "acl|deluser" -3 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(N) in the number of users", "Removes users of the whole cluster, and disconnects their clients")
        args("username:string*")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    AclDryRun "acl|dryrun" -4 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("7.0.0", "O(N) in the number of keys", "Tells whether a user may run a command, without running it")
        args("username:string command:string arg:string?*");
    AclGenPass "acl|genpass" -2 [NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(1)", "Makes a random password")
        args("bits:integer?");
    AclGetUser "acl|getuser" 3 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(N) in the number of the user's rules", "Describes a user")
        args("username:string");
    AclHelp "acl|help" 2 [LOADING STALE] @[]
        in Server("6.0.0", "O(1)", "Explains the subcommands");
    AclList "acl|list" 2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(N) in the number of users", "Gives the rules of all users, as in an ACL file");
    AclLoad "acl|load" 2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(1)", "Does nothing: every node has the users of the cluster");
    AclLog "acl|log" -2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(N) in the number of entries", "Gives what clients of this node were refused")
        args("operation(count:integer|RESET)?");
    AclSave "acl|save" 2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(1)", "Does nothing: the cluster keeps its users")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    AclSetUser "acl|setuser" -3 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(N) in the number of rules", "Creates or changes a user of the whole cluster")
        args("username:string rule:string?*")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    AclUsers "acl|users" 2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(N) in the number of users", "Lists the names of the users");
    AclWhoAmI "acl|whoami" 2 [NOSCRIPT LOADING STALE] @[]
        in Server("6.0.0", "O(1)", "Names the user of the connection");
    Command "command" -1 [LOADING STALE] @[CONNECTION]
        in Server("2.8.13", "O(N) in the number of commands", "Describes the commands")
        tips("nondeterministic_output_order");
    CommandCount "command|count" 2 [LOADING STALE] @[CONNECTION]
        in Server("2.8.13", "O(1)", "Counts the commands");
    CommandDocs "command|docs" -2 [LOADING STALE] @[CONNECTION]
        in Server("7.0.0", "O(N) in the number of commands", "Documents commands")
        args("command-name:string?*")
        tips("nondeterministic_output_order");
    CommandGetKeys "command|getkeys" -3 [LOADING STALE] @[CONNECTION]
        in Server("2.8.13", "O(N) in the number of arguments", "Picks the keys out of a whole command")
        args("command:string arg:string?*");
    CommandGetKeysAndFlags "command|getkeysandflags" -3 [LOADING STALE] @[CONNECTION]
        in Server("7.0.0", "O(N) in the number of arguments", "Does GETKEYS, with the flags of each key")
        args("command:string arg:string?*");
    CommandHelp "command|help" 2 [LOADING STALE] @[CONNECTION]
        in Server("5.0.0", "O(1)", "Explains the subcommands");
    CommandInfo "command|info" -2 [LOADING STALE] @[CONNECTION]
        in Server("2.8.13", "O(N) in the number of commands", "Describes some commands, or all")
        args("command-name:string?*")
        tips("nondeterministic_output_order");
    CommandList "command|list" -2 [LOADING STALE] @[CONNECTION]
        does(MATCHES) in Server("7.0.0", "O(N) in the number of commands", "Lists the names of the commands")
        args("FILTERBY=filterby(MODULE=module-name:string|ACLCAT=category:string|PATTERN=pattern:pattern)?")
        tips("nondeterministic_output_order");
    Config "config" -2 [] @[]
        in Server("2.0.0", "Depends on the subcommand", "Holds the commands about the configuration");
    ConfigGet "config|get" -3 [ADMIN NOSCRIPT LOADING STALE] @[]
        does(MATCHES) in Server("2.0.0", "O(N) in the number of settings", "Gives the settings that match patterns")
        args("parameter:string*");
    ConfigHelp "config|help" 2 [LOADING STALE] @[]
        in Server("5.0.0", "O(1)", "Explains the subcommands");
    ConfigResetStat "config|resetstat" 2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("2.0.0", "O(1)", "Sets the counters of this node back")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    ConfigRewrite "config|rewrite" 2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("2.8.0", "O(1)", "Refuses: the configuration file belongs to the operator")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    ConfigSet "config|set" -4 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("2.0.0", "O(N) in the number of settings", "Changes settings of this node until it is started again")
        args("data{parameter:string value:string}*")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    Debug "debug" -2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("1.0.0", "Depends on the subcommand", "Sleeps; nothing else of it is here");
    Info "info" -1 [LOADING STALE] @[DANGEROUS]
        in Server("1.0.0", "O(1)", "Reports on the server")
        args("section:string?*")
        tips("nondeterministic_output", "request_policy:all_shards", "response_policy:special");
    Latency "latency" -2 [] @[]
        in Server("2.8.13", "Depends on the subcommand", "Holds the commands about slow commands");
    LatencyDoctor "latency|doctor" 2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("2.8.13", "O(1)", "Reports on latency in words")
        tips("nondeterministic_output", "request_policy:all_nodes", "response_policy:special");
    LatencyGraph "latency|graph" 3 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("2.8.13", "O(1)", "Draws the latency of an event")
        args("event:string")
        tips("nondeterministic_output", "request_policy:all_nodes", "response_policy:special");
    LatencyHelp "latency|help" 2 [LOADING STALE] @[]
        in Server("2.8.13", "O(1)", "Explains the subcommands");
    LatencyHistogram "latency|histogram" -2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("7.0.0", "O(N) in the number of commands", "Gives the distribution of the time that commands took")
        args("command:string?*")
        tips("nondeterministic_output", "request_policy:all_nodes", "response_policy:special");
    LatencyHistory "latency|history" 3 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("2.8.13", "O(1)", "Gives the times of an event")
        args("event:string")
        tips("nondeterministic_output", "request_policy:all_nodes", "response_policy:special");
    LatencyLatest "latency|latest" 2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("2.8.13", "O(1)", "Gives the last time of each event")
        tips("nondeterministic_output", "request_policy:all_nodes", "response_policy:special");
    LatencyReset "latency|reset" -2 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("2.8.13", "O(1)", "Forgets the times of events")
        args("event:string?*")
        tips("request_policy:all_nodes", "response_policy:agg_sum");
    Lolwut "lolwut" -1 [READONLY FAST] @[]
        in Server("5.0.0", "O(1)", "Tells the version, with a picture")
        args("VERSION=version:integer?");
    Memory "memory" -2 [] @[]
        in Server("4.0.0", "Depends on the subcommand", "Holds the commands about memory");
    MemoryDoctor "memory|doctor" 2 [] @[]
        in Server("4.0.0", "O(1)", "Reports on memory in words")
        tips("nondeterministic_output", "request_policy:all_shards", "response_policy:special");
    MemoryHelp "memory|help" 2 [LOADING STALE] @[]
        in Server("4.0.0", "O(1)", "Explains the subcommands");
    MemoryMallocStats "memory|malloc-stats" 2 [] @[]
        in Server("4.0.0", "O(1)", "Says that the allocator tells nothing")
        tips("nondeterministic_output", "request_policy:all_shards", "response_policy:special");
    MemoryPurge "memory|purge" 2 [] @[]
        in Server("4.0.0", "O(1)", "Does nothing")
        tips("request_policy:all_shards", "response_policy:all_succeeded");
    MemoryStats "memory|stats" 2 [] @[]
        in Server("4.0.0", "O(1)", "Gives figures on memory")
        tips("nondeterministic_output", "request_policy:all_shards", "response_policy:special");
    MemoryUsage "memory|usage" -3 [READONLY] @[] keys(2, 2, 1: RO)
        by Range in Server("4.0.0", "O(1)", "Estimates the bytes that a key and its value take")
        args("key SAMPLES=count:integer?");
    Monitor "monitor" 1 [ADMIN NOSCRIPT LOADING STALE] @[]
        in Server("1.0.0", "O(1)", "Shows the commands that clients send to this node");
    Shutdown "shutdown" -1 [ADMIN NOSCRIPT LOADING STALE NO_MULTI ALLOW_BUSY] @[]
        in Server("1.0.0", "O(1)", "Stops this node")
        args(
            "abort-selector(save-selector-block{save-selector(NOSAVE|SAVE)? NOW?@7.0.0 FORCE?@7.0.0 SAFE?@9.0.0 ",
            "FAILOVER?@9.0.0}|ABORT@7.0.0)?"
        );
    SlowLog "slowlog" -2 [] @[]
        in Server("2.2.12", "Depends on the subcommand", "Holds the commands about the slow log");
    SlowLogGet "slowlog|get" -2 [ADMIN LOADING STALE] @[]
        in Server("2.2.12", "O(N) in the number of entries", "Gives the latest slow commands")
        args("count:integer?")
        tips("request_policy:all_nodes", "nondeterministic_output");
    SlowLogHelp "slowlog|help" 2 [LOADING STALE] @[]
        in Server("6.2.0", "O(1)", "Explains the subcommands");
    SlowLogLen "slowlog|len" 2 [ADMIN LOADING STALE] @[]
        in Server("2.2.12", "O(1)", "Counts the entries of the slow log")
        tips("request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output");
    SlowLogReset "slowlog|reset" 2 [ADMIN LOADING STALE] @[]
        in Server("2.2.12", "O(N) in the number of entries", "Empties the slow log")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    Time "time" 1 [LOADING STALE FAST] @[]
        in Server("2.6.0", "O(1)", "Tells the server's time")
        tips("nondeterministic_output");
    Wait "wait" 3 [BLOCKING] @[CONNECTION]
        by Gateway in Generic("3.0.0", "O(1)", "Waits until replicas have the writes of the connection on disk")
        args("numreplicas:integer timeout:integer")
        tips("request_policy:all_shards", "response_policy:agg_min");

    Role "role" 1 [NOSCRIPT LOADING STALE FAST] @[ADMIN DANGEROUS]
        in Server("2.8.12", "O(1)", "Tells that this node takes writes, and which others there are");

    // The cluster.
    Asking "asking" 1 [FAST] @[CONNECTION]
        in Cluster("3.0.0", "O(1)", "Does nothing: every node has every key");
    Cluster "cluster" -2 [] @[]
        in Cluster("3.0.0", "Depends on the subcommand", "Holds the commands of clients that look for the nodes of a cluster");
    ClusterHelp "cluster|help" 2 [LOADING STALE] @[]
        in Cluster("5.0.0", "O(1)", "Explains the subcommands");
    ClusterInfo "cluster|info" 2 [LOADING STALE] @[]
        in Cluster("3.0.0", "O(1)", "Tells how many nodes there are")
        tips("nondeterministic_output");
    ClusterKeySlot "cluster|keyslot" 3 [LOADING STALE] @[]
        in Cluster("3.0.0", "O(N) in the length of the key", "Gives the hash slot of a key")
        args("key:string");
    ClusterMyId "cluster|myid" 2 [LOADING STALE] @[]
        in Cluster("3.0.0", "O(1)", "Gives the id of this node");
    ClusterNodes "cluster|nodes" 2 [LOADING STALE] @[]
        in Cluster("3.0.0", "O(N) in the number of nodes", "Lists the nodes, one a line")
        tips("nondeterministic_output");
    ClusterReplicas "cluster|replicas" 3 [ADMIN LOADING STALE] @[]
        in Cluster("5.0.0", "O(1)", "Lists the replicas of a node: it has none, since each takes writes")
        args("node-id:string")
        tips("nondeterministic_output");
    ClusterShards "cluster|shards" 2 [LOADING STALE] @[]
        in Cluster("7.0.0", "O(N) in the number of nodes", "Tells which node clients may ask for which hash slots")
        tips("nondeterministic_output");
    ClusterSlaves "cluster|slaves" 3 [ADMIN LOADING STALE] @[]
        in Cluster("3.0.0", "O(1)", "Lists the replicas of a node")
        instead("5.0.0", "`CLUSTER REPLICAS`")
        args("node-id:string")
        tips("nondeterministic_output");
    ClusterSlots "cluster|slots" 2 [LOADING STALE] @[]
        in Cluster("3.0.0", "O(N) in the number of nodes", "Tells which node clients may ask for which hash slots")
        instead("7.0.0", "`CLUSTER SHARDS`")
        tips("nondeterministic_output");
    ReadOnly "readonly" 1 [FAST LOADING STALE] @[CONNECTION]
        in Cluster("3.0.0", "O(1)", "Does nothing: every node answers reads");
    ReadWrite "readwrite" 1 [FAST LOADING STALE] @[CONNECTION]
        in Cluster("3.0.0", "O(1)", "Does nothing: every node takes writes");
    Sentinel "sentinel" -2 [] @[]
        in Cluster("2.8.4", "Depends on the subcommand", "Holds the commands of clients that ask Sentinels for the primary");
    SentinelGetMasterAddrByName "sentinel|get-master-addr-by-name" 3 [LOADING STALE] @[]
        in Cluster("2.8.4", "O(1)", "Gives the address of the leader, whatever the name")
        args("master-name:string");
    SentinelHelp "sentinel|help" 2 [LOADING STALE] @[]
        in Cluster("6.2.0", "O(1)", "Explains the subcommands");
    SentinelMaster "sentinel|master" 3 [LOADING STALE] @[]
        in Cluster("2.8.4", "O(1)", "Describes the leader")
        args("master-name:string");
    SentinelMasters "sentinel|masters" 2 [LOADING STALE] @[]
        in Cluster("2.8.4", "O(1)", "Describes the leader, as the only primary there is");
    SentinelMyId "sentinel|myid" 2 [LOADING STALE] @[]
        in Cluster("6.2.0", "O(1)", "Gives the id of this node");
    SentinelReplicas "sentinel|replicas" 3 [LOADING STALE] @[]
        in Cluster("5.0.0", "O(N) in the number of nodes", "Describes the nodes that do not lead")
        args("master-name:string");
    SentinelSentinels "sentinel|sentinels" 3 [LOADING STALE] @[]
        in Cluster("2.8.4", "O(N) in the number of nodes", "Describes the other nodes")
        args("master-name:string");
    SentinelSlaves "sentinel|slaves" 3 [LOADING STALE] @[]
        in Cluster("2.8.0", "O(N) in the number of nodes", "Describes the nodes that do not lead")
        args("master-name:string");

    // DSTORE's own commands.
    KvRange "kv.range" -3 [READONLY] @[KEYSPACE]
        needs("scan", "get")
        does(WALKS SPANS) in Generic("0.1.0", "O(log N + M), M being the keys given", "Gives the keys from a start to an end, in order")
        args("start:string end:string LIMIT=count:integer? REVERSE? KEYSONLY?");
    KvVersion "kv.version" 2 [READONLY FAST] @[KEYSPACE] keys(1, 1, 1: RO ACCESS)
        needs("exists")
        in Generic("0.1.0", "O(1)", "Gives the version of a key; 0 if it does not exist")
        args("key");
    KvCas "kv.cas" -4 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW ACCESS UPDATE)
        needs("set")
        in String("0.1.0", "O(1)", "Sets the value of a key if its version is the one given")
        args(
            "key version:string value:string expiration(EX=seconds:integer|PX=milliseconds:integer|",
            "EXAT=unix-time-seconds:unix-time|PXAT=unix-time-milliseconds:unix-time|KEEPTTL)?"
        );
    KvWatch "kv.watch" -2 [NOSCRIPT BLOCKING] @[KEYSPACE]
        needs("scan", "get", "psubscribe")
        does(MAY_WRITE SPANS) in Generic("0.1.0", "O(N) in the number of changes that are given", "Tells which keys with a prefix have changed since a version")
        args("prefix:string FROM=version:string? COUNT=count:integer? BLOCK=milliseconds:integer?");
    KvStamp "kv.stamp" 1 [READONLY FAST] @[KEYSPACE]
        needs("time") does(GRANTED_BY_NAME)
        in Generic("0.1.0", "O(1)", "Gives the version up to which this read sees all changes");
    KvBackup "kv.backup" -2 [ADMIN NOSCRIPT NO_MULTI] @[]
        needs("sync", "psync") does(GRANTED_BY_NAME)
        in Server("0.1.0", "O(1) for each megabyte", "Hands out all records of a range as they are at one moment, for `dstore backup`")
        args("operation(RANGES|BEGIN|NEXT|LOG|END) range:integer? position:integer?");
    KvSetting "kv.setting" -3 [WRITE ADMIN NOSCRIPT] @[]
        needs("config|set") by Range
        in Server("0.1.0", "O(N) in the number of settings", "Changes settings of the whole cluster, for CONFIG SET")
        args("parameter_value{parameter:string value:string}*");
    KvLoadUsers "kv.loadusers" -2 [ADMIN NOSCRIPT] @[]
        needs("acl|load", "acl|setuser", "acl|deluser")
        in Server("0.1.0", "O(N) in the number of users", "Replaces all users by those of a Redis ACL file, whose text is the last argument")
        args("FORCE? text:string");
    KvUser "kv.user" -3 [WRITE ADMIN NOSCRIPT] @[]
        needs("acl|load", "acl|setuser", "acl|deluser", "config|set") by Range
        in Server("0.1.0", "O(N) in the number of users", "Changes the users of the whole cluster, for ACL SETUSER, ACL DELUSER and KV.LOADUSERS")
        args("operation(SET|DEL|LOAD) arg:string*");
    KvLastId "kv.lastid" -2 [READONLY FAST] @[STREAM] keys(1, -1, 1: RO ACCESS)
        needs("xinfo|stream")
        in Stream("0.1.0", "O(N) in the number of keys", "Gives the last id of each stream; 0-0 if there is none")
        args("key*");
}
