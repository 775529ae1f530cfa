//! Rows for HOTKEYS.

rows! {
    HotKeys "hotkeys" -2 [] @[]
        in Server("8.6.0", "Depends on the subcommand", "Holds the commands that find the most used keys");
    HotKeysGet "hotkeys|get" 2 [ADMIN NOSCRIPT] @[]
        in Server("8.6.0", "O(N) in the number of nodes", "Gives the keys that have taken the most time or bytes, in the whole cluster")
        tips("nondeterministic_output", "request_policy:special", "response_policy:special");
    HotKeysHelp "hotkeys|help" 2 [LOADING STALE] @[]
        in Server("8.6.1", "O(1)", "Explains the subcommands");
    HotKeysReset "hotkeys|reset" 2 [ADMIN NOSCRIPT] @[]
        in Server("8.6.0", "O(N) in the number of nodes", "Drops the results, after tracking has stopped")
        tips("request_policy:special");
    HotKeysStart "hotkeys|start" -2 [ADMIN NOSCRIPT] @[]
        in Server("8.6.0", "O(N) in the number of nodes", "Begins to track the use of keys at all nodes")
        args(
            "METRICS=metrics{count:integer CPU? NET?} COUNT=k:integer? DURATION=seconds:integer? SAMPLE=ratio:integer? ",
            "SLOTS=slots{count:integer slot:integer*}?"
        )
        tips("request_policy:special");
    HotKeysStop "hotkeys|stop" 2 [ADMIN NOSCRIPT] @[]
        in Server("8.6.0", "O(N) in the number of nodes", "Stops tracking, and keeps the results")
        tips("request_policy:special");
}
