//! The layout of a demo: ports, directories, and a configuration file for each node.
//!
//! Cleanup never deletes data directories that existed before the demo started.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use dstore_client::access::Credentials;
use dstore_client::tls::TlsArgs;
use dstore_config::data_dir::DataDir;
use dstore_config::terminal::say;
use dstore_config::tls::issue::issue;
use dstore_config::{ByteSize, random};

use crate::cluster::administer::AdminClient;

/// The offsets of a node's peer port and metrics port from its client port.
const PEER_PORT_OFFSET: u16 = 100;
const ADMIN_PORT_OFFSET: u16 = 200;

/// Maximum number of demo nodes: the most that can bootstrap a cluster together.
const NODES_MAX: u16 = 9;

/// The replication factor of the demo cluster.
const REPLICATION_FACTOR: u16 = 3;

/// Minimum memory per node.
const NODE_MEMORY_MIN: u64 = 16 << 20;

/// The options of the demo.
pub struct Options {
    /// The number of nodes to start.
    pub nodes: u16,
    /// The client port of the first node. The other nodes use the following ports.
    pub port: u16,
    /// Whether to keep the data when the demo ends.
    pub keep: bool,
    /// The directory for the demo's data. If `None`, the demo uses a temporary directory.
    pub dir: Option<PathBuf>,
    /// Whether clients connect with TLS.
    pub tls: bool,
    /// Memory of all nodes together.
    pub memory: ByteSize,
}

/// The directories, files and ports of a demo cluster.
pub(super) struct DemoClusterLayout {
    /// The directory of the demo. Absolute, so that printed commands work in any shell.
    pub(super) dir: PathBuf,
    /// The addresses and files of each node.
    pub(super) nodes: Vec<NodeLayout>,
    /// The path of the running executable, for printed commands.
    pub(super) program: String,
    secret: PathBuf,
    /// The directory in which the nodes keep their backups and the archive.
    backups: PathBuf,
    /// The directory for certificates, if clients use TLS.
    certificates: Option<PathBuf>,
    memory_each: u64,
    /// Whether to delete the data at the end. False with `--keep`, or if the data existed before.
    removes_data: bool,
}

/// The addresses and files of one demo node.
pub(super) struct NodeLayout {
    /// The node's number, starting at 1.
    pub(super) number: usize,
    /// The address for clients.
    pub(super) listen: SocketAddr,
    /// The address on which the node accepts connections from other nodes.
    pub(super) peer: SocketAddr,
    /// The address of the node's HTTP admin endpoint, which serves metrics and readiness checks.
    pub(super) admin: SocketAddr,
    /// The node's data directory.
    pub(super) data: PathBuf,
    /// The node's configuration file.
    pub(super) config: PathBuf,
    /// The file that receives the node's stdout and stderr.
    pub(super) log: PathBuf,
}

impl DemoClusterLayout {
    /// Chooses the ports and paths for the demo cluster's nodes, without creating any files.
    ///
    /// # Errors
    ///
    /// There are too many nodes, too little memory, or invalid ports.
    pub(super) fn new(options: &Options) -> anyhow::Result<DemoClusterLayout> {
        let &Options { nodes: count, port, memory: ByteSize(memory), .. } = options;
        if !(1..=NODES_MAX).contains(&count) {
            bail!("--nodes is {count}; it must be between 1 and {NODES_MAX}");
        }
        if port == 0 || port.checked_add(ADMIN_PORT_OFFSET + count).is_none() {
            bail!("--port is {port}; it must be between 1 and {}", u16::MAX - ADMIN_PORT_OFFSET - count);
        }
        let memory_each = memory / u64::from(count);
        if memory_each < NODE_MEMORY_MIN {
            bail!(
                "--memory is {}; {count} nodes need {}",
                ByteSize(memory),
                ByteSize(NODE_MEMORY_MIN * u64::from(count))
            );
        }
        let dir = options.dir.clone().unwrap_or_else(temporary_dir);
        let dir = std::path::absolute(&dir).with_context(|| format!("no directory {}", dir.display()))?;
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let place = |index: u16| {
            let number = usize::from(index) + 1;
            NodeLayout {
                number,
                listen: address(port + index),
                peer: address(port + PEER_PORT_OFFSET + index),
                admin: address(port + ADMIN_PORT_OFFSET + index),
                data: dir.join(format!("node{number}")),
                config: dir.join(format!("node{number}.toml")),
                log: dir.join(format!("node{number}.log")),
            }
        };
        let nodes: Vec<NodeLayout> = (0..count).map(place).collect();
        let program = std::env::current_exe().context("cannot find this program's own file")?;
        let backups = dir.join("backups");
        let was_there = backups.exists() || nodes.iter().any(|node| node.data.exists());
        Ok(DemoClusterLayout {
            secret: dir.join("secret"),
            backups,
            certificates: options.tls.then(|| dir.join("certificates")),
            dir,
            nodes,
            program: program.display().to_string(),
            memory_each,
            removes_data: !options.keep && !was_there,
        })
    }

    /// The nodes' addresses for clients.
    pub(super) fn client_addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.listen.to_string()).collect()
    }

    /// Returns a shell command with which the user can start one more node and add it to the demo cluster.
    pub(super) fn join_command(&self) -> String {
        let last = &self.nodes[self.nodes.len() - 1];
        let (listen, peer) = (last.listen.port() + 1, last.peer.port() + 1);
        let data = self.dir.join(format!("node{}", last.number + 1));
        let listen = match &self.certificates {
            None => format!("--listen 127.0.0.1:{listen}"),
            Some(dir) => format!(
                "--tls-listen 127.0.0.1:{listen} --tls-cert-file {dir}/node.crt --tls-key-file {dir}/node.key \
                 --tls-auth-clients no",
                dir = dir.display()
            ),
        };
        format!(
            "{program} start --data-dir {data} {listen} --peer-listen 127.0.0.1:{peer} --join {first} \
             --cluster-secret-file {secret} --backup-to {backups}",
            backups = self.backups.display(),
            program = self.program,
            data = data.display(),
            first = self.nodes[0].peer,
            secret = self.secret.display(),
        )
    }

    /// Whether there are more nodes than replicas per range, so that ranges can be rebalanced.
    pub(super) fn can_rebalance(&self) -> bool {
        self.nodes.len() > usize::from(REPLICATION_FACTOR)
    }

    /// Instructions for watching ranges rebalance; empty if every node holds every range.
    pub(super) fn rebalancing_instructions(&self) -> String {
        if !self.can_rebalance() {
            return String::new();
        }
        format!(
            "write a gigabyte, and watch it spread in the web console:\n  redis-benchmark{tls} -p {port} -t set -r 100000000 -n 250000 -d 4000\n\
             have a dead node's data copied sooner than after five minutes:\n  \
             {program} cluster placement --repair-after 20s --connect {node}{trust}\n",
            tls = self.tls_flags(" --tls --cacert"),
            port = self.nodes[0].listen.port(),
            program = self.program,
            node = self.nodes[0].listen,
            trust = self.tls_flags(" --tls-ca-cert-file"),
        )
    }

    /// Creates an administrative client for the demo cluster; none for a single node, which has no peer port.
    ///
    /// # Errors
    ///
    /// The secret cannot be read.
    pub(super) fn admin_client(&self) -> anyhow::Result<Option<AdminClient>> {
        let peers = self.nodes.iter().map(|node| node.peer.to_string().parse()).collect::<Result<Vec<_>, _>>()?;
        (peers.len() > 1).then(|| AdminClient::new(peers, &self.secret)).transpose()
    }

    /// Returns `flags` followed by the CA certificate's path, for a printed command line; empty without TLS.
    pub(super) fn tls_flags(&self, flags: &str) -> String {
        let authority = self.certificates.as_ref().map(|dir| dir.join("ca.crt"));
        authority.map(|path| format!("{flags} {}", path.display())).unwrap_or_default()
    }

    /// The credentials with which the demo queries its nodes.
    ///
    /// # Errors
    ///
    /// The certificates cannot be read.
    pub(super) fn credentials(&self) -> anyhow::Result<Credentials> {
        let tls_ca_cert_file = self.certificates.as_ref().map(|dir| dir.join("ca.crt"));
        let tls = TlsArgs { tls_ca_cert_file, ..TlsArgs::default() }.build_client_if_configured()?;
        Ok(Credentials { tls, ..Credentials::default() })
    }

    /// Whether the data is kept when the demo ends.
    pub(super) fn keeps_data_on_exit(&self) -> bool {
        !self.removes_data
    }

    /// Checks that all ports are free before any node starts.
    ///
    /// # Errors
    ///
    /// A port is in use; the message names it.
    pub(super) fn check_ports(&self) -> anyhow::Result<()> {
        for node in &self.nodes {
            for (address, what) in [(node.listen, "clients"), (node.peer, "peers"), (node.admin, "metrics")] {
                TcpListener::bind(address).with_context(|| {
                    format!(
                        "node {} cannot listen for {what} on {address}; does a demo run already? Choose other ports \
                         with --port",
                        node.number
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Creates the directory, the secret and the configuration files.
    ///
    /// # Errors
    ///
    /// A directory or file cannot be written.
    pub(super) fn create_files(&self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.dir).with_context(|| format!("cannot make {}", self.dir.display()))?;
        write_secret(&self.secret).with_context(|| format!("cannot write {}", self.secret.display()))?;
        if let Some(dir) = &self.certificates {
            issue(dir, &[], &[])?;
        }
        for node in &self.nodes {
            let head = "# Made by `dstore demo`, which writes it anew at each start.\n";
            let text = format!("{head}{}", self.node_settings(node)?);
            fs::write(&node.config, text).with_context(|| format!("cannot write {}", node.config.display()))?;
        }
        Ok(())
    }

    /// The settings of a node as TOML.
    fn node_settings(&self, node: &NodeLayout) -> anyhow::Result<toml::Table> {
        let text = |path: &Path| {
            let text = path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?;
            Ok::<_, anyhow::Error>(toml::Value::from(text))
        };
        let mut settings = toml::Table::new();
        settings.insert("data_dir".to_owned(), text(&node.data)?);
        match &self.certificates {
            None => drop(settings.insert("listen".to_owned(), node.listen.to_string().into())),
            Some(dir) => {
                settings.insert("tls_listen".to_owned(), node.listen.to_string().into());
                settings.insert("tls_cert_file".to_owned(), text(&dir.join("node.crt"))?);
                settings.insert("tls_key_file".to_owned(), text(&dir.join("node.key"))?);
                settings.insert("tls_ca_cert_file".to_owned(), text(&dir.join("ca.crt"))?);
                settings.insert("tls_auth_clients".to_owned(), "optional".into());
            }
        }
        settings.insert("backup_to".to_owned(), text(&self.backups)?);
        settings.insert("admin_listen".to_owned(), node.admin.to_string().into());
        settings.insert("memory_bytes_max".to_owned(), i64::try_from(self.memory_each)?.into());
        if self.nodes.len() > 1 {
            let peers: Vec<String> = self.nodes.iter().map(|node| node.peer.to_string()).collect();
            settings.insert("peers".to_owned(), peers.into());
            settings.insert("replicas".to_owned(), i64::from(REPLICATION_FACTOR).into());
            settings.insert("peer_listen".to_owned(), node.peer.to_string().into());
            settings.insert("cluster_secret_file".to_owned(), text(&self.secret)?);
        }
        Ok(settings)
    }

    /// Deletes the demo's files and data directories, unless the data should be kept or a node is still using it.
    pub(super) fn clean_up(&self) {
        if let Some(node) = self.nodes.iter().find(|node| DataDir::is_in_use(&node.data)) {
            say(&format!("node {} was started by hand and still runs: {} stays\n", node.number, self.dir.display()));
            return;
        }
        if self.keeps_data_on_exit() {
            say(&format!("{} stays\n", self.dir.display()));
            return;
        }
        let mut removed = Vec::new();
        for node in &self.nodes {
            removed.push(fs::remove_dir_all(&node.data));
            removed.extend([&node.config, &node.log].map(fs::remove_file));
        }
        removed.push(fs::remove_file(&self.secret));
        removed.push(fs::remove_dir_all(&self.backups));
        removed.extend(self.certificates.iter().map(fs::remove_dir_all));
        // Removes the directory only if it is empty: it may contain files of the user.
        let _ = fs::remove_dir(&self.dir);
        let failed = removed.into_iter().filter_map(Result::err).find(|error| error.kind() != ErrorKind::NotFound);
        if let Some(error) = failed {
            say(&format!("{} could not be removed whole: {error}\n", self.dir.display()));
        }
    }
}

/// Chooses the path of a temporary directory, preferably in `/var/tmp`. `/tmp` is often in memory, where fsync does
/// nothing.
fn temporary_dir() -> PathBuf {
    let on_disk = Path::new("/var/tmp");
    let base = match std::env::var_os("TMPDIR") {
        None if on_disk.is_dir() => on_disk.to_path_buf(),
        _ => std::env::temp_dir(),
    };
    base.join(format!("dstore-demo-{}", std::process::id()))
}

/// Writes 32 random bytes in hexadecimal, readable only by the owner. An existing secret is kept, since the data may depend on it.
fn write_secret(path: &Path) -> anyhow::Result<()> {
    let mut file = match OpenOptions::new().write(true).create_new(true).mode(0o600).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let secret = hex::encode(random::bytes::<32>()?);
    file.write_all(format!("{secret}\n").as_bytes())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use dstore_config::Settings;

    use super::*;

    fn options(dir: &Path) -> Options {
        Options {
            nodes: 3,
            port: 7001,
            keep: false,
            dir: Some(dir.to_path_buf()),
            tls: false,
            memory: ByteSize(96 << 20),
        }
    }

    #[test]
    fn each_node_gets_a_configuration_that_a_node_takes() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("with space and \"quote\"");
        let layout = DemoClusterLayout::new(&options(&dir)).unwrap();
        layout.create_files().unwrap();
        for (index, node) in layout.nodes.iter().enumerate() {
            let config = Settings::read(&node.config).unwrap().resolve().unwrap();
            assert_eq!(config.data_dir, dir.join(format!("node{}", index + 1)));
            assert_eq!(usize::from(config.listen.unwrap().port()), 7001 + index);
            assert_eq!(config.cluster.peers.len(), 3);
            assert_eq!(config.cluster.peer_listen.as_ref(), Some(&config.cluster.peers[index]));
            assert_eq!(usize::from(config.admin_listen.unwrap().port()), 7201 + index);
            assert_eq!(config.node.memory_bytes_max, 32 << 20);
        }
        let secret = dir.join("secret");
        assert_eq!(fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600);
        let before = fs::read(&secret).unwrap();
        layout.create_files().unwrap();
        assert_eq!(fs::read(&secret).unwrap(), before, "the data knows it");
        layout.clean_up();
        assert!(!dir.exists());
    }

    #[test]
    fn with_tls_there_is_no_plain_port_and_the_certificates_go_with_the_rest() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("demo");
        let layout = DemoClusterLayout::new(&Options { tls: true, ..options(&dir) }).unwrap();
        layout.create_files().unwrap();
        assert!(layout.credentials().unwrap().tls.is_some());
        let config = Settings::read(&layout.nodes[1].config).unwrap().resolve().unwrap();
        assert_eq!((config.listen, config.tls.unwrap().listen.unwrap().port()), (None, 7002));
        assert_eq!(layout.tls_flags(" --cacert"), format!(" --cacert {}/certificates/ca.crt", dir.display()));
        layout.clean_up();
        assert!(!dir.exists());
    }

    #[test]
    fn data_that_was_there_before_is_never_removed() {
        let scratch = tempfile::tempdir().unwrap();
        fs::create_dir(scratch.path().join("node2")).unwrap();
        let layout = DemoClusterLayout::new(&options(scratch.path())).unwrap();
        layout.create_files().unwrap();
        layout.clean_up();
        assert!(layout.keeps_data_on_exit() && scratch.path().join("node2").exists());
    }

    #[test]
    fn other_things_in_the_directory_stay() {
        let scratch = tempfile::tempdir().unwrap();
        fs::write(scratch.path().join("thesis.txt"), "years of work").unwrap();
        let layout = DemoClusterLayout::new(&options(scratch.path())).unwrap();
        layout.create_files().unwrap();
        layout.clean_up();
        let left: Vec<_> = fs::read_dir(scratch.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["thesis.txt"]);
    }

    #[test]
    fn what_cannot_work_is_refused_before_anything_starts() {
        let scratch = tempfile::tempdir().unwrap();
        let refused = |change: fn(&mut Options), why: &str| {
            let mut options = options(scratch.path());
            change(&mut options);
            let error = DemoClusterLayout::new(&options).err().unwrap().to_string();
            assert!(error.contains(why), "{error}");
        };
        refused(|it| it.nodes = 0, "between 1 and 9");
        refused(|it| it.nodes = 10, "between 1 and 9");
        refused(|it| it.port = 65_400, "between 1 and 65332");
        refused(|it| it.memory = ByteSize(40 << 20), "3 nodes need 48MiB");
        let holder = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = holder.local_addr().unwrap().port();
        if port < 65_000 {
            let layout = DemoClusterLayout::new(&Options { port, ..options(scratch.path()) }).unwrap();
            let error = format!("{:#}", layout.check_ports().unwrap_err());
            assert!(error.contains(&port.to_string()) && error.contains("--port"), "{error}");
        }
    }
}
