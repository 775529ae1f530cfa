//! The row for requests that are safe to repeat.

rows! {
    KvOnce "kv.once" -2 [WRITE NOSCRIPT MOVABLE_KEYS NO_MANDATORY_KEYS] @[TRANSACTION]
        in Transactions("0.1.0", "That of the command", "Runs a write or a MULTI at most once, and gives a repeat the first reply")
        args("id:string EX=seconds:integer? request{command:string arg:string?*}?");
}
