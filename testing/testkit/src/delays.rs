//! [`Delays`]: a slower disk and network than this machine has.
//!
//! Not every kernel has netem or dm-delay, and both need root. So a preloaded library (`delays.c`) prolongs each sync, and leads connections
//! between nodes through relays in this process. Clients connect directly.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::cluster::Cluster;
use crate::process::run;
use crate::scratch::Scratch;

const WRAPPER: &str = "#!/bin/sh\nLD_PRELOAD=\"$0.so\" exec \"$0.program\" \"$@\"\n";

/// See the [module](self).
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    /// The time added to each sync.
    pub sync: Duration,
    /// The time added to a round trip between two nodes.
    pub round_trip: Duration,
}

impl Delays {
    /// The least time that a write can take: one sync and one round trip. None without delays.
    pub fn write_min(self) -> Option<Duration> {
        Some(self.sync + self.round_trip).filter(|time| !time.is_zero())
    }

    /// Slows down a cluster of `program` that has not started yet.
    ///
    /// # Errors
    ///
    /// If a file cannot be written, or the address of a relay is in use.
    pub fn impose(self, cluster: &mut Cluster, program: &Path) -> io::Result<()> {
        if self.write_min().is_none() {
            return Ok(());
        }
        let wrapper = self.wrap(cluster.scratch(), program, 0)?;
        for node in cluster.nodes() {
            cluster.use_program(node, &wrapper);
            relay(0, cluster.peer(node), self.round_trip / 2)?;
        }
        Ok(())
    }

    /// The same, but delays only the connections between different sites. `sites` has the site of each node, from 0 on.
    ///
    /// # Errors
    ///
    /// If a file cannot be written, or the address of a relay is in use.
    pub fn impose_between(self, cluster: &mut Cluster, program: &Path, sites: &[u8]) -> io::Result<()> {
        for site in BTreeSet::from_iter(sites.iter().copied()) {
            let wrapper = self.wrap(cluster.scratch(), program, site)?;
            for (node, its_site) in sites.iter().enumerate() {
                if *its_site == site {
                    cluster.use_program(node, &wrapper);
                }
                relay(site, cluster.peer(node), if *its_site == site { Duration::ZERO } else { self.round_trip / 2 })?;
            }
        }
        Ok(())
    }

    /// A program that runs `program` on the slow disk, and with the network as it is. There can be one in `scratch`.
    ///
    /// # Errors
    ///
    /// If a file cannot be written.
    pub fn on_slow_disk(self, scratch: &Scratch, program: &Path) -> io::Result<PathBuf> {
        if self.sync.is_zero() {
            return Ok(program.to_owned());
        }
        Delays { round_trip: Duration::ZERO, ..self }.wrap(scratch, program, 0)
    }

    /// The same for a program in Go, whose system calls no library sees. `strace` delays them, and takes some time itself.
    pub fn go_on_slow_disk(self, program: &str) -> Command {
        if self.sync.is_zero() {
            return Command::new(program);
        }
        let mut command = Command::new("strace");
        command.args(["-Dfqq", "--seccomp-bpf", "--output=/dev/null", "--signal=none", "--trace=fdatasync"]);
        command.arg(format!("--inject=fdatasync:delay_exit={}", self.sync.as_micros())).arg(program);
        command
    }

    /// Writes a script that runs `program` with the library, which leads its connections to the relays of `site`.
    fn wrap(self, scratch: &Scratch, program: &Path, site: u8) -> io::Result<PathBuf> {
        let wrapper = scratch.path().join(format!("slow{site}"));
        let mut compiler = Command::new("cc");
        compiler.args(["-O2", "-fPIC", "-shared", "-xc", "-", "-o"]).arg(wrapper.with_extension("so"));
        compiler.arg(format!("-DSYNC_NS={}", self.sync.as_nanos())).arg(format!("-DSITE={site}"));
        compiler.arg(format!("-DRELAYED={}", u8::from(!self.round_trip.is_zero())));
        run(&mut compiler, include_bytes!("delays.c"));
        symlink(program.canonicalize()?, wrapper.with_extension("program"))?;
        fs::write(&wrapper, WRAPPER)?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
        Ok(wrapper)
    }
}

/// Relays the connections of the nodes in `site` to `peer`, until this process ends.
fn relay(site: u8, peer: SocketAddr, delay: Duration) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, 2 + site), peer.port()))?;
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // The peer may not listen yet. The other node then dials again.
            let _ = TcpStream::connect(peer).and_then(|far| {
                forward(near.try_clone()?, far.try_clone()?, delay)?;
                forward(far, near, delay)
            });
        }
    });
    Ok(())
}

/// Delivers each byte `delay` after it arrived. One thread reads while another waits, so the delay does not limit the throughput.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, pieces) = std::sync::mpsc::sync_channel(1_024);
    thread::spawn(move || {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
        for (due, piece) in pieces {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&piece)?;
        }
        to.shutdown(Shutdown::Both)
    });
    Ok(())
}
