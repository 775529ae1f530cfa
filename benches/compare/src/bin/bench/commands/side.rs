//! [`Side`]: one server with a dataset. It sends a row's requests, and checks that they did real work.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use dstore_bench::usage;
use dstore_testkit::client::Reply;

use super::host::{Connection, Host};
use super::table::{Dataset, Row, Step};
use super::template::{Command, Template};
use super::values::Values;
use crate::search::side::text;

const CONNECTIONS: usize = 24;

/// A wave is a group of requests that are all sent before their replies are read. A full one has four on each connection.
const WAVE_REQUESTS_MAX: usize = 4 * CONNECTIONS;
/// Waves begin with one request and grow by this factor, since a request may take a second.
const WAVE_GROWTH: usize = 10;
/// A wave ends after so many bytes, so that sending never waits for a server whose replies are unread.
const WAVE_BYTES_MAX: usize = 4 << 20;

/// After so many waves, a turn also ends when it has lasted so many times its budget: the client or the disk is the limit.
const WAVES_MIN: usize = 8;
const WALL_TIME_FACTOR: u32 = 3;

const INDEXING_LOOK: Duration = Duration::from_millis(100);
const INDEXING_PATIENCE: Duration = Duration::from_secs(300);

/// The key for a row's results. Deleting the last result is part of the row.
const RESULT_KEY: &str = "to";

/// The fields of INFO for records read, records written, iterators and log bytes.
const COUNTERS: [&str; 4] =
    ["dstore_records_read", "dstore_records_written", "dstore_iterators_opened", "dstore_log_entry_bytes"];

/// The values of [`COUNTERS`]. Older programs lack some.
pub(super) type Counts = [Option<f64>; 4];

/// See the [module](self).
pub(super) struct Side {
    clients: Vec<Connection>,
    server: Host,
    values: Values,
    filled_size: i64,
}

struct Cursor {
    connection: usize,
    index: &'static str,
    /// Zero after the last page.
    id: i64,
}

impl Side {
    pub(super) fn filled(server: Host, dataset: &Dataset) -> anyhow::Result<Side> {
        let clients = (0..CONNECTIONS).map(|_| server.connect()).collect::<Result<_, _>>()?;
        let mut side = Side { clients, server, values: Values::new(dataset.size, dataset.members), filled_size: 0 };
        for step in &dataset.steps {
            match step {
                Step::Once(template) => {
                    if let Reply::Bulk(text) = side.send(template, &[0])? {
                        side.values.kept = text;
                    }
                }
                Step::Fill(template) => {
                    let firsts = Vec::from_iter((0..dataset.members).step_by(template.stride));
                    for firsts in firsts.chunks(WAVE_REQUESTS_MAX.div_ceil(template.stride)) {
                        side.send(template, firsts)?;
                    }
                }
            }
        }
        if dataset.needs_oracle {
            side.wait_for_indexes()?;
        }
        side.filled_size = side.size(dataset)?;
        Ok(side)
    }

    /// Waits until all indexes are built. Fails if an index has rejected a document.
    pub(super) fn wait_for_indexes(&mut self) -> anyhow::Result<()> {
        let (begun, server) = (Instant::now(), self.server.name());
        let Reply::Array(indexes) = self.clients[0].call("FT._LIST")? else { bail!("FT._LIST is no array") };
        for index in indexes.iter().map(text) {
            loop {
                let Reply::Array(info) = self.clients[0].call(&format!("FT.INFO {index}"))? else {
                    bail!("FT.INFO is no array")
                };
                let is_zero = |name: &str| info.chunks(2).any(|pair| text(&pair[0]) == name && text(&pair[1]) == "0");
                ensure!(is_zero("hash_indexing_failures"), "the index {index} has rejected documents in {server}");
                if is_zero("indexing") {
                    break;
                }
                ensure!(begun.elapsed() < INDEXING_PATIENCE, "the index {index} stays incomplete in {server}");
                std::thread::sleep(INDEXING_LOOK);
            }
        }
        Ok(())
    }

    /// Sends a request for each of these values of `%s`. Returns the last reply.
    fn send(&mut self, template: &Template, firsts: &[usize]) -> anyhow::Result<Reply> {
        let mut output = Vec::new();
        for first in firsts {
            self.values.write(&mut output, template, *first);
        }
        self.clients[0].send(&output)?;
        let mut last = Reply::Null;
        for (_, command) in firsts.iter().flat_map(|_| template.replies()) {
            last = self.receive(0, command.text)?;
        }
        Ok(last)
    }

    fn receive(&mut self, connection: usize, command: &str) -> anyhow::Result<Reply> {
        let reply = self.clients[connection]
            .receive()
            .with_context(|| format!("{} did not answer `{command}`", self.server.name()))?;
        match error_in(&reply) {
            Some(error) => bail!("{} answered `{command}` with {error}", self.server.name()),
            None => Ok(reply),
        }
    }

    fn size(&mut self, dataset: &Dataset) -> anyhow::Result<i64> {
        let Some(request) = &dataset.size_request else { return Ok(0) };
        let Reply::Integer(size) = self.send(request, &[0])? else { bail!("the size is no number") };
        Ok(size)
    }

    /// Fails if the data has grown or shrunk by more than a fifth since the fill.
    pub(super) fn check_size(&mut self, dataset: &Dataset) -> anyhow::Result<()> {
        let (size, filled) = (self.size(dataset)?, self.filled_size);
        ensure!((size - filled).abs() <= filled / 5, "the size went from {filled} to {size} in {}", self.server.name());
        Ok(())
    }

    /// Repeats a row's request until the server has spent `budget` of processor time. Returns the number of requests.
    pub(super) fn turn(&mut self, template: &Template, row: &Row, budget: Duration) -> anyhow::Result<usize> {
        let (begun, before) = (Instant::now(), self.cpu()?);
        let mut empty_replies = vec![0; template.commands.len()];
        let (mut requests, mut width) = (0, 1);
        for waves in 1.. {
            requests += self.wave(template, width, if row.is_ordered { 1 } else { CONNECTIONS }, &mut empty_replies)?;
            let spent = self.cpu()? - before;
            if row.is_single || spent >= budget || (waves >= WAVES_MIN && begun.elapsed() >= budget * WALL_TIME_FACTOR)
            {
                break;
            }
            let affordable = (budget.div_duration_f64(spent) * requests as f64) as usize;
            width = affordable.min(width * WAVE_GROWTH).min(WAVE_REQUESTS_MAX);
        }
        if template.has_word(RESULT_KEY) {
            self.clients[0].call(&format!("DEL {RESULT_KEY}"))?;
        }
        // Some replies are empty because another connection came first.
        for (command, empty) in template.commands.iter().zip(empty_replies) {
            let (name, text) = (self.server.name(), command.text);
            ensure!(
                command.may_be_empty || empty <= requests * command.repetitions / 2,
                "{empty} of {requests} `{text}` did nothing in {name}"
            );
        }
        Ok(requests)
    }

    /// Sends up to `width` requests, and reads their replies. Returns the number of requests.
    fn wave(
        &mut self,
        template: &Template,
        width: usize,
        connections: usize,
        empty_replies: &mut [usize],
    ) -> anyhow::Result<usize> {
        let mut outputs = vec![Vec::new(); connections];
        let mut requests = 0;
        while requests < width && outputs.iter().map(Vec::len).sum::<usize>() < WAVE_BYTES_MAX {
            self.values.write_next(&mut outputs[requests % connections], template);
            requests += 1;
        }
        for (client, output) in self.clients.iter_mut().zip(&outputs) {
            client.send(output)?;
        }
        let mut cursors = Vec::new();
        for connection in (0..requests).map(|request| request % connections) {
            for (at, command) in template.replies() {
                let mut reply = self.receive(connection, command.text)?;
                if let Some(index) = command.cursor_index {
                    let (page, id) = split_page(reply)?;
                    cursors.push(Cursor { connection, index, id });
                    reply = page;
                }
                empty_replies[at] += usize::from(is_empty(&reply) || lacks_rows(command, &reply));
            }
        }
        self.read_to_end(cursors)?;
        Ok(requests)
    }

    /// Reads one page of each open cursor at a time.
    fn read_to_end(&mut self, mut cursors: Vec<Cursor>) -> anyhow::Result<()> {
        while !cursors.is_empty() {
            cursors.retain(|cursor| cursor.id != 0);
            for Cursor { connection, index, id } in &cursors {
                self.clients[*connection].send_line(&format!("FT.CURSOR READ {index} {id}"))?;
            }
            for cursor in &mut cursors {
                cursor.id = split_page(self.receive(cursor.connection, "FT.CURSOR READ")?)?.1;
            }
        }
        Ok(())
    }

    /// Closes the connections, and shuts the server down in order.
    pub(super) fn stop(self) -> anyhow::Result<()> {
        drop(self.clients);
        self.server.stop()
    }

    pub(super) fn cpu(&self) -> anyhow::Result<Duration> {
        Ok(usage::exact_cpu(self.server.pid())?)
    }

    /// The part of [`Side::cpu`] that the main thread has spent, which runs the event loop.
    pub(super) fn loop_cpu(&self) -> anyhow::Result<Duration> {
        let pid = self.server.pid();
        usage::cpu_of_threads(pid).remove(&pid).context("the kernel has no schedstat")
    }

    pub(super) fn counts(&mut self) -> anyhow::Result<Counts> {
        let Reply::Bulk(text) = self.clients[0].call("INFO persistence stats")? else { bail!("INFO is no text") };
        let text = String::from_utf8_lossy(&text);
        Ok(COUNTERS.map(|name| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok())))
    }

    /// Whether Redis still frees values in the background.
    pub(super) fn is_freeing(&mut self) -> anyhow::Result<bool> {
        let info = self.clients[0].call("INFO memory")?;
        Ok(text(&info)
            .lines()
            .filter_map(|line| line.strip_prefix("lazyfree_pending_objects:"))
            .any(|count| count != "0"))
    }
}

/// Splits a cursor's reply into its page and the cursor's id.
fn split_page(reply: Reply) -> anyhow::Result<(Reply, i64)> {
    if let Reply::Array(parts) = reply
        && let Ok([page, Reply::Integer(id)]) = <[Reply; 2]>::try_from(parts)
    {
        return Ok((page, id));
    }
    bail!("the reply has no cursor")
}

/// Whether an aggregation has returned only its total, which Redis does not reduce by the rows that a filter drops.
fn lacks_rows(command: &Command, reply: &Reply) -> bool {
    command.text.starts_with("FT.AGGREGATE") && matches!(reply, Reply::Array(parts) if parts.len() == 1)
}

fn error_in(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Error(error) => Some(error),
        Reply::Array(parts) => parts.iter().find_map(error_in),
        _ => None,
    }
}

/// Whether a reply says that nothing was found or changed. Negative numbers stand for missing keys, fields and deadlines.
fn is_empty(reply: &Reply) -> bool {
    match reply {
        Reply::Null | Reply::Integer(..=0) => true,
        // A JSON path without a match.
        Reply::Bulk(json) => json == b"[]",
        Reply::Array(parts) => parts.iter().all(is_empty),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_and_misses_are_found_inside_arrays() {
        let array = |last| Reply::Array(vec![Reply::Null, last]);
        assert_eq!(error_in(&array(Reply::Error("ERR".into()))), Some("ERR"));
        assert!(is_empty(&array(Reply::Integer(-2))) && !is_empty(&array(Reply::Integer(1))));
    }
}
