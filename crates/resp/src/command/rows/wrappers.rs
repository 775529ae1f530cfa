//! The rows of the commands that stand before another command, or at the start of a MULTI, and change how that runs.

rows! {
    KvOnce "kv.once" -2 [WRITE NOSCRIPT MOVABLE_KEYS NO_MANDATORY_KEYS] @[TRANSACTION]
        in Transactions("0.1.0", "That of the command", "Runs a write or a MULTI at most once, and gives a repeat the first reply")
        args("id:string EX=seconds:integer? request{command:string arg:string?*}?");
    KvAtomic "kv.atomic" -1 [WRITE NOSCRIPT MOVABLE_KEYS NO_MANDATORY_KEYS] @[TRANSACTION]
        in Transactions("0.3.0", "That of the command", "Runs a write or a MULTI, and discards all its writes at any error")
        args("request{command:string arg:string?*}?");
}
