//! [`Postgres`]: PostgreSQL with pgvector as a contender.
//!
//! It writes the few messages of the protocol itself. So requests are encoded before the clock runs, as for the other contenders.

use std::io::{BufReader, Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, anyhow, bail};
use dstore_bench::usage;
use dstore_testkit::process::{Server, Signal, send, until};
use dstore_testkit::scratch::Scratch;
use tempfile::TempDir;

use super::contender::{Client, Connection, Contender, Search};
use super::data::{Data, NEAREST, UNFILTERED, bucket};
use crate::search::script;
use crate::search::side::shared_directory;

/// The table and the graph fit into memory, and no checkpoint or vacuum disturbs a measurement.
/// A recovery syncs once, instead of a thousand files in turn.
const OPTIONS: [&str; 6] = [
    "--shared_buffers=1GB",
    "--maintenance_work_mem=1GB",
    "--max_wal_size=4GB",
    "--autovacuum=off",
    "--jit=off",
    "--recovery_init_sync_method=syncfs",
];

pub(super) struct Postgres {
    socket: SocketPath,
    /// It stays open, so that no process of the server ends while its time is read.
    connection: Connection,
    server: Server,
    shared: TempDir,
    scratch: Scratch,
}

struct SocketPath(PathBuf);

fn message(kind: &[u8], body: &[u8]) -> Vec<u8> {
    [kind, &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// A vector in pgvector's binary format, behind its length.
fn encode(vector: &[u8]) -> Vec<u8> {
    let mut field = (vector.len() as u32 + 4).to_be_bytes().to_vec();
    field.extend((vector.len() as u16 / 4).to_be_bytes());
    field.extend([0, 0]);
    for float in vector.as_chunks::<4>().0 {
        field.extend([float[3], float[2], float[1], float[0]]);
    }
    field
}

/// Reads until the server is ready for a query. Each row must be one number.
fn read_rows(connection: &mut Connection) -> anyhow::Result<Vec<usize>> {
    let (mut rows, mut head, mut body) = (Vec::new(), [0; 5], Vec::new());
    loop {
        connection.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        body.resize((u32::from_be_bytes(length) as usize).saturating_sub(4), 0);
        connection.read_exact(&mut body)?;
        match kind {
            // The number of columns and the length of the first precede its text.
            b'D' => rows.push(str::from_utf8(body.get(6..).context("a row is empty")?)?.parse()?),
            b'E' => bail!("PostgreSQL answered: {}", String::from_utf8_lossy(&body).replace('\0', " ")),
            b'Z' => return Ok(rows),
            _ => {}
        }
    }
}

fn execute(connection: &mut Connection, sql: &str) -> anyhow::Result<Vec<usize>> {
    connection.get_mut().write_all(&message(b"Q", format!("{sql}\0").as_bytes()))?;
    read_rows(connection)
}

impl Client for SocketPath {
    fn connect(&self, _: usize) -> anyhow::Result<Connection> {
        let mut connection: Connection = BufReader::new(Box::new(UnixStream::connect(&self.0)?));
        self.ask(&mut connection, &message(b"", b"\0\x03\0\0user\0bench\0database\0postgres\0\0"))?;
        Ok(connection)
    }

    fn prepare(&self, connection: &mut Connection, Search { percent, ef }: Search) -> anyhow::Result<()> {
        // A term `+ 0` keeps the planner from an index: from the B-tree in a filter, and from the graph in an order.
        let (scan, clauses) = match ef {
            None => ("off", format!("WHERE bucket < {percent} ORDER BY (embedding <#> $1) + 0")),
            Some(_) if percent == UNFILTERED => ("off", "ORDER BY embedding <#> $1".to_owned()),
            Some(_) => ("relaxed_order", format!("WHERE bucket + 0 < {percent} ORDER BY embedding <#> $1")),
        };
        let sql = format!(
            "SET enable_seqscan = off; SET plan_cache_mode = force_generic_plan; SET max_parallel_workers_per_gather = 0;
             SET hnsw.iterative_scan = {scan}; SET hnsw.ef_search = {};
             DEALLOCATE ALL; PREPARE nearest (vector) AS SELECT id FROM items {clauses} LIMIT {NEAREST}",
            ef.unwrap_or(NEAREST)
        );
        execute(connection, &sql).map(drop)
    }

    /// Bind, with one binary parameter; Execute; and Sync.
    fn request(&self, _: Search, _: &str, query: &[u8]) -> Vec<u8> {
        let bind = [&b"\0nearest\0\0\x01\0\x01\0\x01"[..], &encode(query), &[0, 0]].concat();
        [message(b"B", &bind), message(b"E", &[0; 5]), message(b"S", &[])].concat()
    }

    fn receive(&self, connection: &mut Connection) -> anyhow::Result<Vec<usize>> {
        read_rows(connection)
    }
}

fn start_server(scratch: &Scratch, shared: &Path) -> anyhow::Result<Server> {
    let mut command = script("pgvector");
    command.arg(shared.join("postgres")).args(OPTIONS);
    let ready = |line: &str| line.contains("ready to accept").then(|| SocketAddr::from(([0; 4], 0)));
    Server::start(command, scratch, "postgres.stderr", ready)
        .map_err(|refused| anyhow!("PostgreSQL does not start: {}", refused.stderr))
}

impl Postgres {
    pub(super) fn start(data: &Data) -> anyhow::Result<Postgres> {
        let scratch = Scratch::new("bench-vectors");
        let shared = shared_directory(&scratch)?;
        let server = start_server(&scratch, shared.path())?;
        let socket = SocketPath(shared.path().join("postgres/data/.s.PGSQL.5432"));
        let mut postgres = Postgres { connection: socket.connect(0)?, socket, server, shared, scratch };
        let (dimensions, workers) = (data.dimensions(), usage::cores() - 1);
        let sql = format!(
            "CREATE EXTENSION vector; SET max_parallel_maintenance_workers = {workers};
             CREATE TABLE items (id int, bucket int, embedding vector({dimensions}) STORAGE PLAIN)
             WITH (parallel_workers = {workers})"
        );
        execute(&mut postgres.connection, &sql)?;
        Ok(postgres)
    }

    /// After SIGQUIT the server recovers as after a crash. SIGKILL would leave its other processes and its shared memory.
    fn quit(&mut self) {
        if self.server.is_running() {
            send(Signal::QUIT, self.server.pid());
            until("PostgreSQL has ended", || (!self.server.is_running()).then_some(()));
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.quit();
    }
}

impl Contender for Postgres {
    /// Copies the rows, and then builds the indexes. The table must be empty.
    fn write(&mut self, data: &Data, numbers: &[usize]) -> anyhow::Result<()> {
        let socket = self.connection.get_mut();
        socket.write_all(&message(b"Q", b"COPY items FROM STDIN (FORMAT binary)\0"))?;
        socket.write_all(&message(b"d", b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0"))?;
        for batch in numbers.chunks(64) {
            let mut rows = Vec::new();
            for &number in batch {
                // Three fields, each behind its length.
                rows.extend(3u16.to_be_bytes());
                rows.extend([4, number as u32, 4, bucket(number) as u32].map(u32::to_be_bytes).as_flattened());
                rows.extend(encode(data.vector(number)));
            }
            socket.write_all(&message(b"d", &rows))?;
        }
        self.socket.ask(&mut self.connection, &[message(b"d", &[0xff; 2]), message(b"c", &[])].concat())?;
        // For vectors of length 1, the inner product gives the order of the cosine with less work.
        let sql = "CREATE INDEX ON items (bucket); CREATE INDEX ON items USING hnsw (embedding vector_ip_ops)";
        execute(&mut self.connection, sql).map(drop)
    }

    fn rest(&mut self) -> anyhow::Result<()> {
        execute(&mut self.connection, "VACUUM (ANALYZE, PARALLEL 0) items").map(drop)
    }

    fn checkpoint(&mut self) -> anyhow::Result<()> {
        execute(&mut self.connection, "CHECKPOINT").map(drop)
    }

    fn restart(&mut self) -> anyhow::Result<Instant> {
        let killed_at = Instant::now();
        self.quit();
        self.server = start_server(&self.scratch, self.shared.path())?;
        self.connection = self.socket.connect(0)?;
        Ok(killed_at)
    }

    fn pids(&mut self) -> anyhow::Result<Vec<u32>> {
        let children = execute(&mut self.connection, "SELECT pid FROM pg_stat_activity")?;
        Ok(children.into_iter().map(|pid| pid as u32).chain([self.server.pid()]).collect())
    }

    fn directories(&self) -> (PathBuf, &'static str) {
        (self.shared.path().join("postgres/data"), "pg_wal")
    }

    fn client(&self) -> &dyn Client {
        &self.socket
    }

    fn needs_exact_plan(&self) -> bool {
        true
    }
}
