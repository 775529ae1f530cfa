//! `dstore demo`: a cluster on loopback with one process per node, for trying out failures.
//!
//! The demo starts each node with `dstore start` and a configuration file, prints how to connect to the nodes and kill
//! them, and reports each exit. It never restarts a node, so that the user sees how the cluster behaves without it.
//!
//! Each node has a pipe as its standard input and stops when that closes. So no node outlives this process, even if it
//! is killed. `layout` plans ports and files, `node` handles one process.

mod layout;
mod node;

use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dstore_client::access::{Credentials, dialer};
use dstore_client::status::ClusterStatus;
use dstore_config::terminal::{aligned, say};
use dstore_resp_client::{Login, Target};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use self::layout::DemoClusterLayout;
pub use self::layout::Options;
use self::node::NodeProcess;
use crate::cluster::churn::RangeChurn;
use crate::cluster::ranges::ShardingClient;

/// How long the demo waits for its nodes to open their databases, elect a leader and become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between checks of readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the demo waits for its nodes to stop before it kills them. A fixed timeout is enough, because a node flushes only a bounded
/// amount of data at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The events that the demo waits for.
enum Event {
    /// The process of the node with this index has exited, and can be reaped.
    Ended(usize),
    /// The user has asked to stop the demo, for example with Ctrl-C.
    Stop,
}

/// Runs a cluster until the user stops it. With `churns`, its ranges split, merge and move all the time.
///
/// # Errors
///
/// The cluster cannot be started: ports are in use, a node fails to start, or it does not become ready.
pub fn run(options: &Options, churns: bool) -> anyhow::Result<()> {
    let layout = DemoClusterLayout::new(options)?;
    layout.check_ports()?;
    let (sender, events) = channel();
    watch_signals(sender.clone())?;
    layout.create_files()?;
    let credentials = layout.credentials()?;
    let mut demo = Demo { nodes: Vec::new(), credentials, events, stopping: false };
    let outcome = demo.start(&layout, &sender).and_then(|()| demo.supervise_nodes(&layout, churns));
    demo.stop();
    layout.clean_up();
    outcome
}

/// Turns Ctrl-C and similar signals into events.
fn watch_signals(sender: Sender<Event>) -> anyhow::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM]).context("cannot handle signals")?;
    let wait = move || {
        for _ in signals.forever() {
            if sender.send(Event::Stop).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(wait).context("cannot start a thread")?;
    Ok(())
}

/// A running demo cluster, with one child process for each node.
struct Demo {
    nodes: Vec<NodeProcess>,
    credentials: Credentials,
    events: Receiver<Event>,
    /// Whether the user has asked to stop.
    stopping: bool,
}

impl Demo {
    /// Starts all nodes and waits until each of them is ready for clients.
    fn start(&mut self, layout: &DemoClusterLayout, sender: &Sender<Event>) -> anyhow::Result<()> {
        for (place, node) in layout.nodes.iter().enumerate() {
            let sender = sender.clone();
            let ended = move || {
                // Sending fails only if the demo has already ended.
                let _ = sender.send(Event::Ended(place));
            };
            self.nodes.push(NodeProcess::start(node, ended)?);
        }
        let begun = Instant::now();
        while let Some(missing) = self.not_ready_reason(layout, begun.elapsed()) {
            match self.events.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) if begun.elapsed() < STARTUP_TIMEOUT => {}
                Err(_) => bail!("the cluster is not ready: {missing}"),
                Ok(Event::Stop) => {
                    self.stopping = true;
                    return Ok(());
                }
                Ok(Event::Ended(place)) => bail!("{}", self.nodes[place].reap_and_describe_exit()),
            }
        }
        Ok(())
    }

    /// Why the demo cannot begin after the time `waited`: a node is not ready, or the cluster is not healthy. `None` once it can.
    fn not_ready_reason(&self, layout: &DemoClusterLayout, waited: Duration) -> Option<String> {
        for (place, node) in self.nodes.iter().enumerate() {
            if let Err(why) = node.check_ready() {
                return Some(format!("node {}: {why}", place + 1));
            }
        }
        match ClusterStatus::query_nodes(&layout.client_addresses(), &self.credentials) {
            Ok(status) if status.is_ready_after(waited) => None,
            Ok(status) => Some(status.summary),
            Err(error) => Some(format!("{error:#}")),
        }
    }

    /// Prints the introduction, and then reports each node that exits, until the user stops the demo.
    fn supervise_nodes(&mut self, layout: &DemoClusterLayout, churns: bool) -> anyhow::Result<()> {
        if self.stopping {
            return Ok(());
        }
        if churns {
            self.start_churn(layout).context("cannot split ranges")?;
        }
        say(&self.format_welcome_message(layout));
        loop {
            match self.events.recv().context("all nodes' processes have ended")? {
                Event::Stop => return Ok(()),
                Event::Ended(place) => {
                    let exit_report = self.nodes[place].reap_and_describe_exit();
                    let again = format!("{} start --config {}", layout.program, layout.nodes[place].config.display());
                    say(&format!("{exit_report}; to start it again:\n  {again}\n\n"));
                }
            }
        }
    }

    /// Enables sharding and creates the initial ranges. Then starts a thread that keeps splitting, merging and moving ranges until the
    /// process exits.
    fn start_churn(&self, layout: &DemoClusterLayout) -> anyhow::Result<()> {
        // Connect to the last node. Users mostly inspect the first one, and should not see this connection in its client list or counters.
        let addresses = layout.client_addresses().into_iter().rev().collect();
        let target = Target { addresses, login: Login::default(), dial: dialer(self.credentials.tls.clone()) };
        let mut sharding = ShardingClient::connect(target)?;
        sharding.enable_sharding()?;
        let churn = RangeChurn::start_with_initial_splits(sharding, |_| {})?;
        let operator = layout.admin_client()?;
        std::thread::Builder::new().name("churn".to_owned()).spawn(|| churn.run(operator, |_| {}))?;
        let (program, first, tls) = (&layout.program, layout.nodes[0].listen, layout.tls_flags(" --tls-ca-cert-file"));
        let changes = if layout.can_rebalance() { "split, merge and move" } else { "split and merge" };
        say(&format!("ranges {changes} all the time:\n  {program} cluster ranges --connect {first}{tls}\n\n"));
        Ok(())
    }

    fn format_welcome_message(&self, layout: &DemoClusterLayout) -> String {
        let addresses = layout.client_addresses();
        let status = ClusterStatus::query_nodes(&addresses, &self.credentials).ok();
        let told = |listen: SocketAddr| {
            let nodes = status.iter().flat_map(|status| &status.nodes);
            let info = nodes.filter(|node| node.address == listen.to_string()).find_map(|node| node.info.as_ref());
            info.map_or_else(|| ("-".to_owned(), "-".to_owned()), |info| (info.node.clone(), info.role.clone()))
        };
        let mut rows = vec![["node", "id", "address", "pid", "role", "web console"].map(str::to_owned)];
        let mut victim = 0;
        for (place, (node, process)) in layout.nodes.iter().zip(&self.nodes).enumerate() {
            let (id, role) = told(node.listen);
            if role == "leader" {
                victim = place;
            }
            let page = format!("http://{}/", node.admin);
            rows.push([(place + 1).to_string(), id, node.listen.to_string(), process.pid().to_string(), role, page]);
        }
        let (first, last) = (layout.nodes[0].listen.port(), layout.nodes[layout.nodes.len() - 1].listen.port());
        let stays = if layout.keeps_data_on_exit() { "" } else { ", removed at the end unless --keep is given" };
        let upgrade = status.as_ref().and_then(ClusterStatus::unfinished_upgrade);
        format!(
            "{table}\ndata in {dir}{stays}\n\n{upgrade}try it, on any node:\n  redis-cli{cli_tls} -p {first} set greeting hello\n  \
             redis-cli{cli_tls} -p {last} get greeting\nkill one, watch, and start it again:\n  kill -9 {pid}\n  \
             {program} cluster status --connect {nodes}{status_tls}\n  {program} start --config {config}\nadd one more (it stays when the demo ends):\n  {join}\n{spread}Ctrl-C stops all.\n\n",
            upgrade = upgrade.map(|upgrade| upgrade.format_report() + "\n\n").unwrap_or_default(),
            spread = layout.rebalancing_instructions(),
            join = layout.join_command(),
            cli_tls = layout.tls_flags(" --tls --cacert"),
            status_tls = layout.tls_flags(" --tls-ca-cert-file"),
            table = aligned(&rows),
            dir = layout.dir.display(),
            pid = self.nodes[victim].pid(),
            program = layout.program,
            nodes = addresses.join(","),
            config = layout.nodes[victim].config.display(),
        )
    }

    /// Stops all nodes gracefully, and waits for them. A second Ctrl-C or a timeout kills them.
    fn stop(&mut self) {
        if self.nodes.iter().any(NodeProcess::is_running) {
            say("stopping the nodes\n");
        }
        self.nodes.iter_mut().for_each(NodeProcess::ask_to_stop);
        let until = Instant::now() + SHUTDOWN_TIMEOUT;
        while self.nodes.iter().any(NodeProcess::is_running) {
            match self.events.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(Event::Ended(place)) => self.nodes[place].reap(),
                Ok(Event::Stop) | Err(_) => {
                    self.nodes.iter_mut().for_each(NodeProcess::kill);
                    return;
                }
            }
        }
    }
}
