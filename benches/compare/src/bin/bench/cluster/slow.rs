//! [`Delays`]: a slower disk and network than this machine has.
//!
//! Not every kernel has netem or dm-delay, and both need root. So a preloaded library (`slow.c`) prolongs each sync, and leads connections
//! between nodes through relays in this process. Clients connect directly.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::Context;
use dstore_testkit::cluster::Cluster;
use dstore_testkit::process::run;

const WRAPPER: &str = "#!/bin/sh\nLD_PRELOAD=\"$0.so\" exec \"$0.program\" \"$@\"\n";

/// See the [module](self).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delays {
    sync: Duration,
    round_trip: Duration,
}

impl Delays {
    /// From the variables `SYNC_MS` and `ROUND_TRIP_MS`.
    pub(crate) fn from_environment() -> anyhow::Result<Delays> {
        let read = |name| {
            let Ok(text) = std::env::var(name) else { return Ok(Duration::ZERO) };
            let time = text.parse::<f64>().ok().and_then(|ms| Duration::try_from_secs_f64(ms / 1e3).ok());
            time.with_context(|| format!("{name} must be a number of milliseconds, not {text:?}"))
        };
        Ok(Delays { sync: read("SYNC_MS")?, round_trip: read("ROUND_TRIP_MS")? })
    }

    /// The least time that a write can take: one sync and one round trip. None without delays.
    pub(crate) fn write_min(self) -> Option<Duration> {
        Some(self.sync + self.round_trip).filter(|time| !time.is_zero())
    }

    /// Slows down a cluster of `program` that has not started yet.
    pub(crate) fn impose(self, cluster: &mut Cluster, program: &Path) -> io::Result<()> {
        if self.write_min().is_none() {
            return Ok(());
        }
        let wrapper = cluster.scratch().path().join("slow");
        let mut compiler = Command::new("cc");
        compiler.args(["-O2", "-fPIC", "-shared", "-xc", "-", "-o"]).arg(wrapper.with_extension("so"));
        compiler.arg(format!("-DSYNC_NS={}", self.sync.as_nanos()));
        compiler.arg(format!("-DRELAYED={}", u8::from(!self.round_trip.is_zero())));
        run(&mut compiler, include_bytes!("slow.c"));
        symlink(program.canonicalize()?, wrapper.with_extension("program"))?;
        fs::write(&wrapper, WRAPPER)?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
        for node in cluster.nodes() {
            cluster.use_program(node, &wrapper);
            relay(cluster.peer(node), self.round_trip / 2)?;
        }
        Ok(())
    }
}

/// Relays connections to `peer` until this process ends.
fn relay(peer: SocketAddr, delay: Duration) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, 2), peer.port()))?;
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
