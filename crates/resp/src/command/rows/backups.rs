//! The row for backups on request.

rows! {
    BgSave "bgsave" -1 [ADMIN NOSCRIPT NO_ASYNC_LOADING] @[]
        in Server("1.0.0", "O(1)", "Takes a backup, if the nodes have the setting backup_to")
        args("SCHEDULE?@3.2.2");
}
