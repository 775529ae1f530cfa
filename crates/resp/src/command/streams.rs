//! Rows of the command table for streams. The module `table` explains the format.

/// Builds the command table from the given rows and these.
macro_rules! with_streams {
    ($($rows:tt)*) => {
        with_added! {
            $($rows)*

            XAdd "xadd" -5 [WRITE DENYOOM FAST] @[STREAM]
                keys(1, 1, 1: RW UPDATE, "UPDATE instead of INSERT because of the optional trimming feature")
                in Stream("5.0.0", "O(1), and O(N) in the number of entries that are removed", "Adds an entry to a stream")
                args(
                    "key NOMKSTREAM?@6.2.0 trim{strategy(MAXLEN|MINID@6.2.0) operator('='=equal:pure-token|'~'=approximately:pure-token)? ",
                    "threshold:string LIMIT=count:integer?@6.2.0}? id_or_auto('*'=auto_id:pure-token|ID:string) ",
                    "field_value{field:string value:string}*"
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
                args("key ID:string*");
            XTrim "xtrim" -4 [WRITE] @[STREAM] keys(1, 1, 1: RW DELETE)
                in Stream("5.0.0", "O(N) in the number of entries that are removed", "Removes the first entries of a stream")
                args(
                    "key trim{strategy(MAXLEN|MINID@6.2.0) operator('='=equal:pure-token|'~'=approximately:pure-token)? ",
                    "threshold:string LIMIT=count:integer?@6.2.0}"
                )
                tips("nondeterministic_output");
            XSetId "xsetid" -3 [WRITE DENYOOM FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
                in Stream("5.0.0", "O(1)", "Sets the last id of a stream")
                args("key last-id:string ENTRIESADDED=entries_added:integer?@7.0.0 MAXDELETEDID=max_deleted_entry_id:string?@7.0.0");
            XRead "xread" -4 [READONLY BLOCKING MOVABLE_KEYS] @[STREAM]
                in Stream("5.0.0", "O(N) in the number of entries that are given", "Gives the entries behind an id of each stream, and waits for some")
                args("COUNT=count:integer? BLOCK=milliseconds:integer? STREAMS=streams{key* ID:string*}");
            XReadGroup "xreadgroup" -7 [WRITE BLOCKING MOVABLE_KEYS] @[STREAM]
                in Stream("5.0.0", "O(N) in the number of entries that are given", "Gives a consumer entries that its group has not got yet, and waits for some")
                args(
                    "GROUP=group_consumer{group:string consumer:string} COUNT=count:integer? BLOCK=milliseconds:integer? ",
                    "NOACK=noack:pure-token? STREAMS=streams{key* ID:string*}"
                );
            XAck "xack" -4 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
                in Stream("5.0.0", "O(1) for each entry", "Acknowledges entries that a consumer has got")
                args("key group:string ID:string*");
            XClaim "xclaim" -6 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW UPDATE)
                in Stream("5.0.0", "O(1) for each entry", "Gives pending entries to another consumer")
                args(
                    "key group:string consumer:string min-idle-time:string ID:string* IDLE=ms:integer? ",
                    "TIME=unix-time-milliseconds:unix-time? RETRYCOUNT=count:integer? FORCE=force:pure-token? ",
                    "JUSTID=justid:pure-token? LASTID=id:string?"
                )
                tips("nondeterministic_output");
            XAutoClaim "xautoclaim" -6 [WRITE FAST] @[STREAM] keys(1, 1, 1: RW DELETE)
                in Stream("6.2.0", "O(N) in COUNT", "Gives entries that were pending for long to another consumer")
                args("key group:string consumer:string min-idle-time:string start:string COUNT=count:integer? JUSTID=justid:pure-token?")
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
                args("key groupname:string id(ID:string|'$'=new_id:pure-token) MKSTREAM=mkstream:pure-token? ENTRIESREAD=entries_read:integer?");
            XGroupCreateConsumer "xgroup|createconsumer" 5 [WRITE DENYOOM] @[STREAM] keys(2, 2, 1: RW INSERT)
                in Stream("6.2.0", "O(1)", "Creates a consumer in a group")
                args("key groupname:string consumername:string");
            XGroupDelConsumer "xgroup|delconsumer" 5 [WRITE] @[STREAM] keys(2, 2, 1: RW DELETE)
                in Stream("5.0.0", "O(N) in the number of entries that are pending at it", "Removes a consumer with what is pending at it")
                args("key groupname:string consumername:string");
            XGroupDestroy "xgroup|destroy" 4 [WRITE] @[STREAM] keys(2, 2, 1: RW DELETE)
                in Stream("5.0.0", "O(N) in the number of entries that are pending in it", "Removes a group")
                args("key groupname:string");
            XGroupHelp "xgroup|help" 2 [LOADING STALE] @[STREAM]
                in Stream("5.0.0", "O(1)", "Explains the subcommands");
            XGroupSetId "xgroup|setid" -5 [WRITE] @[STREAM] keys(2, 2, 1: RW UPDATE)
                in Stream("5.0.0", "O(1)", "Has a group read on from another id")
                args("key groupname:string id(ID:string|'$'=new_id:pure-token) ENTRIESREAD=entries_read:integer?");
            XInfo "xinfo" -2 [] @[]
                in Stream("5.0.0", "Depends on the subcommand", "Holds the commands that tell about streams");
            XInfoConsumers "xinfo|consumers" 4 [READONLY] @[STREAM] keys(2, 2, 1: RO ACCESS)
                in Stream("5.0.0", "O(N) in the number of consumers", "Tells of the consumers of a group")
                args("key groupname:string")
                tips("nondeterministic_output");
            XInfoGroups "xinfo|groups" 3 [READONLY] @[STREAM] keys(2, 2, 1: RO ACCESS)
                in Stream("5.0.0", "O(N) in the number of groups", "Tells of the groups of a stream")
                args("key");
            XInfoHelp "xinfo|help" 2 [LOADING STALE] @[STREAM]
                in Stream("5.0.0", "O(1)", "Explains the subcommands");
            XInfoStream "xinfo|stream" -3 [READONLY] @[STREAM] keys(2, 2, 1: RO ACCESS)
                in Stream("5.0.0", "O(1)", "Tells of a stream")
                args("key FULL=full{COUNT=count:integer?}?");
        }
    };
}
