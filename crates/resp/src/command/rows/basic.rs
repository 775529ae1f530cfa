//! Rows for strings, keys, transactions, publish/subscribe and the connection.

rows! {
    // Strings.
    Get "get" 2 [READONLY FAST] @[STRING] keys(1, 1, 1: RO ACCESS)
        in String("1.0.0", "O(1)", "Gives the value of a key")
        args("key");
    Set "set" -3 [WRITE DENYOOM] @[STRING]
        keys(1, 1, 1: RW ACCESS UPDATE VARIABLE_FLAGS, "RW and ACCESS due to the optional `GET` argument")
        in String("1.0.0", "O(1)", "Sets the value of a key, whatever it held before")
        args(
            "key value:string condition(NX|XX|IFEQ=ifeq-value:string@8.4.0|IFNE=ifne-value:string@8.4.0|",
            "IFDEQ=ifdeq-digest:integer@8.4.0|IFDNE=ifdne-digest:integer@8.4.0)?@2.6.12 GET?@6.2.0 ",
            "expiration(EX=seconds:integer@2.6.12|PX=milliseconds:integer@2.6.12|EXAT=unix-time-seconds:unix-time@6.2.0|",
            "PXAT=unix-time-milliseconds:unix-time@6.2.0|KEEPTTL@6.0.0)?"
        );
    GetEx "getex" -2 [WRITE FAST] @[STRING]
        keys(1, 1, 1: RW ACCESS UPDATE, "RW and UPDATE because it changes the TTL")
        in String("6.2.0", "O(1)", "Gives the value of a key and sets or removes its expiry")
        args(
            "key expiration(EX=seconds:integer|PX=milliseconds:integer|EXAT=unix-time-seconds:unix-time|",
            "PXAT=unix-time-milliseconds:unix-time|PERSIST)?"
        );
    GetDel "getdel" 2 [WRITE FAST] @[STRING] keys(1, 1, 1: RW ACCESS DELETE)
        does(REMOVES) in String("6.2.0", "O(1)", "Gives the value of a key and deletes the key")
        args("key");
    DelIfEq "delifeq" 3 [WRITE FAST] @[STRING] keys(1, 1, 1: RM DELETE)
        needs("delex") does(GRANTED_BY_NAME)
        in String("9.0.0", "O(1)", "Deletes a key if it holds this value")
        args("key value:string");
    MGet "mget" -2 [READONLY FAST] @[STRING] keys(1, -1, 1: RO ACCESS)
        in String("1.0.0", "O(N) in the number of keys", "Gives the values of several keys as of one moment")
        args("key*")
        tips("request_policy:multi_shard");
    MSet "mset" -3 [WRITE DENYOOM] @[STRING] keys(1, -1, 2: OW UPDATE)
        in String("1.0.1", "O(N) in the number of keys", "Sets several keys at once")
        args("data{key value:string}*")
        tips("request_policy:multi_shard", "response_policy:all_succeeded");
    MSetNx "msetnx" -3 [WRITE DENYOOM] @[STRING] keys(1, -1, 2: OW INSERT)
        in String("1.0.1", "O(N) in the number of keys", "Sets several keys at once if none of them exists")
        args("data{key value:string}*");
    MSetEx "msetex" -4 [WRITE DENYOOM MOVABLE_KEYS] @[STRING] counted(1, 2: OW UPDATE)
        in String("8.4.0", "O(N) in the number of keys", "Sets several keys at once, which may expire")
        args(
            "numkeys:integer data{key value:string}* condition(NX|XX)? expiration(EX=seconds:integer|",
            "PX=milliseconds:integer|EXAT=unix-time-seconds:unix-time|PXAT=unix-time-milliseconds:unix-time|KEEPTTL)?"
        )
        tips("request_policy:multi_shard", "response_policy:all_succeeded");
    SetNx "setnx" 3 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: OW INSERT)
        in String("1.0.0", "O(1)", "Sets the value of a key if the key does not exist")
        instead("2.6.12", "`SET` with the `NX` argument")
        args("key value:string");
    Append "append" 3 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW INSERT)
        in String("2.0.0", "O(N) in the length of the resulting value", "Appends to the value of a key")
        args("key value:string");
    StrLen "strlen" 2 [READONLY FAST] @[STRING] keys(1, 1, 1: RO)
        in String("2.2.0", "O(1)", "Gives the length of the value of a key")
        args("key");
    Incr "incr" 2 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW ACCESS UPDATE)
        in String("1.0.0", "O(1)", "Adds one to the integer a key holds")
        args("key");
    Decr "decr" 2 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW ACCESS UPDATE)
        in String("1.0.0", "O(1)", "Subtracts one from the integer a key holds")
        args("key");
    IncrBy "incrby" 3 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW ACCESS UPDATE)
        in String("1.0.0", "O(1)", "Adds to the integer a key holds")
        args("key increment:integer");
    DecrBy "decrby" 3 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW ACCESS UPDATE)
        in String("1.0.0", "O(1)", "Subtracts from the integer a key holds")
        args("key decrement:integer");
    IncrByFloat "incrbyfloat" 3 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW ACCESS UPDATE)
        in String("2.6.0", "O(1)", "Adds to the floating-point number a key holds")
        args("key increment:double");

    SetEx "setex" 4 [WRITE DENYOOM] @[STRING] keys(1, 1, 1: OW UPDATE)
        in String("2.0.0", "O(1)", "Sets the value of a key, which expires after some seconds")
        instead("2.6.12", "`SET` with the `EX` argument")
        args("key seconds:integer value:string");
    PSetEx "psetex" 4 [WRITE DENYOOM] @[STRING] keys(1, 1, 1: OW UPDATE)
        in String("2.6.0", "O(1)", "Sets the value of a key, which expires after some milliseconds")
        instead("2.6.12", "`SET` with the `PX` argument")
        args("key milliseconds:integer value:string");
    GetSet "getset" 3 [WRITE DENYOOM FAST] @[STRING] keys(1, 1, 1: RW ACCESS UPDATE)
        in String("1.0.0", "O(1)", "Sets the value of a key and gives the one before")
        instead("6.2.0", "`SET` with the `!GET` argument")
        args("key value:string");
    GetRange "getrange" 4 [READONLY] @[STRING] keys(1, 1, 1: RO ACCESS)
        in String("2.4.0", "O(N) in the length of the part", "Gives part of the value of a key")
        args("key start:integer end:integer");
    SubStr "substr" 4 [READONLY] @[STRING] keys(1, 1, 1: RO ACCESS)
        in String("1.0.0", "O(N) in the length of the part", "Gives part of the value of a key; the same as GETRANGE")
        instead("2.0.0", "`GETRANGE`")
        args("key start:integer end:integer");
    SetRange "setrange" 4 [WRITE DENYOOM] @[STRING] keys(1, 1, 1: RW UPDATE)
        in String("2.2.0", "O(N) in the length of the part", "Overwrites part of the value of a key")
        args("key offset:integer value:string");
    Lcs "lcs" -3 [READONLY] @[STRING] keys(1, 2, 1: RO ACCESS)
        in String("7.0.0", "O(N*M) in the lengths of the two values", "Finds the longest common subsequence")
        args("key1:key key2:key LEN? IDX? MINMATCHLEN=min-match-len:integer? WITHMATCHLEN?");

    // Bitmaps.
    SetBit "setbit" 4 [WRITE DENYOOM] @[BITMAP] keys(1, 1, 1: RW ACCESS UPDATE)
        in Bitmap("2.2.0", "O(1)", "Sets or clears a bit of the value of a key")
        args("key offset:integer value:integer");
    GetBit "getbit" 3 [READONLY FAST] @[BITMAP] keys(1, 1, 1: RO ACCESS)
        in Bitmap("2.2.0", "O(1)", "Gives a bit of the value of a key")
        args("key offset:integer");
    BitCount "bitcount" -2 [READONLY] @[BITMAP] keys(1, 1, 1: RO ACCESS)
        in Bitmap("2.6.0", "O(N) in the length of the range", "Counts the bits that are set in the value of a key")
        args("key range{start:integer end:integer unit(BYTE|BIT)?@7.0.0}?");
    BitPos "bitpos" -3 [READONLY] @[BITMAP] keys(1, 1, 1: RO ACCESS)
        in Bitmap("2.8.7", "O(N) in the length of the range", "Finds the first bit that is set, or clear")
        args("key bit:integer range{start:integer end-unit-block{end:integer unit(BYTE|BIT)?@7.0.0}?}?");
    BitOp "bitop" -4 [WRITE DENYOOM] @[BITMAP] keys(2, 2, 1: OW UPDATE) then(3, -1, 1: RO ACCESS)
        in Bitmap("2.6.0", "O(N) in the length of all values", "Combines values bit by bit and stores the result")
        args("operation(AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE) destkey:key key:key2*");
    BitField "bitfield" -2 [WRITE DENYOOM] @[BITMAP]
        keys(1, 1, 1: RW ACCESS UPDATE VARIABLE_FLAGS, "This command allows both access and modification of the key")
        in Bitmap("3.2.0", "O(1) for each operation", "Reads and writes integers of any width in the value of a key")
        args(
            "key operation(GET=get-block{encoding:string offset:integer}|write{OVERFLOW=overflow-block(WRAP|SAT|FAIL)? ",
            "write-operation(SET=set-block{encoding:string offset:integer value:integer}|",
            "INCRBY=incrby-block{encoding:string offset:integer increment:integer})})?*"
        );
    BitFieldRo "bitfield_ro" -2 [READONLY FAST] @[BITMAP] keys(1, 1, 1: RO ACCESS)
        in Bitmap("6.0.0", "O(1) for each operation", "Reads integers of any width in the value of a key")
        args("key GET=get-block{encoding:string offset:integer}?**");

    // Keys.
    Del "del" -2 [WRITE] @[KEYSPACE] keys(1, -1, 1: RM DELETE)
        does(REMOVES) in Generic("1.0.0", "O(N) in the number of keys", "Deletes keys")
        args("key*")
        tips("request_policy:multi_shard", "response_policy:agg_sum");
    Unlink "unlink" -2 [WRITE FAST] @[KEYSPACE] keys(1, -1, 1: RM DELETE)
        does(REMOVES) in Generic("4.0.0", "O(N) in the number of keys", "Deletes keys; the same as DEL")
        args("key*")
        tips("request_policy:multi_shard", "response_policy:agg_sum");
    Exists "exists" -2 [READONLY FAST] @[KEYSPACE] keys(1, -1, 1: RO)
        in Generic("1.0.0", "O(N) in the number of keys", "Counts how many of the given keys exist")
        args("key*")
        tips("request_policy:multi_shard", "response_policy:agg_sum");
    Type "type" 2 [READONLY FAST] @[KEYSPACE] keys(1, 1, 1: RO)
        in Generic("1.0.0", "O(1)", "Names the type of the value of a key")
        args("key");
    Expire "expire" -3 [WRITE FAST] @[KEYSPACE] keys(1, 1, 1: RW UPDATE)
        in Generic("1.0.0", "O(1)", "Lets a key expire after some seconds")
        args("key seconds:integer condition(NX|XX|GT|LT)?@7.0.0");
    PExpire "pexpire" -3 [WRITE FAST] @[KEYSPACE] keys(1, 1, 1: RW UPDATE)
        in Generic("2.6.0", "O(1)", "Lets a key expire after some milliseconds")
        args("key milliseconds:integer condition(NX|XX|GT|LT)?@7.0.0");
    ExpireAt "expireat" -3 [WRITE FAST] @[KEYSPACE] keys(1, 1, 1: RW UPDATE)
        in Generic("1.2.0", "O(1)", "Lets a key expire at a Unix time in seconds")
        args("key unix-time-seconds:unix-time condition(NX|XX|GT|LT)?@7.0.0");
    PExpireAt "pexpireat" -3 [WRITE FAST] @[KEYSPACE] keys(1, 1, 1: RW UPDATE)
        in Generic("2.6.0", "O(1)", "Lets a key expire at a Unix time in milliseconds")
        args("key unix-time-milliseconds:unix-time condition(NX|XX|GT|LT)?@7.0.0");
    Ttl "ttl" 2 [READONLY FAST] @[KEYSPACE] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(1)", "Tells how many seconds a key has to live")
        args("key")
        tips("nondeterministic_output");
    PTtl "pttl" 2 [READONLY FAST] @[KEYSPACE] keys(1, 1, 1: RO ACCESS)
        in Generic("2.6.0", "O(1)", "Tells how many milliseconds a key has to live")
        args("key")
        tips("nondeterministic_output");
    ExpireTime "expiretime" 2 [READONLY FAST] @[KEYSPACE] keys(1, 1, 1: RO ACCESS)
        in Generic("7.0.0", "O(1)", "Tells the Unix time in seconds at which a key expires")
        args("key");
    PExpireTime "pexpiretime" 2 [READONLY FAST] @[KEYSPACE] keys(1, 1, 1: RO ACCESS)
        in Generic("7.0.0", "O(1)", "Tells the Unix time in milliseconds at which a key expires")
        args("key");
    Persist "persist" 2 [WRITE FAST] @[KEYSPACE] keys(1, 1, 1: RW UPDATE)
        in Generic("2.2.0", "O(1)", "Removes the expiry of a key")
        args("key");
    Rename "rename" 3 [WRITE] @[KEYSPACE] keys(1, 1, 1: RW ACCESS DELETE) then(2, 2, 1: OW UPDATE)
        in Generic("1.0.0", "O(N) in the length of the value", "Gives a key another name")
        args("key newkey:key2");
    RenameNx "renamenx" 3 [WRITE FAST] @[KEYSPACE] keys(1, 1, 1: RW ACCESS DELETE) then(2, 2, 1: OW INSERT)
        in Generic("1.0.0", "O(N) in the length of the value", "Gives a key another name, unless that one exists")
        args("key newkey:key2");
    Copy "copy" -3 [WRITE DENYOOM] @[KEYSPACE] keys(1, 1, 1: RO ACCESS) then(2, 2, 1: OW UPDATE)
        in Generic("6.2.0", "O(N) in the length of the value", "Copies a key")
        args("source:key destination:key2 DB=destination-db:integer? REPLACE?");
    Move "move" 3 [WRITE FAST] @[KEYSPACE] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the length of the value", "Moves a key to another database")
        args("key db:integer");
    Touch "touch" -2 [READONLY FAST] @[KEYSPACE] keys(1, -1, 1: RO)
        in Generic("3.2.1", "O(N) in the number of keys", "Counts how many of the given keys exist")
        args("key*")
        tips("request_policy:multi_shard", "response_policy:agg_sum");
    RandomKey "randomkey" 1 [READONLY] @[KEYSPACE]
        in Generic("1.0.0", "O(1)", "Gives some key")
        tips("request_policy:all_shards", "response_policy:special", "nondeterministic_output");
    Object "object" -2 [] @[]
        in Generic("2.2.3", "Depends on the subcommand", "Holds the commands about how values are stored");
    ObjectEncoding "object|encoding" 3 [READONLY] @[KEYSPACE] keys(2, 2, 1: RO)
        in Generic("2.2.3", "O(1)", "Names the encoding that Redis would store the value in")
        args("key")
        tips("nondeterministic_output");
    ObjectFreq "object|freq" 3 [READONLY] @[KEYSPACE] keys(2, 2, 1: RO)
        in Generic("4.0.0", "O(1)", "Tells how often a key is used, were that counted")
        args("key")
        tips("nondeterministic_output");
    ObjectHelp "object|help" 2 [LOADING STALE] @[KEYSPACE]
        in Generic("6.2.0", "O(1)", "Explains the subcommands");
    ObjectIdleTime "object|idletime" 3 [READONLY] @[KEYSPACE] keys(2, 2, 1: RO)
        in Generic("2.2.3", "O(1)", "Tells for how many seconds a key has not been written")
        args("key")
        tips("nondeterministic_output");
    ObjectRefCount "object|refcount" 3 [READONLY] @[KEYSPACE] keys(2, 2, 1: RO)
        in Generic("2.2.3", "O(1)", "Tells how many references Redis would hold to the value")
        args("key")
        tips("nondeterministic_output");
    Dump "dump" 2 [READONLY] @[KEYSPACE] keys(1, 1, 1: RO ACCESS)
        in Generic("2.6.0", "O(N) in the length of the value", "Gives the value of a key in the form RESTORE takes")
        args("key")
        tips("nondeterministic_output");
    Restore "restore" -4 [WRITE DENYOOM] @[KEYSPACE DANGEROUS] keys(1, 1, 1: OW UPDATE)
        in Generic("2.6.0", "O(N) in the length of the value", "Makes a key of what DUMP gave")
        args(
            "key ttl:integer serialized-value:string REPLACE?@3.0.0 ABSTTL?@5.0.0 IDLETIME=seconds:integer?@5.0.0 ",
            "FREQ=frequency:integer?@5.0.0"
        );
    Sort "sort" -2 [WRITE DENYOOM MOVABLE_KEYS] @[SET SORTEDSET LIST DANGEROUS] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N log N) in the number of elements", "Sorts the elements of a collection")
        args(
            "key BY=by-pattern#pattern:pattern1? LIMIT=limit{offset:integer count:integer}? ",
            "GET=get-pattern#pattern:pattern1?** order(ASC|DESC)? ALPHA=sorting:pure-token? STORE=destination:key3?"
        );
    SortRo "sort_ro" -2 [READONLY MOVABLE_KEYS] @[SET SORTEDSET LIST DANGEROUS] keys(1, 1, 1: RO ACCESS)
        in Generic("7.0.0", "O(N log N) in the number of elements", "Sorts the elements of a collection, stores nothing")
        args(
            "key BY=by-pattern#pattern:pattern1? LIMIT=limit{offset:integer count:integer}? ",
            "GET=get-pattern#pattern:pattern1?** order(ASC|DESC)? ALPHA=sorting:pure-token?"
        );
    Scan "scan" -2 [READONLY] @[KEYSPACE]
        in Generic("2.8.0", "O(1) for a call, O(N) for all keys", "Walks the keys in small steps")
        args("cursor:integer MATCH=pattern:pattern? COUNT=count:integer? TYPE=type:string?@6.0.0")
        tips("nondeterministic_output", "request_policy:special", "response_policy:special");
    Keys "keys" 2 [READONLY] @[KEYSPACE DANGEROUS]
        does(WALKS) in Generic("1.0.0", "O(N) in the number of keys of the database", "Lists the keys that match a pattern")
        args("pattern:pattern")
        tips("request_policy:all_shards", "nondeterministic_output_order");
    DbSize "dbsize" 1 [READONLY FAST] @[KEYSPACE]
        by Range in Server("1.0.0", "O(1)", "Counts the keys of the selected database")
        tips("request_policy:all_shards", "response_policy:agg_sum");
    FlushAll "flushall" -1 [WRITE] @[KEYSPACE DANGEROUS]
        does(REMOVES) by Range in Server("1.0.0", "O(1)", "Deletes all keys of all databases")
        args("flush-type(ASYNC@4.0.0|SYNC@6.2.0)?")
        tips("request_policy:all_shards", "response_policy:all_succeeded");
    FlushDb "flushdb" -1 [WRITE] @[KEYSPACE DANGEROUS]
        does(REMOVES) by Range in Server("1.0.0", "O(1)", "Deletes all keys of the selected database")
        args("flush-type(ASYNC@4.0.0|SYNC@6.2.0)?")
        tips("request_policy:all_shards", "response_policy:all_succeeded");

    // Transactions.
    Multi "multi" 1 [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] @[TRANSACTION]
        does(CONTROLS) in Transactions("1.2.0", "O(1)", "Begins to queue commands for EXEC");
    Exec "exec" 1 [NOSCRIPT LOADING STALE SKIP_SLOWLOG] @[TRANSACTION]
        does(CONTROLS) in Transactions("1.2.0", "Depends on the queued commands", "Runs the queued commands as one");
    Discard "discard" 1 [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] @[TRANSACTION]
        does(CONTROLS) in Transactions("2.0.0", "O(N) in the number of queued commands", "Forgets the queued commands");
    Watch "watch" -2 [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] @[TRANSACTION] keys(1, -1, 1: RO)
        does(CONTROLS) in Transactions("2.2.0", "O(N) in the number of keys", "Makes the next EXEC depend on keys staying unchanged")
        args("key*");
    Unwatch "unwatch" 1 [NOSCRIPT LOADING STALE FAST ALLOW_BUSY] @[TRANSACTION]
        in Transactions("2.2.0", "O(1)", "Forgets the watched keys");

    // Publish/subscribe.
    Subscribe "subscribe" -2 [DENYOOM PUBSUB NOSCRIPT LOADING STALE] @[]
        does(SUBSCRIBES) in PubSub("2.0.0", "O(N) in the number of channels", "Gives the connection the messages of channels")
        args("channel:string*");
    Unsubscribe "unsubscribe" -1 [PUBSUB NOSCRIPT LOADING STALE] @[]
        in PubSub("2.0.0", "O(N) in the number of channels", "Ends what SUBSCRIBE began")
        args("channel:string?*");
    PSubscribe "psubscribe" -2 [DENYOOM PUBSUB NOSCRIPT LOADING STALE] @[]
        does(SUBSCRIBES) in PubSub("2.0.0", "O(N) in the number of patterns", "Gives the connection the messages of all channels that match")
        args("pattern:pattern*");
    PUnsubscribe "punsubscribe" -1 [PUBSUB NOSCRIPT LOADING STALE] @[]
        in PubSub("2.0.0", "O(N) in the number of patterns", "Ends what PSUBSCRIBE began")
        args("pattern:pattern?*");
    SSubscribe "ssubscribe" -2 [DENYOOM PUBSUB NOSCRIPT LOADING STALE] @[] keys(1, -1, 1: NOT_KEY)
        does(SUBSCRIBES) in PubSub("7.0.0", "O(N) in the number of channels", "Gives the connection the messages of shard channels")
        args("shardchannel:string*");
    SUnsubscribe "sunsubscribe" -1 [PUBSUB NOSCRIPT LOADING STALE] @[] keys(1, -1, 1: NOT_KEY)
        in PubSub("7.0.0", "O(N) in the number of channels", "Ends what SSUBSCRIBE began")
        args("shardchannel:string?*");
    Publish "publish" 3 [PUBSUB LOADING STALE FAST] @[]
        does(PUBLISHES) in PubSub("2.0.0", "O(N+M): clients that get it, and patterns", "Gives a message to all clients that listen to a channel")
        args("channel:string message:string");
    SPublish "spublish" 3 [PUBSUB LOADING STALE FAST] @[] keys(1, 1, 1: NOT_KEY)
        does(PUBLISHES) in PubSub("7.0.0", "O(N) in the number of clients that get it", "The same for a shard channel")
        args("shardchannel:string message:string");
    PubSub "pubsub" -2 [] @[]
        in PubSub("2.8.0", "Depends on the subcommand", "Holds the commands about channels");
    PubSubChannels "pubsub|channels" -2 [PUBSUB LOADING STALE] @[]
        does(MATCHES) in PubSub("2.8.0", "O(N) in the number of channels", "Gives the channels that somebody listens to")
        args("pattern:pattern?");
    PubSubHelp "pubsub|help" 2 [LOADING STALE] @[]
        in PubSub("6.2.0", "O(1)", "Explains the subcommands");
    PubSubNumPat "pubsub|numpat" 2 [PUBSUB LOADING STALE] @[]
        in PubSub("2.8.0", "O(N) in the number of patterns", "Counts the patterns that somebody listens to");
    PubSubNumSub "pubsub|numsub" -2 [PUBSUB LOADING STALE] @[]
        in PubSub("2.8.0", "O(N) in the number of channels", "Counts those who listen to each channel")
        args("channel:string?*");
    PubSubShardChannels "pubsub|shardchannels" -2 [PUBSUB LOADING STALE] @[]
        does(MATCHES) in PubSub("7.0.0", "O(N) in the number of channels", "Gives the shard channels that somebody listens to")
        args("pattern:pattern?");
    PubSubShardNumSub "pubsub|shardnumsub" -2 [PUBSUB LOADING STALE] @[]
        in PubSub("7.0.0", "O(N) in the number of channels", "Counts those who listen to each shard channel")
        args("shardchannel:string?*");

    // The connection.
    Ping "ping" -1 [FAST] @[CONNECTION]
        in Connection("1.0.0", "O(1)", "Answers PONG, or its argument")
        args("message:string?")
        tips("request_policy:all_shards", "response_policy:all_succeeded");
    Echo "echo" 2 [LOADING STALE FAST] @[CONNECTION]
        in Connection("1.0.0", "O(1)", "Answers its argument")
        args("message:string");
    Hello "hello" -1 [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] @[CONNECTION]
        in Connection("6.0.0", "O(1)", "Chooses the protocol version and greets")
        args("arguments{protover:integer AUTH=auth{username:string password:string}? SETNAME=clientname:string?}?");
    Auth "auth" -2 [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] @[CONNECTION]
        in Connection("1.0.0", "O(N) in the number of passwords of the user", "Authenticates the connection")
        args("username:string?@6.0.0 password:string");
    Select "select" 2 [LOADING STALE FAST] @[CONNECTION]
        in Connection("1.0.0", "O(1)", "Chooses the database of the connection")
        args("index:integer");
    Quit "quit" -1 [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] @[CONNECTION]
        does(CONTROLS) in Connection("1.0.0", "O(1)", "Closes the connection")
        instead("7.2.0", "just closing the connection");
    Reset "reset" 1 [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY] @[CONNECTION]
        does(CONTROLS) in Connection("6.2.0", "O(1)", "Makes the connection as it was when new");
    Client "client" -2 [] @[]
        in Connection("2.4.0", "Depends on the subcommand", "Holds the commands about connections");
    ClientCaching "client|caching" 3 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("6.0.0", "O(1)", "Chooses whether the keys of the next command are tracked")
        args("mode(YES|NO)");
    ClientGetName "client|getname" 2 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("2.6.9", "O(1)", "Gives the name of the connection");
    ClientGetRedir "client|getredir" 2 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("6.0.0", "O(1)", "Tells which connection is told when tracked keys change");
    ClientHelp "client|help" 2 [LOADING STALE] @[CONNECTION]
        in Connection("5.0.0", "O(1)", "Explains the subcommands");
    ClientId "client|id" 2 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("5.0.0", "O(1)", "Gives the number of the connection");
    ClientInfo "client|info" 2 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("6.2.0", "O(1)", "Describes the connection")
        tips("nondeterministic_output");
    ClientKill "client|kill" -3 [ADMIN NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("2.4.0", "O(N) in the number of connections", "Closes connections")
        args(
            "filter(old-format#'ip:port':string!2.8.12|new-format(ID=client-id:integer?*@2.8.12|TYPE=client-type(NORMAL|",
            "MASTER@3.2.0|PRIMARY@8.0.0|SLAVE|REPLICA@5.0.0|PUBSUB)?@2.8.12|USER=username:string?|",
            "ADDR=addr#'ip:port':string?|LADDR=laddr#'ip:port':string?@6.2.0|SKIPME=skipme(YES|NO)?|",
            "MAXAGE=maxage:integer?@8.0.0|NAME=name:string?@9.0.0|IDLE=idle:integer?@9.0.0|FLAGS=flags:string?@9.0.0|",
            "LIB-NAME=lib-name:string?@9.0.0|LIB-VER=lib-ver:string?@9.0.0|DB=db:integer?@9.0.0|CAPA=capa:string?@9.0.0|",
            "IP=ip:string?@9.0.0|NOT-TYPE=not-client-type(NORMAL|MASTER|PRIMARY|SLAVE|REPLICA|PUBSUB)?@9.0.0|",
            "NOT-ID=not-client-id:integer?*@9.0.0|NOT-USER=not-username:string?@9.0.0|",
            "NOT-ADDR=not-addr#'ip:port':string?@9.0.0|NOT-LADDR=not-laddr#'ip:port':string?@9.0.0|",
            "NOT-NAME=not-name:string?@9.0.0|NOT-FLAGS=not-flags:string?@9.0.0|NOT-LIB-NAME=not-lib-name:string?@9.0.0|",
            "NOT-LIB-VER=not-lib-ver:string?@9.0.0|NOT-DB=not-db:integer?@9.0.0|NOT-CAPA=not-capa:string?@9.0.0|",
            "NOT-IP=not-ip:string?@9.0.0)*)"
        );
    ClientList "client|list" -2 [ADMIN NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("2.4.0", "O(N) in the number of connections", "Describes all connections")
        args(
            "TYPE=client-type(NORMAL|MASTER|REPLICA|PUBSUB)?@5.0.0 ID=client-id:integer?*@6.2.0 ",
            "USER=username:string?@8.1.0 ADDR=addr#'ip:port':string?@8.1.0 LADDR=laddr#'ip:port':string?@8.1.0 ",
            "SKIPME=skipme(YES|NO)?@8.1.0 MAXAGE=maxage:integer?@8.1.0 NAME=name:string?@9.0.0 IDLE=idle:integer?@9.0.0 ",
            "FLAGS=flags:string?@9.0.0 LIB-NAME=lib-name:string?@9.0.0 LIB-VER=lib-ver:string?@9.0.0 ",
            "DB=db:integer?@9.0.0 CAPA=capa:string?@9.0.0 IP=ip:string?@9.0.0 NOT-TYPE=not-client-type(NORMAL|MASTER|",
            "REPLICA|PUBSUB)?@9.0.0 NOT-ID=not-client-id:integer?*@9.0.0 NOT-USER=not-username:string?@9.0.0 ",
            "NOT-ADDR=not-addr#'ip:port':string?@9.0.0 NOT-LADDR=not-laddr#'ip:port':string?@9.0.0 ",
            "NOT-NAME=not-name:string?@9.0.0 NOT-FLAGS=not-flags:string?@9.0.0 NOT-LIB-NAME=not-lib-name:string?@9.0.0 ",
            "NOT-LIB-VER=not-lib-ver:string?@9.0.0 NOT-DB=not-db:integer?@9.0.0 NOT-CAPA=not-capa:string?@9.0.0 ",
            "NOT-IP=not-ip:string?@9.0.0"
        )
        tips("nondeterministic_output");
    ClientNoEvict "client|no-evict" 3 [ADMIN NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("7.0.0", "O(1)", "Chooses whether the connection is closed last when clients use too much memory")
        args("enabled(ON|OFF)");
    ClientPause "client|pause" -3 [ADMIN NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("3.0.0", "O(1)", "Makes the commands of this node's clients wait")
        args("timeout:integer mode(WRITE|ALL)?@6.2.0");
    ClientReply "client|reply" 3 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("3.2.0", "O(1)", "Chooses whether the connection gets replies")
        args("action(ON|OFF|SKIP)");
    ClientSetInfo "client|setinfo" 4 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("7.2.0", "O(1)", "Tells the name or version of the client's library")
        args("attr(LIB-NAME=libname:string|LIB-VER=libver:string)")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    ClientSetName "client|setname" 3 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("2.6.9", "O(1)", "Names the connection")
        args("connection-name:string")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    ClientTracking "client|tracking" -3 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("6.0.0", "O(1)", "Tells a client which of the keys that it has read change, or of all with a prefix")
        args("status(ON|OFF) REDIRECT=client-id:integer? PREFIX=prefix:string?** BCAST? OPTIN? OPTOUT? NOLOOP?");
    ClientTrackingInfo "client|trackinginfo" 2 [NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("6.2.0", "O(1)", "Tells how keys are tracked for the connection");
    ClientUnblock "client|unblock" -3 [ADMIN NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("5.0.0", "O(1)", "Ends the waiting of another connection")
        args("client-id:integer unblock-type(TIMEOUT|ERROR)?");
    ClientUnpause "client|unpause" 2 [ADMIN NOSCRIPT LOADING STALE] @[CONNECTION]
        in Connection("6.2.0", "O(N) in the number of connections", "Ends CLIENT PAUSE");
}
