//! [`WriteCounters`]: what INFO tells of the writes that a source has accepted. Without a replication stream, only this shows that a source
//! has stayed unwritten, or was written only in ways that keyspace events show.

use dstore_resp_client::{Connection, info_field};
use dstore_transfer::replicated::CountedWrite;

/// The counters of one server at one moment. They mean something only in comparison with earlier ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct WriteCounters {
    /// Changes when the server restarts.
    run_id: String,
    /// The calls of all commands that may write.
    calls: u64,
    /// The calls of those that may write without a keyspace event, such as FLUSHDB and XACK, and of CONFIG SET.
    silent_calls: u64,
    /// The calls of those of modules, and of unknown ones. These may not even count as changes.
    foreign_calls: u64,
    /// The calls of those that change the rules of time series, which no comparison sees.
    pub(super) rule_calls: u64,
    /// The number of changes since the last save, and the time of that save.
    changes: Option<(String, String)>,
}

impl WriteCounters {
    /// Reads the counters. None if the server has none that cover all of its writes.
    pub(super) fn read(server: &mut Connection) -> anyhow::Result<Option<WriteCounters>> {
        Ok(WriteCounters::parse(&server.info("all")?))
    }

    fn parse(info: &str) -> Option<WriteCounters> {
        let field = |name| info_field(info, name).map(str::to_owned);
        if field("kvrocks_version").is_some() {
            // This is the sequence number of its RocksDB.
            let calls = field("master_repl_offset")?.parse().ok()?;
            return Some(WriteCounters { calls, silent_calls: calls, ..WriteCounters::default() });
        }
        // A node of DSTORE counts only the calls of its own clients.
        if field("dstore_version").is_some() || !info.contains("cmdstat_") {
            return None;
        }
        let changes = field("rdb_changes_since_last_save").zip(field("rdb_last_save_time"));
        let mut counters =
            WriteCounters { run_id: field("run_id").unwrap_or_default(), changes, ..WriteCounters::default() };
        for line in info.lines().filter_map(|line| line.strip_prefix("cmdstat_")) {
            let (name, rest) = line.split_once(":calls=")?;
            counters.count(&name.to_ascii_lowercase(), rest.split(',').next()?.trim().parse().ok()?);
        }
        Some(counters)
    }

    fn count(&mut self, name: &str, calls: u64) {
        let Some(write) = CountedWrite::named(name) else {
            self.silent_calls += if name == "config|set" { calls } else { 0 };
            return;
        };
        self.calls += calls;
        self.silent_calls += if write.has_events { 0 } else { calls };
        self.foreign_calls += if write.is_foreign { calls } else { 0 };
        self.rule_calls += if write.changes_links { calls } else { 0 };
    }

    /// Whether nothing was written since `earlier`. A call alone is no write, because a BRPOP that times out counts as one.
    pub(super) fn is_unwritten_since(&self, earlier: &WriteCounters) -> bool {
        let has_no_changes =
            self.changes.is_some() && self.changes == earlier.changes && self.foreign_calls == earlier.foreign_calls;
        self.run_id == earlier.run_id && (self.calls == earlier.calls || has_no_changes)
    }

    /// Whether each write since `earlier` was one that has a keyspace event.
    pub(super) fn has_no_silent_write_since(&self, earlier: &WriteCounters) -> bool {
        self.run_id == earlier.run_id && self.silent_calls == earlier.silent_calls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_counts_as_no_write_as_one_with_events_or_as_a_silent_one() {
        let after = |name: &str, changes: u64| {
            let info = format!(
                "rdb_changes_since_last_save:{changes}\r\nrdb_last_save_time:7\r\ncmdstat_{name}:calls=1,usec=2\r\n"
            );
            WriteCounters::parse(&info).unwrap()
        };
        let before = after("info", 0);
        for (names, changes, expected) in [
            ("get eval psync replconf client|pause config|get cluster|unheard", 1, (true, true)),
            ("set hexpire xadd del restore pfadd", 1, (false, true)),
            ("brpop", 0, (true, true)),
            ("flushall flushdb swapdb xack xgroup xgroup|setid xreadgroup function|load arset", 1, (false, false)),
            ("vadd JSON.SET unheard", 0, (false, false)),
            ("config|set", 0, (true, false)),
        ] {
            for name in names.split(' ') {
                let now = after(name, changes);
                assert_eq!(
                    (now.is_unwritten_since(&before), now.has_no_silent_write_since(&before)),
                    expected,
                    "{name}"
                );
            }
        }
    }
}
