//! [`Contender`]: a server that stores vectors and searches them, whatever its protocol.

use std::io::{BufReader, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dstore_bench::usage;

use super::data::Data;
use crate::search::side::Socket;

pub(super) type Connection = BufReader<Box<dyn Socket>>;

/// How to search.
#[derive(Clone, Copy)]
pub(super) struct Search {
    /// The share of the vectors that the filter keeps.
    pub(super) percent: usize,
    /// `None` asks for the [exact plan](Contender::needs_exact_plan).
    pub(super) ef: Option<usize>,
}

pub(super) trait Contender {
    /// Writes the vectors with these numbers, and returns when they are indexed.
    fn write(&mut self, data: &Data, numbers: &[usize]) -> anyhow::Result<()>;

    /// Waits for the work that follows writes.
    fn rest(&mut self) -> anyhow::Result<()>;

    /// Makes the files as small and as quick to start from as an operator can.
    fn checkpoint(&mut self) -> anyhow::Result<()>;

    /// Ends the server without a shutdown, and starts it again. Returns the time from which the restart counts.
    fn restart(&mut self) -> anyhow::Result<Instant>;

    fn pids(&mut self) -> anyhow::Result<Vec<u32>>;

    /// The directory of all its files, and the name of the log's directory in that.
    fn directories(&self) -> (PathBuf, &'static str);

    fn client(&self) -> &dyn Client;

    /// Whether the benchmark must try an exact search under a narrow filter, since a search with an EF never becomes one.
    fn needs_exact_plan(&self) -> bool {
        false
    }

    /// Replaces `stored` by `data`. Returns the time until that is indexed.
    fn load(&mut self, data: &Data, stored: Option<&Data>) -> anyhow::Result<Duration> {
        let numbers = data.changes_from(stored);
        let (cpu_before, begun) = (usage::cpu(&self.pids()?), Instant::now());
        self.write(data, &numbers)?;
        let took = begun.elapsed();
        self.rest()?;
        let (count, cpu) = (numbers.len(), usage::cpu(&self.pids()?).saturating_sub(cpu_before));
        println!(
            "  {count} vectors indexed in {took:.1?}; at rest after {:.1?}, and {cpu:.1?} of CPU",
            begun.elapsed()
        );
        Ok(took)
    }
}

/// The protocol of a contender's searches.
pub(super) trait Client: Sync {
    /// In a cluster, the number of the connection chooses the node.
    fn connect(&self, number: usize) -> anyhow::Result<Connection>;

    /// Makes a connection ready for the requests of a search.
    fn prepare(&self, _: &mut Connection, _: Search) -> anyhow::Result<()> {
        Ok(())
    }

    /// Options that change only the speed of a search. Each point is measured with each, and the fastest counts.
    fn variants(&self) -> &'static [&'static str] {
        &[""]
    }

    fn request(&self, search: Search, variant: &str, query: &[u8]) -> Vec<u8>;

    /// Reads a reply, and returns the numbers of its vectors.
    fn receive(&self, connection: &mut Connection) -> anyhow::Result<Vec<usize>>;

    fn ask(&self, connection: &mut Connection, request: &[u8]) -> anyhow::Result<Vec<usize>> {
        connection.get_mut().write_all(request)?;
        self.receive(connection)
    }
}
