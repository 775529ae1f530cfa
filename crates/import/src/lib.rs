//! Copies a running Redis or Valkey, or an `.rdb` file, into a cluster.
//!
//! The program is a client of both sides. To the source it is a replica: it gets an RDB with all keys, and then every change, for as long as
//! applications still use the source.
//!
//! ```text
//! source --RDB, commands--> Link --queue on disk--> load --RESTORE, many connections--> cluster
//!                                              \--> Follower --MULTI ... EXEC, in order--> cluster
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `source` | the replication link |
//! | `spool` | the queue on disk between the link and the cluster |
//! | `snapshot`, `load`, `pieces` | keys of the RDB: small ones restored as they are, large collections piece by piece |
//! | `changes`, `follow` | changes after the RDB, and the switch to the cluster |
//! | `target` | executes each transaction exactly once, also when nodes fail |
//! | `compare` | compares both sides, key by key |
//!
//! Start with [`import`].

mod changes;
mod client;
mod compare;
mod difference;
mod follow;
mod load;
mod pieces;
mod progress;
mod snapshot;
mod source;
mod spool;
mod target;

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

pub use self::client::{Client, Dial, Login, Stream, dial};
pub use self::difference::Difference;
pub use self::progress::{Following, Operator, Progress, Snapshot, Summary};
pub use self::source::Server;
pub use self::target::{MARK, Refused, Target};

use self::changes::Changes;
use self::compare::{compare, databases, look_again};
use self::follow::{Follower, mark, read_mark};
use self::snapshot::load;
use self::source::{Begin, Link, Position};
use self::target::Applier;

/// The cluster is close behind the source if no more than this has to be applied: then a comparison finds few differences.
const CLOSE_BYTES: u64 = 64 << 10;

/// Where data comes from.
#[derive(Clone)]
pub enum Source {
    /// A server that applications still use.
    Server(Server),
    /// An `.rdb` file.
    File(PathBuf),
}

/// What to do with keys that the cluster has already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Refuse to begin.
    Refuse,
    /// Delete them first.
    Delete,
    /// Keep those that the source does not have.
    Keep,
}

/// How to import.
#[derive(Clone)]
pub struct Options {
    /// Where data comes from.
    pub source: Source,
    /// Where it goes.
    pub target: Target,
    /// What happens to keys of the cluster.
    pub existing: Existing,
    /// Number of connections that load keys.
    pub connections: usize,
    /// Directory for what the source sends while the cluster is busy.
    pub directory: PathBuf,
    /// Whether both sides are compared before the switch.
    pub compares: bool,
}

/// Imports a file, or follows a server until the operator has moved the applications to the cluster.
///
/// If it ends with an error while it follows a server, the same call goes on where it ended.
///
/// # Errors
///
/// A side cannot be reached for minutes, the source sends something unknown, or the cluster's data is not this import's.
pub fn import(options: &Options, operator: &mut dyn Operator) -> anyhow::Result<Summary> {
    let mut applier = Applier::new(&options.target)?;
    match &options.source {
        Source::File(path) => import_file(options, path, applier, operator),
        Source::Server(server) => {
            let summary = follow(options, server, &mut applier, operator)?;
            applier.finish()?;
            Ok(summary)
        }
    }
}

fn import_file(
    options: &Options,
    path: &Path,
    mut applier: Applier,
    operator: &mut dyn Operator,
) -> anyhow::Result<Summary> {
    let shown = || format!("cannot read {}", path.display());
    let mut file = File::open(path).with_context(shown)?;
    let bytes = file.metadata().with_context(shown)?.len();
    make_room(options, &mut applier)?;
    let mut counter = Counter { operator, keys: 0 };
    let loaded = load(&mut file, bytes, &options.target, options.connections, &mut applier, &mut counter)?;
    let keys = counter.keys;
    applier.finish()?;
    Ok(Summary { keys, refused: loaded.refused, ..Summary::default() })
}

fn follow(
    options: &Options,
    server: &Server,
    applier: &mut Applier,
    operator: &mut dyn Operator,
) -> anyhow::Result<Summary> {
    let earlier = applier.mark().and_then(|mark| read_mark(mark).ok());
    let from = earlier.as_ref().map(|(history, offset, _)| Position { history: history.clone(), offset: *offset });
    operator.show(&Progress::Waiting);
    let (mut link, begin) = Link::open(server, from.as_ref(), &options.directory)?;
    let mut summary = Summary::default();
    let changes = match begin {
        Begin::Commands { .. } => {
            let (_, offset, database) = earlier.context("the source continues a replication that was not begun")?;
            operator.show(&Progress::Continuing);
            Changes::new(offset, database)
        }
        Begin::Snapshot { bytes, position } => {
            make_room(options, applier)?;
            let mut counter = Counter { operator: &mut *operator, keys: 0 };
            let loaded = load(&mut link.stream, bytes, &options.target, options.connections, applier, &mut counter)?;
            summary.keys = counter.keys;
            summary.refused = loaded.refused;
            applier.apply(&[], &mark(&position.history, position.offset, loaded.database))?;
            let mut changes = Changes::new(position.offset, loaded.database);
            changes.feed(&loaded.rest);
            changes
        }
    };
    let mut follower = Follower { link, changes, applier, applied: 0, refused: Vec::new() };
    follower.apply()?;
    let mut different = None;
    loop {
        let moves_on = follower.ask(operator);
        follower.step()?;
        let is_close = moves_on || follower.link.stream.waiting() <= CLOSE_BYTES;
        if options.compares && different.is_none() && is_close {
            // It takes long, and what comes meanwhile waits on disk.
            different = Some(compare(server, &options.target, operator)?);
        }
        if moves_on {
            break;
        }
    }
    let mut hold = follower.hold(server)?;
    if let Some(different) = different {
        summary.different = Some(look_again(server, &options.target, &different)?);
    }
    while !operator.wants_next_step() {
        let different = summary.different.as_ref().map_or(0, Vec::len);
        operator.show(&match (different, summary.refused.len() + follower.refused.len()) {
            (0, 0) => Progress::Ready { held: hold.age() },
            (different, refused) => Progress::Incomplete { different, refused },
        });
        // No more changes are due, so the source may be gone by now.
        if follower.step().is_err() || hold.keep().is_err() {
            break;
        }
    }
    // The source may be gone by now.
    summary.source_goes_on = hold.end().is_ok();
    summary.changes = follower.applied;
    summary.refused.append(&mut follower.refused);
    Ok(summary)
}

/// Checks that the cluster is empty, or deletes what it has.
fn make_room(options: &Options, applier: &mut Applier) -> anyhow::Result<()> {
    let mut client = options.target.connect()?;
    match options.existing {
        Existing::Keep => {}
        Existing::Delete => drop(client.call(&["FLUSHALL"])?),
        Existing::Refuse => {
            // An import that was interrupted at its very beginning has left nothing but its mark.
            let marks = u64::from(applier.mark().is_some());
            if databases(&mut client)?.iter().map(|(_, keys)| keys).sum::<u64>() > marks {
                bail!(
                    "the cluster has keys already: choose what happens to them with --existing delete or --existing keep"
                );
            }
        }
    }
    applier.refresh()
}

/// Remembers the number of keys that were loaded.
struct Counter<'a> {
    operator: &'a mut dyn Operator,
    keys: u64,
}

impl Operator for Counter<'_> {
    fn show(&mut self, progress: &Progress) {
        if let Progress::Loading(snapshot) = progress {
            self.keys = snapshot.keys;
        }
        self.operator.show(progress);
    }

    fn wants_next_step(&mut self) -> bool {
        self.operator.wants_next_step()
    }
}
