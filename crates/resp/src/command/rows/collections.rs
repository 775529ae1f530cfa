//! Rows for collections, and for HyperLogLog and geo commands.

rows! {
    // Hashes.
    HSet "hset" -4 [WRITE DENYOOM FAST] @[HASH] keys(1, 1, 1: RW UPDATE)
        in Hash("2.0.0", "O(N) in the number of fields", "Sets fields of a hash")
        args("key data{field:string value:string}*");
    HSetNx "hsetnx" 4 [WRITE DENYOOM FAST] @[HASH] keys(1, 1, 1: RW INSERT)
        in Hash("2.0.0", "O(1)", "Sets a field of a hash if the hash does not have it")
        args("key field:string value:string");
    HMSet "hmset" -4 [WRITE DENYOOM FAST] @[HASH] keys(1, 1, 1: RW UPDATE)
        in Hash("2.0.0", "O(N) in the number of fields", "Sets fields of a hash")
        instead("4.0.0", "`HSET` with multiple field-value pairs")
        args("key data{field:string value:string}*");
    HGet "hget" 3 [READONLY FAST] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("2.0.0", "O(1)", "Gives the value of a field")
        args("key field:string");
    HMGet "hmget" -3 [READONLY FAST] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("2.0.0", "O(N) in the number of fields", "Gives the values of several fields")
        args("key field:string*");
    HGetAll "hgetall" 2 [READONLY] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("2.0.0", "O(N) in the number of fields", "Gives all fields with their values")
        args("key")
        tips("nondeterministic_output_order");
    HDel "hdel" -3 [WRITE FAST] @[HASH] keys(1, 1, 1: RW DELETE)
        in Hash("2.0.0", "O(N) in the number of fields", "Deletes fields, and the hash with its last one")
        args("key field:string*");
    HLen "hlen" 2 [READONLY FAST] @[HASH] keys(1, 1, 1: RO)
        in Hash("2.0.0", "O(1)", "Tells how many fields there are")
        args("key");
    HStrLen "hstrlen" 3 [READONLY FAST] @[HASH] keys(1, 1, 1: RO)
        in Hash("3.2.0", "O(1)", "Tells how long the value of a field is")
        args("key field:string");
    HExists "hexists" 3 [READONLY FAST] @[HASH] keys(1, 1, 1: RO)
        in Hash("2.0.0", "O(1)", "Tells whether a hash has a field")
        args("key field:string");
    HKeys "hkeys" 2 [READONLY] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("2.0.0", "O(N) in the number of fields", "Gives the names of all fields")
        args("key")
        tips("nondeterministic_output_order");
    HVals "hvals" 2 [READONLY] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("2.0.0", "O(N) in the number of fields", "Gives the values of all fields")
        args("key")
        tips("nondeterministic_output_order");
    HIncrBy "hincrby" 4 [WRITE DENYOOM FAST] @[HASH] keys(1, 1, 1: RW ACCESS UPDATE)
        in Hash("2.0.0", "O(1)", "Adds to the integer that a field holds")
        args("key field:string increment:integer");
    HIncrByFloat "hincrbyfloat" 4 [WRITE DENYOOM FAST] @[HASH] keys(1, 1, 1: RW ACCESS UPDATE)
        in Hash("2.6.0", "O(1)", "Adds to the floating-point number that a field holds")
        args("key field:string increment:double");
    HRandField "hrandfield" -2 [READONLY] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("6.2.0", "O(N) in the number of fields that are given", "Gives fields at random")
        args("key options{count:integer WITHVALUES?}?")
        tips("nondeterministic_output");
    HScan "hscan" -3 [READONLY] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("2.8.0", "O(1) for each call", "Walks over the fields of a hash")
        args("key cursor:integer MATCH=pattern:pattern? COUNT=count:integer? NOVALUES?")
        tips("nondeterministic_output");
    HExpire "hexpire" -6 [WRITE FAST] @[HASH] keys(1, 1, 1: RW UPDATE)
        in Hash("7.4.0", "O(N) in the number of fields", "Has fields expire after some seconds")
        args("key seconds:integer condition(NX|XX|GT|LT)? FIELDS=fields{numfields:integer field:string*}");
    HPExpire "hpexpire" -6 [WRITE FAST] @[HASH] keys(1, 1, 1: RW UPDATE)
        in Hash("7.4.0", "O(N) in the number of fields", "Has fields expire after some milliseconds")
        args("key milliseconds:integer condition(NX|XX|GT|LT)? FIELDS=fields{numfields:integer field:string*}");
    HExpireAt "hexpireat" -6 [WRITE FAST] @[HASH] keys(1, 1, 1: RW UPDATE)
        in Hash("7.4.0", "O(N) in the number of fields", "Has fields expire at a time in seconds")
        args("key unix-time-seconds:unix-time condition(NX|XX|GT|LT)? FIELDS=fields{numfields:integer field:string*}");
    HPExpireAt "hpexpireat" -6 [WRITE FAST] @[HASH] keys(1, 1, 1: RW UPDATE)
        in Hash("7.4.0", "O(N) in the number of fields", "Has fields expire at a time in milliseconds")
        args("key unix-time-milliseconds:unix-time condition(NX|XX|GT|LT)? FIELDS=fields{numfields:integer field:string*}");
    HPersist "hpersist" -5 [WRITE FAST] @[HASH] keys(1, 1, 1: RW UPDATE)
        in Hash("7.4.0", "O(N) in the number of fields", "Removes the expiry of fields")
        args("key FIELDS=fields{numfields:integer field:string*}");
    HTtl "httl" -5 [READONLY FAST] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("7.4.0", "O(N) in the number of fields", "Tells in how many seconds fields expire")
        args("key FIELDS=fields{numfields:integer field:string*}")
        tips("nondeterministic_output");
    HPTtl "hpttl" -5 [READONLY FAST] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("7.4.0", "O(N) in the number of fields", "Tells in how many milliseconds fields expire")
        args("key FIELDS=fields{numfields:integer field:string*}")
        tips("nondeterministic_output");
    HExpireTime "hexpiretime" -5 [READONLY FAST] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("7.4.0", "O(N) in the number of fields", "Tells when fields expire, in seconds")
        args("key FIELDS=fields{numfields:integer field:string*}");
    HPExpireTime "hpexpiretime" -5 [READONLY FAST] @[HASH] keys(1, 1, 1: RO ACCESS)
        in Hash("7.4.0", "O(N) in the number of fields", "Tells when fields expire, in milliseconds")
        args("key FIELDS=fields{numfields:integer field:string*}");
    HGetEx "hgetex" -5 [WRITE FAST] @[HASH] keys(1, 1, 1: RW ACCESS UPDATE, "RW and UPDATE because it changes the TTL")
        in Hash("8.0.0", "O(N) in the number of fields", "Gives the values of fields and sets or removes their expiry")
        args(
            "key expiration(EX=seconds:integer|PX=milliseconds:integer|EXAT=unix-time-seconds:unix-time|",
            "PXAT=unix-time-milliseconds:unix-time|PERSIST)? FIELDS=fields{numfields:integer field:string*}"
        );
    HGetDel "hgetdel" -5 [WRITE FAST] @[HASH] keys(1, 1, 1: RW ACCESS DELETE)
        in Hash("8.0.0", "O(N) in the number of fields", "Gives the values of fields and deletes them")
        args("key FIELDS=fields{numfields:integer field:string*}");
    HSetEx "hsetex" -6 [WRITE DENYOOM FAST] @[HASH] keys(1, 1, 1: RW UPDATE)
        in Hash("8.0.0", "O(N) in the number of fields", "Sets fields that expire")
        args(
            "key key-condition(NX|XX)? fields-condition(FNX|FXX)? expiration(EX=seconds:integer|PX=milliseconds:integer|",
            "EXAT=unix-time-seconds:unix-time|PXAT=unix-time-milliseconds:unix-time|KEEPTTL)? ",
            "FIELDS=fields{numfields:integer data{field:string value:string}*}"
        );
    // Sets.
    SAdd "sadd" -3 [WRITE DENYOOM FAST] @[SET] keys(1, 1, 1: RW INSERT)
        in Set("1.0.0", "O(N) in the number of members", "Adds members to a set")
        args("key member:string*");
    SRem "srem" -3 [WRITE FAST] @[SET] keys(1, 1, 1: RW DELETE)
        in Set("1.0.0", "O(N) in the number of members", "Removes members, and the set with its last one")
        args("key member:string*");
    SIsMember "sismember" 3 [READONLY FAST] @[SET] keys(1, 1, 1: RO)
        in Set("1.0.0", "O(1)", "Tells whether something is a member")
        args("key member:string");
    SMIsMember "smismember" -3 [READONLY FAST] @[SET] keys(1, 1, 1: RO ACCESS)
        in Set("6.2.0", "O(N) in the number of members", "Tells which of several are members")
        args("key member:string*");
    SCard "scard" 2 [READONLY FAST] @[SET] keys(1, 1, 1: RO)
        in Set("1.0.0", "O(1)", "Tells how many members there are")
        args("key");
    SMembers "smembers" 2 [READONLY] @[SET] keys(1, 1, 1: RO ACCESS)
        in Set("1.0.0", "O(N) in the number of members", "Gives all members")
        args("key")
        tips("nondeterministic_output_order");
    SMove "smove" 4 [WRITE FAST] @[SET] keys(1, 1, 1: RW ACCESS DELETE) then(2, 2, 1: RW INSERT)
        in Set("1.0.0", "O(1)", "Moves a member to another set")
        args("source:key destination:key2 member:string");
    SPop "spop" -2 [WRITE FAST] @[SET] keys(1, 1, 1: RW ACCESS DELETE)
        in Set("1.0.0", "O(N) in the number of members that are given", "Removes members at random and gives them")
        args("key count:integer?@3.2.0")
        tips("nondeterministic_output");
    SRandMember "srandmember" -2 [READONLY] @[SET] keys(1, 1, 1: RO ACCESS)
        in Set("1.0.0", "O(N) in the number of members that are given", "Gives members at random")
        args("key count:integer?@2.6.0")
        tips("nondeterministic_output");
    SScan "sscan" -3 [READONLY] @[SET] keys(1, 1, 1: RO ACCESS)
        in Set("2.8.0", "O(1) for each call", "Walks over the members of a set")
        args("key cursor:integer MATCH=pattern:pattern? COUNT=count:integer?")
        tips("nondeterministic_output");
    SInter "sinter" -2 [READONLY] @[SET] keys(1, -1, 1: RO ACCESS)
        in Set("1.0.0", "O(N*M): members of the smallest set, and sets", "Gives the members that all sets have")
        args("key*")
        tips("nondeterministic_output_order");
    SUnion "sunion" -2 [READONLY] @[SET] keys(1, -1, 1: RO ACCESS)
        in Set("1.0.0", "O(N) in all members", "Gives the members that any of the sets has")
        args("key*")
        tips("nondeterministic_output_order");
    SDiff "sdiff" -2 [READONLY] @[SET] keys(1, -1, 1: RO ACCESS)
        in Set("1.0.0", "O(N) in all members", "Gives the members that only the first set has")
        args("key*")
        tips("nondeterministic_output_order");
    SInterStore "sinterstore" -3 [WRITE DENYOOM] @[SET] keys(1, 1, 1: OW UPDATE) then(2, -1, 1: RO ACCESS)
        in Set("1.0.0", "O(N*M): members of the smallest set, and sets", "Stores the members that all sets have")
        args("destination:key key:key2*");
    SUnionStore "sunionstore" -3 [WRITE DENYOOM] @[SET] keys(1, 1, 1: OW UPDATE) then(2, -1, 1: RO ACCESS)
        in Set("1.0.0", "O(N) in all members", "Stores the members that any of the sets has")
        args("destination:key key:key2*");
    SDiffStore "sdiffstore" -3 [WRITE DENYOOM] @[SET] keys(1, 1, 1: OW UPDATE) then(2, -1, 1: RO ACCESS)
        in Set("1.0.0", "O(N) in all members", "Stores the members that only the first set has")
        args("destination:key key:key2*");
    SInterCard "sintercard" -3 [READONLY MOVABLE_KEYS] @[SET] counted(1: RO ACCESS)
        in Set("7.0.0", "O(N*M): members of the smallest set, and sets", "Counts the members that all sets have")
        args("numkeys:integer key* LIMIT=limit:integer?");
    // Sorted sets.
    ZAdd "zadd" -4 [WRITE DENYOOM FAST] @[SORTEDSET] keys(1, 1, 1: RW UPDATE)
        in SortedSet("1.2.0", "O(log(N)) for each member", "Adds members with scores, or changes their scores")
        args(
            "key condition(NX|XX)?@3.0.2 comparison(GT|LT)?@6.2.0 CH=change:pure-token?@3.0.2 ",
            "INCR=increment:pure-token?@3.0.2 data{score:double member:string}*"
        );
    ZIncrBy "zincrby" 4 [WRITE DENYOOM FAST] @[SORTEDSET] keys(1, 1, 1: RW ACCESS UPDATE)
        in SortedSet("1.2.0", "O(log(N)) in the number of members", "Adds to the score of a member")
        args("key increment:integer member:string");
    ZRem "zrem" -3 [WRITE FAST] @[SORTEDSET] keys(1, 1, 1: RW DELETE)
        in SortedSet("1.2.0", "O(log(N)) for each member", "Removes members, and the sorted set with its last one")
        args("key member:string*");
    ZCard "zcard" 2 [READONLY FAST] @[SORTEDSET] keys(1, 1, 1: RO)
        in SortedSet("1.2.0", "O(1)", "Tells how many members there are")
        args("key");
    ZScore "zscore" 3 [READONLY FAST] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("1.2.0", "O(1)", "Gives the score of a member")
        args("key member:string");
    ZMScore "zmscore" -3 [READONLY FAST] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("6.2.0", "O(N) in the number of members", "Gives the scores of several members")
        args("key member:string*");
    ZRank "zrank" -3 [READONLY FAST] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("2.0.0", "O(log(N)) in the number of members", "Gives the position of a member, from the lowest score on")
        args("key member:string WITHSCORE?");
    ZRevRank "zrevrank" -3 [READONLY FAST] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("2.0.0", "O(log(N)) in the number of members", "Gives the position of a member, from the highest score on")
        args("key member:string WITHSCORE?");
    ZScan "zscan" -3 [READONLY] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("2.8.0", "O(1) for each call", "Walks over the members of a sorted set")
        args("key cursor:integer MATCH=pattern:pattern? COUNT=count:integer? NOSCORES?")
        tips("nondeterministic_output");
    ZRandMember "zrandmember" -2 [READONLY] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("6.2.0", "O(N) in the number of members that are given", "Gives members at random")
        args("key options{count:integer WITHSCORES?}?")
        tips("nondeterministic_output");
    ZRange "zrange" -4 [READONLY] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("1.2.0", "O(log(N)+M): M members are given", "Gives the members of a range")
        args(
            "key start:string stop:string sortby(BYSCORE|BYLEX)?@6.2.0 REV?@6.2.0 LIMIT=limit{offset:integer ",
            "count:integer}?@6.2.0 WITHSCORES?"
        );
    ZRevRange "zrevrange" -4 [READONLY] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("1.2.0", "O(log(N)+M): M members are given", "Gives the members between two positions from the highest score on")
        instead("6.2.0", "`ZRANGE` with the `REV` argument")
        args("key start:integer stop:integer WITHSCORES?");
    ZRangeByScore "zrangebyscore" -4 [READONLY] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("1.0.5", "O(log(N)+M): M members are given", "Gives the members between two scores")
        instead("6.2.0", "`ZRANGE` with the `BYSCORE` argument")
        args("key min:double max:double WITHSCORES?@2.0.0 LIMIT=limit{offset:integer count:integer}?");
    ZRevRangeByScore "zrevrangebyscore" -4 [READONLY] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("2.2.0", "O(log(N)+M): M members are given", "Gives the members between two scores, the highest first")
        instead("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")
        args("key max:double min:double WITHSCORES? LIMIT=limit{offset:integer count:integer}?");
    ZRangeByLex "zrangebylex" -4 [READONLY] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("2.8.9", "O(log(N)+M): M members are given", "Gives the members between two names, where all scores are the same")
        instead("6.2.0", "`ZRANGE` with the `BYLEX` argument")
        args("key min:string max:string LIMIT=limit{offset:integer count:integer}?");
    ZRevRangeByLex "zrevrangebylex" -4 [READONLY] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("2.8.9", "O(log(N)+M): M members are given", "Gives the members between two names, the last first")
        instead("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")
        args("key max:string min:string LIMIT=limit{offset:integer count:integer}?");
    ZRangeStore "zrangestore" -5 [WRITE DENYOOM] @[SORTEDSET] keys(1, 1, 1: OW UPDATE) then(2, 2, 1: RO ACCESS)
        in SortedSet("6.2.0", "O(log(N)+M): M members are stored", "Stores the members of a range")
        args("dst:key src:key2 min:string max:string sortby(BYSCORE|BYLEX)? REV? LIMIT=limit{offset:integer count:integer}?");
    ZCount "zcount" 4 [READONLY FAST] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("2.0.0", "O(log(N)) in the number of members", "Counts the members between two scores")
        args("key min:double max:double");
    ZLexCount "zlexcount" 4 [READONLY FAST] @[SORTEDSET] keys(1, 1, 1: RO ACCESS)
        in SortedSet("2.8.9", "O(log(N)) in the number of members", "Counts the members between two names")
        args("key min:string max:string");
    ZRemRangeByRank "zremrangebyrank" 4 [WRITE] @[SORTEDSET] keys(1, 1, 1: RW DELETE)
        in SortedSet("2.0.0", "O(M*log(N)): M members are removed", "Removes the members between two positions")
        args("key start:integer stop:integer");
    ZRemRangeByScore "zremrangebyscore" 4 [WRITE] @[SORTEDSET] keys(1, 1, 1: RW DELETE)
        in SortedSet("1.2.0", "O(M*log(N)): M members are removed", "Removes the members between two scores")
        args("key min:double max:double");
    ZRemRangeByLex "zremrangebylex" 4 [WRITE] @[SORTEDSET] keys(1, 1, 1: RW DELETE)
        in SortedSet("2.8.9", "O(M*log(N)): M members are removed", "Removes the members between two names")
        args("key min:string max:string");
    ZPopMin "zpopmin" -2 [WRITE FAST] @[SORTEDSET] keys(1, 1, 1: RW ACCESS DELETE)
        in SortedSet("5.0.0", "O(M*log(N)): M members are given", "Removes the members with the lowest scores and gives them")
        args("key count:integer?");
    ZPopMax "zpopmax" -2 [WRITE FAST] @[SORTEDSET] keys(1, 1, 1: RW ACCESS DELETE)
        in SortedSet("5.0.0", "O(M*log(N)): M members are given", "Removes the members with the highest scores and gives them")
        args("key count:integer?");
    ZMPop "zmpop" -4 [WRITE MOVABLE_KEYS] @[SORTEDSET] counted(1: RW ACCESS DELETE)
        in SortedSet("7.0.0", "O(K)+O(M*log(N)): K keys, M members are given", "Removes members from an end of the first sorted set that has any")
        args("numkeys:integer key* where(MIN|MAX) COUNT=count:integer?");
    ZUnion "zunion" -3 [READONLY MOVABLE_KEYS] @[SORTEDSET] counted(1: RO ACCESS)
        in SortedSet("6.2.0", "O(N*log(N)) in all members", "Gives the members that any of the sorted sets has")
        args("numkeys:integer key* WEIGHTS=weight:integer?* AGGREGATE=aggregate(SUM|MIN|MAX|COUNT@8.8.0)? WITHSCORES?");
    ZInter "zinter" -3 [READONLY MOVABLE_KEYS] @[SORTEDSET] counted(1: RO ACCESS)
        in SortedSet("6.2.0", "O(N*K): members of the smallest, and sorted sets", "Gives the members that all sorted sets have")
        args("numkeys:integer key* WEIGHTS=weight:integer?* AGGREGATE=aggregate(SUM|MIN|MAX|COUNT@8.8.0)? WITHSCORES?");
    ZDiff "zdiff" -3 [READONLY MOVABLE_KEYS] @[SORTEDSET] counted(1: RO ACCESS)
        in SortedSet("6.2.0", "O(N*K): members of the first, and sorted sets", "Gives the members that only the first sorted set has")
        args("numkeys:integer key* WITHSCORES?");
    ZUnionStore "zunionstore" -4 [WRITE DENYOOM MOVABLE_KEYS] @[SORTEDSET] keys(1, 1, 1: OW UPDATE)
        counted(2: RO ACCESS)
        in SortedSet("2.0.0", "O(N*log(N)) in all members", "Stores the members that any of the sorted sets has")
        args("destination:key numkeys:integer key:key2* WEIGHTS=weight:integer?* AGGREGATE=aggregate(SUM|MIN|MAX|COUNT@8.8.0)?");
    ZInterStore "zinterstore" -4 [WRITE DENYOOM MOVABLE_KEYS] @[SORTEDSET] keys(1, 1, 1: OW UPDATE)
        counted(2: RO ACCESS)
        in SortedSet("2.0.0", "O(N*K): members of the smallest, and sorted sets", "Stores the members that all sorted sets have")
        args("destination:key numkeys:integer key:key2* WEIGHTS=weight:integer?* AGGREGATE=aggregate(SUM|MIN|MAX|COUNT@8.8.0)?");
    ZDiffStore "zdiffstore" -4 [WRITE DENYOOM MOVABLE_KEYS] @[SORTEDSET] keys(1, 1, 1: OW UPDATE)
        counted(2: RO ACCESS)
        in SortedSet("6.2.0", "O(N*K): members of the first, and sorted sets", "Stores the members that only the first sorted set has")
        args("destination:key numkeys:integer key:key2*");
    ZInterCard "zintercard" -3 [READONLY MOVABLE_KEYS] @[SORTEDSET] counted(1: RO ACCESS)
        in SortedSet("7.0.0", "O(N*K): members of the smallest, and sorted sets", "Counts the members that all sorted sets have")
        args("numkeys:integer key* LIMIT=limit:integer?");
    // Lists.
    LPush "lpush" -3 [WRITE DENYOOM FAST] @[LIST] keys(1, 1, 1: RW INSERT)
        in List("1.0.0", "O(1) for each element", "Adds elements at the front of a list")
        args("key element:string*");
    RPush "rpush" -3 [WRITE DENYOOM FAST] @[LIST] keys(1, 1, 1: RW INSERT)
        in List("1.0.0", "O(1) for each element", "Adds elements at the back of a list")
        args("key element:string*");
    LPushX "lpushx" -3 [WRITE DENYOOM FAST] @[LIST] keys(1, 1, 1: RW INSERT)
        in List("2.2.0", "O(1) for each element", "Adds elements at the front of a list that exists")
        args("key element:string*");
    RPushX "rpushx" -3 [WRITE DENYOOM FAST] @[LIST] keys(1, 1, 1: RW INSERT)
        in List("2.2.0", "O(1) for each element", "Adds elements at the back of a list that exists")
        args("key element:string*");
    LPop "lpop" -2 [WRITE FAST] @[LIST] keys(1, 1, 1: RW ACCESS DELETE)
        in List("1.0.0", "O(N) in the number of elements that are given", "Removes elements from the front and gives them")
        args("key count:integer?@6.2.0");
    RPop "rpop" -2 [WRITE FAST] @[LIST] keys(1, 1, 1: RW ACCESS DELETE)
        in List("1.0.0", "O(N) in the number of elements that are given", "Removes elements from the back and gives them")
        args("key count:integer?@6.2.0");
    LMPop "lmpop" -4 [WRITE MOVABLE_KEYS] @[LIST] counted(1: RW ACCESS DELETE)
        in List("7.0.0", "O(K+M): K keys, M elements are given", "Removes elements from an end of the first list that has any")
        args("numkeys:integer key* where(LEFT|RIGHT) COUNT=count:integer?");
    LLen "llen" 2 [READONLY FAST] @[LIST] keys(1, 1, 1: RO)
        in List("1.0.0", "O(1)", "Tells how many elements there are")
        args("key");
    LMove "lmove" 5 [WRITE DENYOOM] @[LIST] keys(1, 1, 1: RW ACCESS DELETE) then(2, 2, 1: RW INSERT)
        in List("6.2.0", "O(1)", "Moves an element from an end of a list to an end of another")
        args("source:key destination:key2 wherefrom(LEFT|RIGHT) whereto(LEFT|RIGHT)");
    RPopLPush "rpoplpush" 3 [WRITE DENYOOM] @[LIST] keys(1, 1, 1: RW ACCESS DELETE) then(2, 2, 1: RW INSERT)
        in List("1.2.0", "O(1)", "Moves an element from the back of a list to the front of another")
        instead("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")
        args("source:key destination:key2");
    LIndex "lindex" 3 [READONLY] @[LIST] keys(1, 1, 1: RO ACCESS)
        in List("1.0.0", "O(log(N))", "Gives the element at a position")
        args("key index:integer");
    LSet "lset" 4 [WRITE DENYOOM] @[LIST] keys(1, 1, 1: RW UPDATE)
        in List("1.0.0", "O(log(N))", "Replaces the element at a position")
        args("key index:integer element:string");
    LRange "lrange" 4 [READONLY] @[LIST] keys(1, 1, 1: RO ACCESS)
        in List("1.0.0", "O(log(N)+M): M elements are given", "Gives the elements between two positions")
        args("key start:integer stop:integer");
    LTrim "ltrim" 4 [WRITE] @[LIST] keys(1, 1, 1: RW DELETE)
        in List("1.0.0", "O(N) in the number of elements that are removed", "Removes the elements outside of two positions")
        args("key start:integer stop:integer");
    LInsert "linsert" 5 [WRITE DENYOOM] @[LIST] keys(1, 1, 1: RW INSERT)
        in List("2.2.0", "O(N) in the elements before the other one", "Adds an element before or behind another one")
        args("key where(BEFORE|AFTER) pivot:string element:string");
    LRem "lrem" 4 [WRITE] @[LIST] keys(1, 1, 1: RW DELETE)
        in List("1.0.0", "O(N) in the number of elements", "Removes elements that are equal to one")
        args("key count:integer element:string");
    LPos "lpos" -3 [READONLY] @[LIST] keys(1, 1, 1: RO ACCESS)
        in List("6.0.6", "O(N) in the number of elements", "Gives the positions of elements that are equal to one")
        args("key element:string RANK=rank:integer? COUNT=num-matches:integer? MAXLEN=len:integer?");

    // Blocking commands.
    BLPop "blpop" -3 [WRITE BLOCKING] @[LIST] keys(1, -2, 1: RW ACCESS DELETE)
        in List("2.0.0", "O(N) in the number of keys", "Takes the first element of the first list that has any, and waits for one")
        args("key* timeout:double");
    BRPop "brpop" -3 [WRITE BLOCKING] @[LIST] keys(1, -2, 1: RW ACCESS DELETE)
        in List("2.0.0", "O(N) in the number of keys", "Takes the last element of the first list that has any, and waits for one")
        args("key* timeout:double");
    BLMove "blmove" 6 [WRITE DENYOOM BLOCKING] @[LIST] keys(1, 1, 1: RW ACCESS DELETE)
        then(2, 2, 1: RW INSERT)
        in List("6.2.0", "O(1)", "Takes an element from an end of one list to an end of another, and waits for it")
        args("source:key destination:key2 wherefrom(LEFT|RIGHT) whereto(LEFT|RIGHT) timeout:double");
    BRPopLPush "brpoplpush" 4 [WRITE DENYOOM BLOCKING] @[LIST] keys(1, 1, 1: RW ACCESS DELETE)
        then(2, 2, 1: RW INSERT)
        in List("2.2.0", "O(1)", "Takes the last element of a list to the front of another, and waits for it")
        instead("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")
        args("source:key destination:key2 timeout:double");
    BLMPop "blmpop" -5 [WRITE BLOCKING MOVABLE_KEYS] @[LIST] counted(2: RW ACCESS DELETE)
        in List("7.0.0", "O(N+M): N keys, M elements are given", "Takes elements from the first list that has any, and waits for them")
        args("timeout:double numkeys:integer key* where(LEFT|RIGHT) COUNT=count:integer?");
    BZPopMin "bzpopmin" -3 [WRITE BLOCKING FAST] @[SORTEDSET] keys(1, -2, 1: RW ACCESS DELETE)
        in SortedSet("5.0.0", "O(log(N))", "Takes the member with the lowest score of the first sorted set that has any, and waits for one")
        args("key* timeout:double");
    BZPopMax "bzpopmax" -3 [WRITE BLOCKING FAST] @[SORTEDSET] keys(1, -2, 1: RW ACCESS DELETE)
        in SortedSet("5.0.0", "O(log(N))", "Takes the member with the highest score of the first sorted set that has any, and waits for one")
        args("key* timeout:double");
    BZMPop "bzmpop" -5 [WRITE BLOCKING MOVABLE_KEYS] @[SORTEDSET] counted(2: RW ACCESS DELETE)
        in SortedSet("7.0.0", "O(K)+O(M*log(N)): K keys, M members are given", "Takes members from the first sorted set that has any, and waits for them")
        args("timeout:double numkeys:integer key* where(MIN|MAX) COUNT=count:integer?");
    // HyperLogLog.
    PfAdd "pfadd" -2 [WRITE DENYOOM FAST] @[HYPERLOGLOG] keys(1, 1, 1: RW INSERT)
        in HyperLogLog("2.8.9", "O(1) for each element", "Adds elements to those that are counted")
        args("key element:string?*");
    PfCount "pfcount" -2 [READONLY] @[HYPERLOGLOG]
        keys(1, -1, 1: RW ACCESS, "RW because it may change the internal representation of the key, and propagate to replicas")
        in HyperLogLog("2.8.9", "O(N) in the number of keys", "Tells about how many different elements were added")
        args("key*");
    PfMerge "pfmerge" -2 [WRITE DENYOOM] @[HYPERLOGLOG] keys(1, 1, 1: RW ACCESS INSERT) then(2, -1, 1: RO ACCESS)
        in HyperLogLog("2.8.9", "O(N) in the number of keys", "Has a key count what several others have counted")
        args("destkey:key sourcekey:key2?*");
    PfDebug "pfdebug" 3 [WRITE DENYOOM ADMIN] @[HYPERLOGLOG] keys(2, 2, 1: RW ACCESS)
        in HyperLogLog("2.8.9", "N/A", "Shows the registers or the encoding of a HyperLogLog")
        args("subcommand:string key");
    PfSelfTest "pfselftest" 1 [ADMIN] @[HYPERLOGLOG]
        in HyperLogLog("2.8.9", "N/A", "Checks both encodings of HyperLogLogs, and their estimates");
    // Geo.
    GeoAdd "geoadd" -5 [WRITE DENYOOM] @[GEO] keys(1, 1, 1: RW UPDATE)
        in Geo("3.2.0", "O(log(N)) for each member", "Adds members with their places")
        args("key condition(NX|XX)?@6.2.0 CH=change:pure-token?@6.2.0 data{longitude:double latitude:double member:string}*");
    GeoDist "geodist" -4 [READONLY] @[GEO] keys(1, 1, 1: RO ACCESS)
        in Geo("3.2.0", "O(1)", "Tells how far two members are from each other")
        args("key member1:string member2:string unit(M|KM|FT|MI)?");
    GeoHash "geohash" -2 [READONLY] @[GEO] keys(1, 1, 1: RO ACCESS)
        in Geo("3.2.0", "O(N) in the number of members", "Gives the places of members as geohashes")
        args("key member:string?*");
    GeoPos "geopos" -2 [READONLY] @[GEO] keys(1, 1, 1: RO ACCESS)
        in Geo("3.2.0", "O(N) in the number of members", "Gives longitude and latitude of members")
        args("key member:string?*");
    GeoRadius "georadius" -6 [WRITE DENYOOM MOVABLE_KEYS] @[GEO] keys(1, 1, 1: RO ACCESS)
        in Geo("3.2.0", "O(N+log(M)): N members around, M that are given", "Gives the members around a place, or stores them")
        instead("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument")
        args(
            "key longitude:double latitude:double radius:double unit(M|KM|FT|MI) WITHCOORD? WITHDIST? WITHHASH? ",
            "count-block{COUNT=count:integer ANY?@6.2.0}? order(ASC|DESC)? store(STORE=storekey#key:key2|",
            "STOREDIST=storedistkey#key:key3)?"
        );
    GeoRadiusRo "georadius_ro" -6 [READONLY] @[GEO] keys(1, 1, 1: RO ACCESS)
        in Geo("3.2.10", "O(N+log(M)): N members around, M that are given", "Gives the members around a place")
        instead("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument")
        args(
            "key longitude:double latitude:double radius:double unit(M|KM|FT|MI) WITHCOORD? WITHDIST? WITHHASH? ",
            "count-block{COUNT=count:integer ANY?@6.2.0}? order(ASC|DESC)?"
        );
    GeoRadiusByMember "georadiusbymember" -5 [WRITE DENYOOM MOVABLE_KEYS] @[GEO] keys(1, 1, 1: RO ACCESS)
        in Geo("3.2.0", "O(N+log(M)): N members around, M that are given", "Gives the members around another, or stores them")
        instead("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments")
        args(
            "key member:string radius:double unit(M|KM|FT|MI) WITHCOORD? WITHDIST? WITHHASH? ",
            "count-block{COUNT=count:integer ANY?}? order(ASC|DESC)? store(STORE=storekey#key:key2|",
            "STOREDIST=storedistkey#key:key3)?"
        );
    GeoRadiusByMemberRo "georadiusbymember_ro" -5 [READONLY] @[GEO] keys(1, 1, 1: RO ACCESS)
        in Geo("3.2.10", "O(N+log(M)): N members around, M that are given", "Gives the members around another")
        instead("6.2.0", "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments")
        args(
            "key member:string radius:double unit(M|KM|FT|MI) WITHCOORD? WITHDIST? WITHHASH? ",
            "count-block{COUNT=count:integer ANY?}? order(ASC|DESC)?"
        );
    GeoSearch "geosearch" -7 [READONLY] @[GEO] keys(1, 1, 1: RO ACCESS)
        in Geo("6.2.0", "O(N+log(M)): N members around, M that are given", "Gives the members within a circle or a box")
        args(
            "key from(FROMMEMBER=member:string|FROMLONLAT=fromlonlat{longitude:double latitude:double})? ",
            "by(circle{BYRADIUS=radius:double unit(M|KM|FT|MI)}|box{BYBOX=width:double height:double unit(M|KM|FT|MI)}|",
            "polygon{BYPOLYGON=num-vertices:integer vertices{longitude:double latitude:double}*}@9.0.0) order(ASC|DESC)? ",
            "count-block{COUNT=count:integer ANY?}? WITHCOORD? WITHDIST? WITHHASH?"
        );
    GeoSearchStore "geosearchstore" -8 [WRITE DENYOOM] @[GEO] keys(1, 1, 1: OW UPDATE) then(2, 2, 1: RO ACCESS)
        in Geo("6.2.0", "O(N+log(M)): N members around, M that are given", "Stores the members within a circle or a box")
        args(
            "destination:key source:key2 from(FROMMEMBER=member:string|FROMLONLAT=fromlonlat{longitude:double ",
            "latitude:double})? by(circle{BYRADIUS=radius:double unit(M|KM|FT|MI)}|box{BYBOX=width:double height:double ",
            "unit(M|KM|FT|MI)}|polygon{BYPOLYGON=num-vertices:integer vertices{longitude:double ",
            "latitude:double}*}@9.0.0) order(ASC|DESC)? count-block{COUNT=count:integer ANY?}? STOREDIST?"
        );
}
