//! [`Process`]: what a node asks of its process, such as the resource usage from `/proc`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_config::data_dir::DataDir;
use dstore_config::tls::Certificates;
use dstore_config::{memory, processors, secrets};
use dstore_node::{CertificateExpiry, Host, LogUse, Usage};
use dstore_rpc::Secrets;
use dstore_storage::Log;
use dstore_storage::scratch::{DiskScratch, ScratchStorage};

use crate::history::COPIED;
use crate::long_turns;

/// This process.
pub struct Process {
    data_dir: PathBuf,
    ticks_per_second: u64,
    log: Arc<dyn Log>,
    segment_bytes: u64,
    secrets: Secrets,
    scratch: DiskScratch,
    certificates: Option<Certificates>,
}

impl Process {
    /// Creates it for a log whose files have `segment_bytes`.
    pub fn new(
        data_dir: PathBuf,
        log: Arc<dyn Log>,
        segment_bytes: u64,
        secrets: Secrets,
        scratch: DiskScratch,
        certificates: Option<Certificates>,
    ) -> Process {
        Process {
            data_dir,
            ticks_per_second: rustix::param::clock_ticks_per_second(),
            log,
            segment_bytes,
            secrets,
            scratch,
            certificates,
        }
    }

    fn read(&self) -> Option<Usage> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The second field is the program's name in parentheses and may contain spaces; fields 14 and 15 are the times.
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
        let mut time_us = || Some(fields.next()?.parse::<u64>().ok()? * 1_000_000 / self.ticks_per_second);
        let (user_us, system_us) = (time_us()?, time_us()?);
        Some(Usage { resident_bytes: memory::resident_bytes()?, user_us, system_us })
    }
}

impl Host for Process {
    fn usage(&self) -> Usage {
        self.read().unwrap_or_default()
    }

    fn allowed_millicores(&self) -> Option<u64> {
        processors::allowed_millicores()
    }

    /// The time that a control group has throttled it counts as waiting.
    fn busy_time(&self) -> Option<Duration> {
        let stat = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        let mut times = stat.split_ascii_whitespace().map(|ns| ns.parse().ok().map(Duration::from_nanos));
        // A kernel that does not measure shows zeros.
        Some(times.next()?? + times.next()??).filter(|time| !time.is_zero())
    }

    fn long_turns(&self) -> Vec<(u64, u64)> {
        long_turns::counts()
    }

    fn log(&self) -> LogUse {
        let stats = self.log.stats();
        LogUse {
            bytes: stats.segments * self.segment_bytes,
            entries: stats.entries,
            sync_us: stats.sync_us,
            sync_run_delay_us: self.log.sync_run_delay_us(),
        }
    }

    fn scratch(&self) -> Arc<dyn ScratchStorage> {
        Arc::new(self.scratch.clone())
    }

    fn certificates(&self) -> CertificateExpiry {
        self.certificates.as_ref().map(Certificates::expiry).unwrap_or_default()
    }

    fn fence(&self, level: u32) -> Result<u32, String> {
        DataDir::fence(&self.data_dir, level).map_err(|error| error.to_string())
    }

    fn copy_mark(&self) -> Option<String> {
        let path = self.data_dir.join(COPIED);
        path.try_exists().unwrap_or(true).then(|| path.display().to_string())
    }

    fn remove_copy_mark(&self) {
        // If the file stays, the next start only waits for its peers again.
        let _ = std::fs::remove_file(self.data_dir.join(COPIED));
    }

    fn secrets(&self) -> Vec<Bytes> {
        secrets::to_tell(&self.secrets.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_knows_its_memory() {
        let log = Arc::new(dstore_storage::MemoryLog::new());
        let usage = Process::new(".".into(), log, 0, secrets::draw().unwrap(), DiskScratch::new(".".into(), 0), None)
            .read()
            .unwrap();
        assert!(usage.resident_bytes > 64 << 10, "{usage:?}");
    }
}
