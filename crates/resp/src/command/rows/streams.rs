//! Rows for streams.

rows! {
    XAdd "xadd" -5 [WRITE DENYOOM FAST] @[STREAM]
        keys(1, 1, 1: RW UPDATE, "UPDATE instead of INSERT because of the optional trimming feature")
        in Stream("5.0.0", "O(1), and O(N) in the number of entries that are removed", "Adds an entry to a stream")
        args(
            "key NOMKSTREAM?@6.2.0 condition(KEEPREF|DELREF|ACKED)? idmp(IDMPAUTO=pid:string|IDMP=idmp{pid:string ",
            "iid:string})?@8.6.0 trim{strategy(MAXLEN|MINID@6.2.0) operator('='=equal:pure-token|",
            "'~'=approximately:pure-token)? threshold:string LIMIT=count:integer?@6.2.0}? ",
            "id-selector('*'=auto-id:pure-token|id:string) data{field:string value:string}*"
        )
        tips("nondeterministic_output");
    XLen "xlen" 2 [READONLY FAST] @[STREAM] keys(1, 1, 1: RO)
        in Stream("5.0.0", "O(1)", "Counts the entries of a stream")
        args("key");
    XRange "xrange" -4 [READONLY] @[STREAM] keys(1, 1, 1: RO ACCESS)
        in Stream("5.0.0", "O(N) in the number of entries that are given", "Gives the entries between two ids")
        args("key start:string end:string COUNT=count:integer?");
    XRevRange "xrevrange" -4 [READONLY] @[STREAM] keys(1, 1, 1: RO ACCESS)
        in Stream("5.0.0", "O(N) in the number of entries that are given", "Gives the entries between two ids, the last one first")
        args("key end:string start:string COUNT=count:integer?");
    XDel "xdel" -3 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW DELETE)
        in Stream("5.0.0", "O(1) for each entry", "Deletes entries of a stream")
        args("key id:string*");
    XTrim "xtrim" -4 [WRITE] @[STREAM] keys(1, 1, 1: RW DELETE)
        in Stream("5.0.0", "O(N) in the number of entries that are removed", "Removes the first entries of a stream")
        args(
            "key trim{strategy(MAXLEN|MINID@6.2.0) operator('='=equal:pure-token|'~'=approximately:pure-token)? ",
            "threshold:string LIMIT=count:integer?@6.2.0 condition(KEEPREF|DELREF|ACKED)?}"
        )
        tips("nondeterministic_output");
    XSetId "xsetid" -3 [WRITE DENYOOM FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
        in Stream("5.0.0", "O(1)", "Sets the last id of a stream")
        args("key last-id:string ENTRIESADDED=entries-added:integer?@7.0.0 MAXDELETEDID=max-deleted-id:string?@7.0.0");
    XRead "xread" -4 [READONLY BLOCKING MOVABLE_KEYS] @[STREAM]
        in Stream("5.0.0", "O(N) in the number of entries that are given", "Gives the entries behind an id of each stream, and waits for some")
        args("COUNT=count:integer? BLOCK=milliseconds:integer? STREAMS=streams{key* id:string*}");
    XReadGroup "xreadgroup" -7 [WRITE BLOCKING MOVABLE_KEYS] @[STREAM]
        in Stream("5.0.0", "O(N) in the number of entries that are given", "Gives a consumer entries that its group has not got yet, and waits for some")
        args(
            "GROUP=group-block{group:string consumer:string} COUNT=count:integer? BLOCK=milliseconds:integer? ",
            "CLAIM=min-idle-time:integer? NOACK? STREAMS=streams{key* id:string*}"
        );
    XAck "xack" -4 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
        in Stream("5.0.0", "O(1) for each entry", "Acknowledges entries that a consumer has got")
        args("key group:string id:string*");
    XClaim "xclaim" -6 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
        in Stream("5.0.0", "O(1) for each entry", "Gives pending entries to another consumer")
        args(
            "key group:string consumer:string min-idle-time:string id:string* IDLE=ms:integer? ",
            "TIME=unix-time-milliseconds:unix-time? RETRYCOUNT=count:integer? FORCE? JUSTID? LASTID=lastid:string?"
        )
        tips("nondeterministic_output");
    XAutoClaim "xautoclaim" -6 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW DELETE)
        in Stream("6.2.0", "O(N) in COUNT", "Gives entries that were pending for long to another consumer")
        args("key group:string consumer:string min-idle-time:string start:string COUNT=count:integer? JUSTID?")
        tips("nondeterministic_output");
    XPending "xpending" -3 [READONLY] @[STREAM] keys(1, 1, 1: RO ACCESS)
        in Stream("5.0.0", "O(N) in the number of entries or consumers that are given", "Tells what is pending in a group")
        args(
            "key group:string filters{IDLE=min-idle-time:integer?@6.2.0 start:string end:string count:integer ",
            "consumer:string?}?"
        )
        tips("nondeterministic_output");
    XGroup "xgroup" -2 [] @[]
        in Stream("5.0.0", "Depends on the subcommand", "Holds the commands about groups of consumers");
    XGroupCreate "xgroup|create" -5 [WRITE DENYOOM] @[STREAM] keys(2, 2, 1: RW INSERT)
        in Stream("5.0.0", "O(1)", "Creates a group that reads from an id on")
        args(
            "key group:string id-selector(id:string|'$'=new-id:pure-token) MKSTREAM? ",
            "ENTRIESREAD=entriesread#entries-read:integer?"
        );
    XGroupCreateConsumer "xgroup|createconsumer" 5 [WRITE DENYOOM] @[STREAM] keys(2, 2, 1: RW INSERT)
        in Stream("6.2.0", "O(1)", "Creates a consumer in a group")
        args("key group:string consumer:string");
    XGroupDelConsumer "xgroup|delconsumer" 5 [WRITE] @[STREAM] keys(2, 2, 1: RW DELETE)
        in Stream("5.0.0", "O(N) in the number of entries that are pending at it", "Removes a consumer with what is pending at it")
        args("key group:string consumer:string");
    XGroupDestroy "xgroup|destroy" 4 [WRITE] @[STREAM] keys(2, 2, 1: RW DELETE)
        in Stream("5.0.0", "O(N) in the number of entries that are pending in it", "Removes a group")
        args("key group:string");
    XGroupHelp "xgroup|help" 2 [LOADING STALE] @[STREAM]
        in Stream("5.0.0", "O(1)", "Explains the subcommands");
    XGroupSetId "xgroup|setid" -5 [WRITE] @[STREAM] keys(2, 2, 1: RW UPDATE)
        in Stream("5.0.0", "O(1)", "Has a group read on from another id")
        args("key group:string id-selector(id:string|'$'=new-id:pure-token) ENTRIESREAD=entriesread#entries-read:integer?");
    XInfo "xinfo" -2 [] @[]
        in Stream("5.0.0", "Depends on the subcommand", "Holds the commands that tell about streams");
    XInfoConsumers "xinfo|consumers" 4 [READONLY] @[STREAM] keys(2, 2, 1: RO ACCESS)
        in Stream("5.0.0", "O(N) in the number of consumers", "Tells of the consumers of a group")
        args("key group:string")
        tips("nondeterministic_output");
    XInfoGroups "xinfo|groups" 3 [READONLY] @[STREAM] keys(2, 2, 1: RO ACCESS)
        in Stream("5.0.0", "O(N) in the number of groups", "Tells of the groups of a stream")
        args("key");
    XInfoHelp "xinfo|help" 2 [LOADING STALE] @[STREAM]
        in Stream("5.0.0", "O(1)", "Explains the subcommands");
    XInfoStream "xinfo|stream" -3 [READONLY] @[STREAM] keys(2, 2, 1: RO ACCESS)
        in Stream("5.0.0", "O(1)", "Tells of a stream")
        args("key full-block{FULL COUNT=count:integer?}?");
}
