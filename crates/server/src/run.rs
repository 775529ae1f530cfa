//! Assembles, runs and stops a node.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use dstore_config::clock::{self, random_u64};
use dstore_config::data_dir::DataDir;
use dstore_config::identity::node_text;
use dstore_config::space::{self, Watch, Watcher};
use dstore_config::terminal::{complain, say};
use dstore_config::tls::Certificates;
use dstore_config::{
    AuthClients, ByteSize, Config, TlsFiles, descriptors, memory, random, realtime, secrets, socket_file,
};
use dstore_console::{Ask, Audience, News, Question, Snapshot, WATCHERS_MAX};
use dstore_driver::{
    ClientLimits, Driver, Fatal, KEEPALIVE, Mail, OverviewRequest, PLACES_BESIDE_CLIENTS, Parts, PeerAdmission, Replay,
    SnapshotLimits, listen_for_clients, listen_for_peers, loop_config, start_io_threads,
};
use dstore_net::sys::os::OsPoller;
use dstore_net::{Address, EventLoop, Mailbox};
use dstore_node::{Node, NodeLimits, NodeParts, ServerInfo, start_count};
use dstore_rpc::driver::Rpc;
use dstore_storage::log::disk::Directory;
use dstore_storage::scratch::DiskScratch;
use dstore_storage::{Log, LogError, SegmentLog, SegmentOptions};
use dstore_storage_rocksdb::{Checked, Compression, RocksOptions};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::allocator;
use crate::backups::Backups;
use crate::bootstrap::{self, Bootstrapped};
use crate::exit::{EXIT_FATAL, end, exit_code};
use crate::history::{self, WitnessFile};
use crate::host::Process;
use crate::huge_pages::HugePages;
use crate::kubernetes::{self, Pod};
use crate::logging::output::{detach_lines, flush_lines};
use crate::machine::Machine;
use crate::rdb_transfers::{self, RdbTransfers};
use crate::reclaim::Reclaimer;
use crate::restart::Phases;
use crate::workers::{SharedEngine, Workers};
use crate::{VERSION, audit, integrity, io_threads, migration, password_file};

/// After a disk failure, wait this long for threads that are blocked on it.
const LAST_WAIT: Duration = Duration::from_secs(5);

/// Size of a message to a peer besides the largest entry.
const BODY_OVERHEAD_BYTES: usize = 2 << 20;

/// Maximum calls in flight on a connection between nodes: half of the frames that it can queue.
const CALLS_MAX: usize = 32_768;

/// Window of a snapshot's stream: enough for 400 MB per second at a latency of 10 ms.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// Runs a node until it is asked to stop.
///
/// # Errors
///
/// It could not start; or it had to stop, then the error is a [`Fatal`].
pub fn run(config: &Config) -> anyhow::Result<()> {
    let config = &mut config.clone();
    let backups = Backups::check(config)?;
    migration::check(config)?;
    space::make_way(&config.data_dir);
    let shares = descriptors::share_out(
        config,
        PLACES_BESIDE_CLIENTS + WATCHERS_MAX + config.io_threads * io_threads::DESCRIPTORS,
    )?;
    let huge_pages = HugePages::put_off(tight_memory_bytes(config));
    config.node.clients_max = shares.clients;
    kubernetes::fit_listeners(config);
    let dir = DataDir::open(&config.data_dir)?;
    rdb_transfers::remove_scratch(dir.path());
    check_listeners(config)?;
    let certificates = config.tls.as_ref().map(|tls| Certificates::open(&tls.files)).transpose()?;
    let watchers = open_admin(config, certificates.as_ref())?;
    let (pod, (mut dir, bootstrapped)) = become_member(dir, config, backups.as_ref())?;
    let Opened { engine, log, replay, node } = open(config, shares.tables, &dir, &bootstrapped, certificates.clone())?;
    let (rpc, admission) = open_rpc(config, &bootstrapped, &*log)?;

    let driver = Driver::new(Parts {
        platform: Machine {
            founders: bootstrapped.tells.clone(),
            workers: Workers::new(config.node.memory_bytes_max),
            witness_file: WitnessFile::open(&dir, bootstrapped.identity)?,
            data_dir: dir.path().to_owned(),
            rdb_transfers: RdbTransfers::new(config),
        },
        node,
        log: log.clone(),
        rpc,
        admission,
        peer_port: bootstrapped.peer_listen.map(|address| address.port()),
        snapshot_limits: snapshot_limits(config, log.payload_bytes_max()),
        identity: bootstrapped.identity,
        client_limits: client_limits(config),
        replay: Some(replay),
        unflushed_bytes_max: config.node.log_bytes_max / 2,
        now: Instant::now(),
    });
    let mut event_loop =
        EventLoop::with_poller(loop_config(config.node.clients_max), driver, Box::new(open_poller(config)?));
    if let Some(first) = bootstrapped.peer_listen {
        let listen = |address| listen_for_peers(&mut event_loop, &Address::Tcp(address));
        bootstrap::listen_at_name(&bootstrapped.peer_address, first, listen)?;
    }
    let open = open_client_ports(&mut event_loop, config, certificates.as_ref())?;
    let reclaimer = Reclaimer::new(engine.clone(), dir.engine_dir(), event_loop.mailbox());
    let watcher = watch_space(config, &dir, log.clone(), reclaimer, huge_pages, event_loop.mailbox())?;
    stop_on_signal(event_loop.mailbox(), pod)?;
    follow_secret_file(config, &bootstrapped)?;
    follow_password_file(config, event_loop.mailbox())?;
    if let Some(backups) = backups {
        backups.start(bootstrapped.identity, event_loop.mailbox())?;
    }
    // Fails only if the admin thread has ended: then there are no requests.
    let _ = watchers.map(|watchers| watchers.post(News::Serves(ways_to_ask(event_loop.mailbox()))));
    greet(config, &dir, &bootstrapped, &open);
    detach_lines().context("cannot start the thread of standard error")?;

    let (fatal, machine) = event_loop.run().map_err(Fatal::Loop)?.into_end();
    drop(watcher);
    if let Some(Fatal::RolledBack(finding)) = &fatal {
        bootstrap::note_rollback(&dir, bootstrapped.identity, finding)?;
        return Err(start_again());
    }
    stop(fatal, machine, &engine, &mut dir)
}

fn follow_password_file(config: &Config, node: Mailbox<Mail>) -> anyhow::Result<()> {
    match config.requirepass_file.clone().zip(config.requirepass.as_ref()) {
        Some((path, password)) => password_file::follow(path, password.reveal(), node),
        None => Ok(()),
    }
}

fn snapshot_limits(config: &Config, payload_bytes_max: usize) -> SnapshotLimits {
    SnapshotLimits {
        bytes_per_second: config.cluster.snapshot_bytes_per_second,
        chunk_bytes_max: payload_bytes_max + BODY_OVERHEAD_BYTES,
    }
}

/// Starts the thread that reads the cluster's secret again, if the node has peers.
fn follow_secret_file(config: &Config, bootstrapped: &Bootstrapped) -> anyhow::Result<()> {
    if let Some(path) = config.cluster.secret_file.clone().filter(|_| bootstrapped.peer_listen.is_some()) {
        secrets::follow(path, bootstrapped.secrets.clone())?;
    }
    Ok(())
}

/// Replaces this process by a new run of the same command, which releases all files and ports. Returns only if that fails.
fn start_again() -> anyhow::Error {
    audit::flush();
    flush_lines();
    let mut arguments = std::env::args_os();
    let run = |program| Command::new(program).arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    let error = std::env::current_exe().map_or_else(|error| error, run);
    anyhow::Error::new(error)
        .context("this data directory went back in time. Start the node again: it joins as a new member")
}

/// Ends the threads of a node whose loop has ended.
fn stop(fatal: Option<Fatal>, machine: Machine, engine: &SharedEngine, dir: &mut DataDir) -> anyhow::Result<()> {
    engine.stop_waiting();
    if let Some(Fatal::Removed { cluster }) = fatal {
        bootstrap::note_removed(dir, cluster)?;
    } else if let Some(Fatal::Lost { cluster }) = fatal {
        bootstrap::note_lost(dir, cluster)?;
    }
    match &fatal {
        Some(fatal) => end_soon(fatal),
        // Without the watcher, nothing else would end a flush's wait for compactions that do not fit.
        None => engine.stop_compacting(),
    }
    machine.workers.end(fatal.is_some());
    if let Some(fatal) = fatal {
        return Err(fatal.into());
    }
    rdb_transfers::remove_scratch(dir.path());
    flush_at_end(engine)?;
    tracing::info!(target: audit::TARGET, event = "stopped");
    audit::flush();
    tracing::info!("stopped");
    Ok(())
}

/// Bootstraps, joins or rejoins the cluster.
fn become_member(
    dir: DataDir,
    config: &mut Config,
    backups: Option<&Backups>,
) -> anyhow::Result<(Option<Pod>, (DataDir, Bootstrapped))> {
    let check_founding = || backups.map_or(Ok(()), Backups::check_unused);
    match Pod::open(config)? {
        Some(pod) => pod.establish_membership(dir, config, &check_founding).map(|member| (Some(pod), member)),
        None => {
            if bootstrap::would_found(&dir, &config.cluster) {
                check_founding()?;
                bootstrap::check_no_member_calls(&dir, &config.cluster)?;
            }
            Ok((None, bootstrap::establish_membership(dir, &config.cluster)?))
        }
    }
}

/// Acknowledged data is already in the log; this flush only saves the next start the replay.
fn flush_at_end(engine: &SharedEngine) -> Result<(), Fatal> {
    match dstore_driver::flush(engine) {
        Err(_) if engine.has_given_up_flush() => {
            tracing::warn!("the disk has no space for the last flush: the next start replays the log");
            Ok(())
        }
        flushed => flushed.map(drop).map_err(Fatal::Node),
    }
}

fn open_poller(config: &Config) -> anyhow::Result<OsPoller> {
    let mut poller = OsPoller::new().context("cannot make the event loop")?;
    match config.node.io_uring.then(|| poller.use_io_uring()) {
        Some(Ok(())) => tracing::info!("sockets use epoll and io_uring"),
        Some(Err(error)) => tracing::info!("sockets use epoll only: io_uring is not available: {error}"),
        None => tracing::info!("sockets use epoll only: io_uring is turned off"),
    }
    Ok(poller)
}

/// Names of listeners for clients, as in `INFO server`.
const PLAIN: &str = "tcp";
const WITH_TLS: &str = "tls";

/// The addresses to listen on for clients. The plain one comes first.
fn listeners(config: &Config) -> Vec<(&'static str, SocketAddr)> {
    let with_tls = config.tls.as_ref().and_then(|tls| tls.listen);
    let both = [(PLAIN, config.listen), (WITH_TLS, with_tls)];
    both.into_iter().filter_map(|(name, address)| Some((name, address?))).collect()
}

/// The limits for clients.
fn client_limits(config: &Config) -> ClientLimits {
    ClientLimits {
        clients_max: config.node.clients_max,
        request_bytes_max: config.node.request_bytes_max,
        value_bytes_max: config.node.value_bytes_max,
        reply_bytes_max: config.reply_bytes_max(),
        output_high_bytes: config.node.output_bytes_high_water,
        clients_bytes_max: config.clients_bytes_max(),
        cache_bytes: cache_bytes(config),
    }
}

/// The function by which the admin thread asks the node's loop.
fn ways_to_ask(node: Mailbox<Mail>) -> Ask {
    Box::new(move |question, desk| {
        // Fails only if the admin thread has ended: then there are no requests.
        let tell = move |news| drop(desk.post(news));
        let mail = match question {
            Question::Snapshot => {
                Mail::Status(Box::new(move |status| tell(News::Snapshot(Box::new(Snapshot::of(&status, VERSION))))))
            }
            Question::Overview(after_s, users) => {
                let done = Box::new(move |cluster| tell(News::Overview(Box::new(cluster))));
                Mail::Overview(Box::new(OverviewRequest { after_s, users, done }))
            }
            Question::Visit(visit) => Mail::Visit(visit),
            Question::LogIn(id, attempt) => {
                Mail::LogIn(Box::new(attempt), Box::new(move |answer| tell(News::LogIn(id, answer))))
            }
        };
        node.post(mail).is_ok()
    })
}

/// Opens the admin port early, so that it answers while the node is starting.
fn open_admin(config: &Config, certificates: Option<&Certificates>) -> anyhow::Result<Option<Mailbox<News>>> {
    let Some(address) = config.admin_listen else { return Ok(None) };
    let has_tls = config.tls.as_ref().is_some_and(|tls| tls.admin);
    let tls = certificates.filter(|_| has_tls).map(Certificates::server);
    let (watchers, _) = dstore_console::open(address, tls, Audience::of(config))
        .with_context(|| format!("cannot listen for metrics on {address}"))?;
    Ok(Some(watchers))
}

/// Ends the process even if its threads are blocked on a disk that does not answer.
fn end_soon(fatal: &Fatal) {
    let (message, code) = (fatal.to_string(), exit_code(fatal).unwrap_or(EXIT_FATAL));
    let wait = move || {
        std::thread::sleep(LAST_WAIT);
        complain(&message);
        end(code)
    };
    // If no thread can be started, there is hardly a blocked disk to wait for.
    let _ = std::thread::Builder::new().name("end".to_owned()).spawn(wait);
}

/// The size of the process above which it saves memory at the cost of speed: halfway from its budget to its bound.
fn tight_memory_bytes(config: &Config) -> u64 {
    config.node.memory_bytes_max as u64 / 8 * 9 + (64 << 20)
}

/// Starts to watch the free space on the disk. The same thread reports failed syncs of background work, decides about
/// huge pages, and returns freed memory.
fn watch_space(
    config: &Config,
    dir: &DataDir,
    log: Arc<SegmentLog>,
    mut reclaimer: Reclaimer,
    mut huge_pages: HugePages,
    mailbox: Mailbox<Mail>,
) -> anyhow::Result<Watcher> {
    let rooms = [dir.log_dir(), dir.engine_dir()];
    let watch =
        Watch::new(dir.path(), &rooms, config.space, log.clone()).context("cannot tell how much room there is")?;
    let (failures, purged_above) = (mailbox.clone(), tight_memory_bytes(config));
    let note = move |now, level| {
        if let Err(error) = log.check_disk() {
            // Mail is refused only by a loop that has ended.
            let _ = failures.post(Mail::Durable(Vec::new(), Err(error)));
        }
        reclaimer.note(now, level);
        huge_pages.follow_size();
        allocator::purge_above(purged_above);
    };
    Watcher::start(watch, note, mailbox).context("cannot start the thread that watches the disk")
}

/// The opened log and data, with the core over them.
struct Opened {
    engine: SharedEngine,
    log: Arc<SegmentLog>,
    replay: Replay,
    node: Node<SharedEngine>,
}

/// Opens data and log. Logs how long that took and what must be replayed.
fn open(
    config: &Config,
    tables_max: usize,
    dir: &DataDir,
    bootstrapped: &Bootstrapped,
    certificates: Option<Certificates>,
) -> anyhow::Result<Opened> {
    let mut phases = Phases::begin();
    let checked = check_engine(config, tables_max, dir)?;
    phases.end("check");
    let log = Arc::new(integrity::open_log(dir, &checked, || open_log(config, dir))?);
    integrity::check_key(dir, &checked, &*log, bootstrapped.identity.node)?;
    phases.end("log");
    migration::check_founder(dir, bootstrapped.founders.len(), &*log)?;
    migration::fence(dir)?;
    let engine: SharedEngine = Arc::new(checked.open()?);
    phases.end("data");
    let replay = Replay::find(&*engine, &log, Instant::now())?;
    let node = open_node(config, dir, bootstrapped, engine.clone(), log.clone(), certificates)?;
    phases.end("state");
    let memory = ByteSize(config.node.memory_bytes_max as u64);
    tracing::info!("opened in {}; {}; memory_bytes_max is {memory}", phases.text(), replay.text());
    if let Some(advice) = memory::available().and_then(|available| available.advice_on(memory.0)) {
        tracing::warn!("memory_bytes_max is too high for this machine or container; {advice}");
    }
    // At the first start there was no data to protect yet.
    if let Some(mode) = dir.was_open().filter(|_| start_count(dir.incarnation().0) > 1) {
        tracing::warn!("other users could read {} (mode {mode:04o}) until now: its mode is 0700", dir.path().display());
    }
    Ok(Opened { engine, log, replay, node })
}

/// Creates the core over the opened data and log.
fn open_node(
    config: &Config,
    dir: &DataDir,
    bootstrapped: &Bootstrapped,
    engine: SharedEngine,
    log: Arc<dyn Log>,
    certificates: Option<Certificates>,
) -> anyhow::Result<Node<SharedEngine>> {
    let (disk_bytes, _) = space::measure(&config.data_dir).context("cannot tell how much room there is")?;
    let history = history::begin_start(dir, bootstrapped.identity, &*log)?;
    let founds_cluster = bootstrapped.founders.len() == 1 && history.starts.len() == 1;
    let parts = NodeParts {
        engine,
        identity: bootstrapped.identity,
        history,
        key: bootstrapped.key.public(),
        founders: bootstrapped.founders.clone(),
        cuts: Vec::new(),
        contacts: bootstrapped.contacts.clone(),
        peer_address: bootstrapped.peer_address.clone(),
        pass: bootstrapped.pass.clone(),
        limits: NodeLimits {
            free_bytes_floor: config.space.floor_of(disk_bytes),
            policy: config.cluster.policy_for(bootstrapped.founders.len()),
            ..node_limits(config, &*log)
        },
        facts: facts(config, dir, bootstrapped, founds_cluster)?,
        host: Box::new(Process::new(
            dir.path().to_owned(),
            log.clone(),
            config.node.log_segment_bytes as u64,
            bootstrapped.secrets.clone(),
            DiskScratch::new(config.data_dir.clone(), config.space.floor_of(disk_bytes)),
            certificates,
        )),
        seed: random::nonzero_u64()?,
        cache_seed: random::nonzero_u64()?,
        log,
    };
    let mut node = Node::new(parts, clock::now())?;
    node.note_opened(clock::now());
    Ok(node)
}

/// Creates the connections to the other members.
fn open_rpc(
    config: &Config,
    bootstrapped: &Bootstrapped,
    log: &dyn Log,
) -> anyhow::Result<(Rpc<Driver<Machine>>, PeerAdmission)> {
    let mut rpc_config =
        dstore_rpc::Config::new(bootstrapped.identity, bootstrapped.secrets.clone(), bootstrapped.key.clone());
    rpc_config.process = random::nonzero_u64()?;
    // The largest message contains the largest entry. The queue must fit everything that consensus keeps in flight,
    // since dropped messages must be sent again.
    let body_bytes_max = log.payload_bytes_max() + BODY_OVERHEAD_BYTES;
    let limits = &mut rpc_config.limits;
    limits.body_bytes_max = limits.body_bytes_max.max(body_bytes_max);
    limits.oneway_backlog_bytes_max = dstore_raft::Config::default().inflight_bytes_max as usize + body_bytes_max;
    limits.output_bytes_max = limits.oneway_backlog_bytes_max + config.node.inflight_bytes_max + body_bytes_max;
    limits.request_bytes_inflight_max = limits.request_bytes_inflight_max.max(2 * body_bytes_max);
    // Each client of a peer can have a batch here, for as long as it blocks. A refused one would compete with all new ones at each retry.
    limits.requests_inflight_max =
        limits.requests_inflight_max.max(config.node.clients_max.saturating_mul(2).min(CALLS_MAX));
    limits.calls_inflight_max = limits.calls_inflight_max.max(limits.requests_inflight_max);
    limits.stream_window_bytes = STREAM_WINDOW_BYTES;
    let admission = PeerAdmission::new(limits.requests_inflight_max, limits.request_bytes_inflight_max);
    Ok((Rpc::new(rpc_config, admission.shared(), random::bytes()?, Instant::now()), admission))
}

/// Reports a port or a socket in use at once, not after the data was opened and the log replayed.
fn check_listeners(config: &Config) -> anyhow::Result<()> {
    for (_, address) in listeners(config) {
        TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
    }
    config.socket.as_ref().map_or(Ok(()), |socket| socket_file::make_way(&socket.path))
}

/// The part of the memory for the cache of records, and for clients, whose memory is taken from it. A record is found there with
/// one lookup, and takes no memory for its neighbours in a block of the engine.
fn cache_bytes(config: &Config) -> usize {
    config.node.memory_bytes_max / 4 * 3 - engine_bytes(config)
}

/// Memory of scripts on one thread. Less than 16 MiB would not be enough for usual scripts.
fn script_bytes(config: &Config) -> usize {
    (config.node.memory_bytes_max / 8).clamp(16 << 20, 64 << 20)
}

/// The part for the names of keys that clients cache, from the quarter for overhead.
fn tracked_bytes(config: &Config) -> usize {
    config.node.memory_bytes_max / 16
}

/// The write buffer, from the same quarter. The larger it is, the fewer records are written twice.
fn write_buffer_bytes(config: &Config) -> usize {
    (config.node.memory_bytes_max / 64).clamp(2 << 20, 32 << 20)
}

/// The part for the engine's blocks and memtables. The remaining quarter is for uncounted overhead: records have various
/// sizes, and the allocator keeps the gaps between them. Beyond 1 GiB, most further memory goes to the cache of records.
fn engine_bytes(config: &Config) -> usize {
    let eighth = config.node.memory_bytes_max / 8;
    eighth + (2 * eighth).min(256 << 20)
}

fn check_engine(config: &Config, tables_max: usize, dir: &DataDir) -> anyhow::Result<Checked> {
    let (total, _) = space::measure(&dir.engine_dir()).context("cannot tell how much room there is")?;
    let (memory_bytes, reserve_bytes) = (engine_bytes(config), config.space.reserve_of(total));
    let background_threads = crate::workers::engine_threads(config.node.memory_bytes_max);
    let compression = config.compression.map(|chosen| match chosen {
        dstore_config::Compression::Lz4 => Compression::Lz4,
        dstore_config::Compression::Zstd => Compression::Zstd,
    });
    let options =
        RocksOptions { memory_bytes, background_threads, open_files_max: tables_max, reserve_bytes, compression };
    Ok(Checked::new(&dir.engine_dir(), &options)?)
}

fn open_log(config: &Config, dir: &DataDir) -> anyhow::Result<SegmentLog> {
    let mut options = SegmentOptions::new(random_u64());
    options.segment_bytes = u32::try_from(config.node.log_segment_bytes).context("log_segment_bytes")?;
    // Never reached: the node accepts no more than this itself, plus one entry that passes the limit.
    options.backlog_bytes_max = (config.node.inflight_bytes_max + config.node.log_segment_bytes) as u64;
    let path = dir.log_dir();
    let directory = Directory::open(&path).map_err(|error| LogError::io("open", &path, error))?;
    let log = SegmentLog::open_on(Arc::new(directory.with_zero_fill(config.node.log_zero_fill)), &options)?;
    let writer = log.writer_thread().context("the log has no thread that writes")?;
    match config.node.realtime_writer.then(|| realtime::promote(writer)) {
        Some(Ok(())) => tracing::info!("the log's writer has real-time priority"),
        Some(Err(error)) => tracing::info!("the log's writer has ordinary priority: {error}"),
        None => tracing::info!("the log's writer has ordinary priority: realtime_writer is turned off"),
    }
    Ok(log)
}

/// Adds the limits that depend on several settings, or on the log, to those that the settings' rows set.
fn node_limits(config: &Config, log: &dyn Log) -> NodeLimits {
    let limits = config.limits();
    NodeLimits {
        commands: dstore_kv::Limits {
            script_memory_bytes_max: script_bytes(config),
            large_script_memory_bytes_max: config.reply_bytes_max() / 2,
            payload_bytes_max: config.payload_bytes_max(),
            rewritten_page_bytes_max: log.payload_bytes_max() / 4,
            reply_bytes_max: config.reply_bytes_max(),
            ..limits.commands.clone()
        },
        entry_bytes_max: log.payload_bytes_max(),
        // Clients must wait for the disk before their share of the memory is used up.
        inflight_bytes_max: config.node.inflight_bytes_max.min(config.clients_bytes_max() / 2),
        replies_bytes_max: config.clients_bytes_max(),
        fetched_bytes_max: limits.fetched_bytes_max.min(config.node.memory_bytes_max / 16),
        cache_bytes_max: cache_bytes(config),
        tracked_bytes_max: tracked_bytes(config),
        write_buffer_bytes_max: write_buffer_bytes(config),
        backup_to: config.backups.as_ref().map(|backups| backups.to.clone()),
        ..limits
    }
}

fn facts(
    config: &Config,
    dir: &DataDir,
    bootstrapped: &Bootstrapped,
    founds_cluster: bool,
) -> anyhow::Result<ServerInfo> {
    let password = config.requirepass.as_ref().map(|password| password.reveal());
    let mut settings = config.redis_settings();
    // CONFIG GET also shows values that no single setting decides.
    settings.extend([
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("bind", config.client_address().map(|address| address.ip().to_string()).unwrap_or_default()),
        ("dir", dir.path().display().to_string()),
        ("maxmemory-clients", config.clients_bytes_max().to_string()),
        ("tcp-keepalive", KEEPALIVE.as_secs().to_string()),
        ("timeout", "0".to_owned()),
    ]);
    Ok(ServerInfo {
        node_id: node_text(bootstrapped.identity.node),
        pid: std::process::id(),
        port: config.client_address().map_or(0, |address| address.port()),
        listeners: listeners(config),
        version: VERSION,
        settings,
        clients_max: config.node.clients_max,
        cluster_secret_file: config.cluster.absolute_secret_file(),
        io_threads: config.io_threads,
        client_address: String::new(),
        tls_beside_plain: None,
        is_behind_proxy: config.node.behind_proxy,
        system_memory_bytes: dstore_config::memory::available().map_or(0, |available| available.bytes),
        password: password.map(|password| Bytes::from(password.to_owned())),
        previous_password: password_file::previous(dir.path(), password, founds_cluster)?,
        protected_mode: config.node.protected_mode,
        config_set: config.config_set.clone(),
        secret: random::bytes()?,
    })
}

/// Starts the I/O threads, and listens for clients at every configured address. Returns the actual ports.
fn open_client_ports(
    event_loop: &mut EventLoop<Driver<Machine>>,
    config: &Config,
    certificates: Option<&Certificates>,
) -> anyhow::Result<Vec<(&'static str, SocketAddr)>> {
    let mailbox = event_loop.mailbox();
    start_io_threads(event_loop, config.io_threads, |parts| {
        io_threads::spawn(parts, config.node.io_uring, mailbox.clone())
    })
    .context("cannot start the I/O threads")?;
    if config.io_threads > 0 {
        tracing::info!("I/O threads serve the clients: io_threads is {}", config.io_threads);
    }
    let open = |(name, address): (&'static str, SocketAddr)| {
        let tls = certificates.filter(|_| name == WITH_TLS).map(Certificates::server);
        let local = listen_for_clients(event_loop, &Address::Tcp(address), tls)
            .with_context(|| format!("cannot listen on {address}"))?;
        Ok((name, local.unwrap_or(address)))
    };
    let open = listeners(config).into_iter().map(open).collect::<anyhow::Result<Vec<_>>>()?;
    // It comes last, because other nodes and their clients are told the first address.
    if let Some(socket) = &config.socket {
        listen_for_clients(event_loop, &Address::Unix(socket.path.clone()), None)
            .with_context(|| format!("cannot listen on {}", socket.path.display()))?;
        socket_file::permit(socket)?;
    }
    let bound = |wanted| open.iter().find(|(name, _)| *name == wanted).map(|(_, address)| *address);
    event_loop.app().announce(config.announce.of(bound(PLAIN), bound(WITH_TLS)));
    Ok(open)
}

/// SIGINT and SIGTERM stop the node in an orderly way; a second signal stops it at once. A pod has its own rules.
fn stop_on_signal(mailbox: Mailbox<Mail>, pod: Option<Pod>) -> anyhow::Result<()> {
    if let Some(pod) = pod {
        pod.serve(mailbox);
        return Ok(());
    }
    let mut signals = Signals::new([SIGINT, SIGTERM]).context("cannot handle signals")?;
    let wait = move || {
        let mut asked = false;
        for signal in signals.forever() {
            if asked {
                std::process::exit(128 + signal);
            }
            asked = true;
            tracing::info!("stopping on request; a second signal stops at once");
            // Fails only if the loop has ended.
            let _ = mailbox.post(Mail::Stop);
        }
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(wait).context("cannot start the signals' thread")?;
    Ok(())
}

/// Treats the end of standard input as a request to stop, like SIGTERM.
///
/// # Errors
///
/// No thread could be started.
pub fn stop_with_stdin() -> anyhow::Result<()> {
    let wait = || {
        // Input is discarded; an error counts as the end too.
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        if signal_hook::low_level::raise(SIGTERM).is_err() {
            std::process::exit(128 + SIGTERM);
        }
    };
    std::thread::Builder::new()
        .name("stdin".to_owned())
        .spawn(wait)
        .context("cannot start the thread of standard input")?;
    Ok(())
}

fn greet(config: &Config, dir: &DataDir, bootstrapped: &Bootstrapped, open: &[(&str, SocketAddr)]) {
    let shown = |(name, local): &(&str, SocketAddr)| match *name {
        WITH_TLS => format!("{local} (TLS)"),
        _ => local.to_string(),
    };
    let socket = config.socket.as_ref().map(|socket| socket.path.display().to_string());
    let way = match open.first() {
        Some((name, local)) => {
            let ip = if local.ip().is_unspecified() { "127.0.0.1".to_owned() } else { local.ip().to_string() };
            let tls = config.tls.as_ref().filter(|_| *name == WITH_TLS).map(|tls| how_to_use_tls(&tls.files));
            format!("{} -h {ip} -p {}", tls.unwrap_or_default(), local.port())
        }
        None => format!(" -s {}", socket.as_deref().unwrap_or_default()),
    };
    say(&format!(
        "dstore {version} listens on {addresses}\n  data  {dir} (node {node})\n  pid   {pid}\n  \
         try   redis-cli{way} set greeting hello\n",
        version = VERSION,
        addresses =
            open.iter().map(shown).chain(socket.map(|path| format!("unix:{path}"))).collect::<Vec<_>>().join(" and "),
        dir = dir.path().display(),
        node = node_text(bootstrapped.identity.node),
        pid = std::process::id(),
    ));
}

/// The arguments of `redis-cli` for a port with TLS.
fn how_to_use_tls(files: &TlsFiles) -> String {
    let authority = files.authority.as_ref().map_or("CA.crt".to_owned(), |path| path.display().to_string());
    let certificate = if files.auth_clients == AuthClients::Yes { " --cert CLIENT.crt --key CLIENT.key" } else { "" };
    format!(" --tls --cacert {authority}{certificate}")
}
