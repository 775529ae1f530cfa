//! Rows for scripts and functions.

rows! {
    Eval "eval" -3 [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLE_KEYS] @[SCRIPTING]
        counted(2: RW ACCESS UPDATE, "We cannot tell how the keys will be used so we assume the worst, RW and UPDATE") does(MAY_WRITE)
        in Scripting("2.6.0", "Depends on the script", "Runs a Lua script")
        args("script:string numkeys:integer key?* arg:string?*");
    EvalRo "eval_ro" -3 [READONLY NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLE_KEYS] @[SCRIPTING] counted(2: RO ACCESS, "We cannot tell how the keys will be used so we assume the worst, RO and ACCESS")
        in Scripting("7.0.0", "Depends on the script", "Runs a Lua script that writes nothing")
        args("script:string numkeys:integer key?* arg:string?*");
    EvalSha "evalsha" -3 [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLE_KEYS] @[SCRIPTING]
        counted(2: RW ACCESS UPDATE) does(MAY_WRITE)
        in Scripting("2.6.0", "Depends on the script", "Runs a Lua script that the cluster knows, by the SHA-1 of its text")
        args("sha1:string numkeys:integer key?* arg:string?*");
    EvalShaRo "evalsha_ro" -3 [READONLY NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLE_KEYS] @[SCRIPTING]
        counted(2: RO ACCESS)
        in Scripting("7.0.0", "Depends on the script", "The same for one that writes nothing")
        args("sha1:string numkeys:integer key?* arg:string?*");
    Script "script" -2 [] @[]
        in Scripting("2.6.0", "Depends on the subcommand", "Holds the commands about scripts");
    ScriptDebug "script|debug" 3 [NOSCRIPT] @[SCRIPTING]
        in Scripting("3.2.0", "O(1)", "Chooses how scripts are debugged; there is no debugger here")
        args("mode(YES|SYNC|NO)");
    ScriptExists "script|exists" -3 [NOSCRIPT] @[SCRIPTING]
        in Scripting("2.6.0", "O(N) in the number of scripts", "Tells which scripts the cluster knows")
        args("sha1:string*")
        tips("request_policy:all_shards", "response_policy:agg_logical_and");
    ScriptFlush "script|flush" -2 [NOSCRIPT] @[SCRIPTING] does(MAY_WRITE)
        in Scripting("2.6.0", "O(N) in the number of scripts", "Forgets all scripts")
        args("flush-type(ASYNC|SYNC)?@6.2.0")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    ScriptHelp "script|help" 2 [LOADING STALE] @[SCRIPTING]
        in Scripting("5.0.0", "O(1)", "Explains the subcommands");
    ScriptKill "script|kill" 2 [NOSCRIPT ALLOW_BUSY] @[SCRIPTING]
        in Scripting("2.6.0", "O(1)", "Ends nothing: no script holds up other clients, and CLIENT KILL ends one")
        tips("request_policy:all_shards", "response_policy:one_succeeded");
    ScriptLoad "script|load" 3 [NOSCRIPT STALE] @[SCRIPTING] does(MAY_WRITE)
        in Scripting("2.6.0", "O(N) in the length of the script", "Makes a script known to the whole cluster")
        args("script:string")
        tips("request_policy:all_nodes", "response_policy:all_succeeded");
    FCall "fcall" -3 [NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLE_KEYS] @[SCRIPTING]
        counted(2: RW ACCESS UPDATE, "We cannot tell how the keys will be used so we assume the worst, RW and UPDATE") does(MAY_WRITE)
        in Scripting("7.0.0", "Depends on the function", "Runs a function")
        args("function:string numkeys:integer key?* arg:string?*");
    FCallRo "fcall_ro" -3 [READONLY NOSCRIPT STALE SKIP_MONITOR NO_MANDATORY_KEYS MOVABLE_KEYS] @[SCRIPTING]
        counted(2: RO ACCESS, "We cannot tell how the keys will be used so we assume the worst, RO and ACCESS")
        in Scripting("7.0.0", "Depends on the function", "Runs a function that writes nothing")
        args("function:string numkeys:integer key?* arg:string?*");
    Function "function" -2 [] @[]
        in Scripting("7.0.0", "Depends on the subcommand", "Holds the commands about functions");
    FunctionDelete "function|delete" 3 [WRITE NOSCRIPT] @[SCRIPTING]
        in Scripting("7.0.0", "O(1)", "Removes a library with its functions")
        args("library-name:string")
        tips("request_policy:all_shards", "response_policy:all_succeeded");
    FunctionDump "function|dump" 2 [NOSCRIPT] @[SCRIPTING]
        in Scripting("7.0.0", "O(N) in the number of functions", "Gives all libraries in the form that FUNCTION RESTORE takes");
    FunctionFlush "function|flush" -2 [WRITE NOSCRIPT] @[SCRIPTING]
        in Scripting("7.0.0", "O(N) in the number of functions", "Removes all libraries")
        args("flush-type(ASYNC|SYNC)?")
        tips("request_policy:all_shards", "response_policy:all_succeeded");
    FunctionHelp "function|help" 2 [LOADING STALE] @[SCRIPTING]
        in Scripting("7.0.0", "O(1)", "Explains the subcommands");
    FunctionKill "function|kill" 2 [NOSCRIPT ALLOW_BUSY] @[SCRIPTING]
        in Scripting("7.0.0", "O(1)", "Ends nothing: no function holds up other clients, and CLIENT KILL ends one")
        tips("request_policy:all_shards", "response_policy:one_succeeded");
    FunctionList "function|list" -2 [NOSCRIPT] @[SCRIPTING]
        does(MATCHES) in Scripting("7.0.0", "O(N) in the number of functions", "Tells which libraries and functions there are")
        args("LIBRARYNAME=library-name-pattern:string? WITHCODE?")
        tips("nondeterministic_output_order");
    FunctionLoad "function|load" -3 [WRITE DENYOOM NOSCRIPT] @[SCRIPTING]
        in Scripting("7.0.0", "O(1), beside what its code does", "Makes a library of functions known to the whole cluster")
        args("REPLACE? function-code:string")
        tips("request_policy:all_shards", "response_policy:all_succeeded");
    FunctionRestore "function|restore" -3 [WRITE DENYOOM NOSCRIPT] @[SCRIPTING]
        in Scripting("7.0.0", "O(N) in the number of functions", "Makes libraries of what FUNCTION DUMP gave")
        args("serialized-value:string policy(FLUSH|APPEND|REPLACE)?")
        tips("request_policy:all_shards", "response_policy:all_succeeded");
    FunctionStats "function|stats" 2 [NOSCRIPT ALLOW_BUSY] @[SCRIPTING]
        in Scripting("7.0.0", "O(1)", "Tells which function runs, and how many there are")
        tips("nondeterministic_output", "request_policy:all_shards", "response_policy:special");
}
