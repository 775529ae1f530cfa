//! The import of a running server, step by step.
//!
//! | step | the source | deadlines in the cluster |
//! |---|---|---|
//! | load, compare, follow | serves | postponed |
//! | prepare: restore deadlines, compare all keys, then those written meanwhile | serves | become real |
//! | settle: compare the last written keys | holds back writes | real |
//! | ready | holds back writes | real |
//!
//! All work that grows with the data is done while the source serves. Once deadlines are real, the cluster may expire a key whose renewal is
//! on its way. The renewal writes that key, so it is compared again, and repaired.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use crate::applier::Applier;
use crate::checkpoint::{Checkpoint, check_not_switched};
use crate::client::CLOSED;
use crate::compare::Sides;
use crate::connection::{Connection, field, is_permanent};
use crate::deadlines::{Deadlines, Postponed};
use crate::expiry::{Restorer, restore_all};
use crate::follow::{Follower, LOOK_INTERVAL, Unverified};
use crate::hold::{HOLD, Hold, pause};
use crate::key_set::KeySet;
use crate::options::{Existing, Options};
use crate::progress::{Listing, Operator, Progress, Snapshot, Summary};
use crate::report::Report;
use crate::snapshot::load;
use crate::source::{Begin, DELIMITER_BYTES, End, Link, Server};
use crate::survey;
use crate::verify::Round;

/// So many keys are compared in a moment, while writes are held back.
const FEW_KEYS: u64 = 200;
/// Rounds in which a source may accept writes although it was told to hold them back.
const LAPSES_MAX: usize = 5;
/// Time between two attempts at a switch that is blocked.
const BLOCKED_INTERVAL: Duration = Duration::from_millis(500);

struct Live<'a> {
    options: &'a Options,
    server: &'a Server,
    deadlines: &'a Deadlines,
    operator: &'a mut dyn Operator,
    report: Report,
    sides: Sides,
    follower: Follower<'a>,
    /// Keys that only the cluster has.
    extra: KeySet,
    /// Whether the source allows the commands for a comparison.
    can_compare: bool,
}

/// Follows a server until the operator has moved the applications to the cluster.
pub(crate) fn import(
    options: &Options,
    server: &Server,
    applier: &mut Applier,
    deadlines: &Deadlines,
    operator: &mut dyn Operator,
) -> anyhow::Result<Summary> {
    let report = applier.report().clone();
    let mut sides = Sides::new(server, &options.target, applier.string_bytes_max())?;
    let missing_right = survey::missing_right(&mut sides.source)?;
    if let Some(command) = missing_right {
        ensure!(
            !options.compares,
            "the source refuses {command}, which the comparison needs: allow it, or use --no-compare"
        );
        let may_continue = applier.state().and_then(Checkpoint::parse).is_some();
        ensure!(!may_continue, "the source refuses {command}, which an interrupted import needs to continue");
    }
    tell_about(&mut sides, &report)?;
    let (follower, loaded_keys) = connect(options, server, applier, deadlines, operator)?;
    let (extra, can_compare) = (KeySet::new(&options.directory)?, missing_right.is_none());
    let mut live = Live { options, server, deadlines, operator, report, sides, follower, extra, can_compare };
    let is_continued = loaded_keys.is_none();
    if is_continued && !live.follower.is_switched() {
        // The earlier run may have been refused a library. One that is missing before and after catching up is not just on its way.
        let functions = survey::missing_functions(&mut live.sides.source, &mut live.sides.cluster)?;
        live.catch_up()?;
        let still_missing = survey::missing_functions(&mut live.sides.source, &mut live.sides.cluster)?;
        live.follower
            .applier()
            .apply(functions.into_iter().filter(|load| still_missing.contains(load)).collect(), None)?;
    }
    live.follow()?;
    let has_doubts = is_continued || live.report.refused().count + live.report.lost_replies() > 0;
    let summary = live.switch(can_compare && (options.compares || has_doubts))?;
    Ok(Summary { keys: loaded_keys.unwrap_or(0), ..summary })
}

/// Says at the start what is not copied, and what would block the switch.
fn tell_about(Sides { source, cluster, .. }: &mut Sides, report: &Report) -> anyhow::Result<()> {
    for obstacle in [survey::other_primary(source)?, survey::clock_lead(source, cluster)?].into_iter().flatten() {
        report.tell(&format!("warning: {obstacle}"));
    }
    survey::warn_of_eviction(cluster, report)?;
    if let Some(line) = survey::missing_users(source, cluster)? {
        report.tell(&line);
    }
    survey::tell_not_copied(source, cluster, report)
}

/// Becomes a replica and loads the keys. Returns their number; none if an earlier import is continued.
fn connect<'a>(
    options: &Options,
    server: &Server,
    applier: &'a mut Applier,
    deadlines: &'a Deadlines,
    operator: &mut dyn Operator,
) -> anyhow::Result<(Follower<'a>, Option<u64>)> {
    let (was_interrupted, earlier) = (applier.state().is_some(), applier.state().and_then(Checkpoint::parse));
    operator.show(&Progress::Waiting);
    let (mut link, begin) = Link::open(server, earlier.as_ref().map(|earlier| &earlier.position), &options.directory)?;
    let Begin::Snapshot { end, position } = begin else {
        let earlier = earlier.context("the source continues a replication that was not begun")?;
        operator.show(&Progress::Continuing);
        applier.resume(earlier.keeps_keys.unwrap_or(options.existing == Existing::Keep));
        applier.report().recall_lost(earlier.lost);
        if earlier.is_switched {
            applier
                .report()
                .tell("warning: applications may have moved to the cluster, so keys that differ are not repaired");
        } else {
            deadlines.set_postpones(true);
            deadlines.set_postponed(Postponed::KeysAndFields);
        }
        return Ok((Follower::new(link, earlier, &[], applier, deadlines)?, None));
    };
    check_not_switched(applier.state())?;
    applier.begin(options.existing)?;
    deadlines.set_postpones(true);
    if was_interrupted && applier.keeps_keys() {
        deadlines.set_postponed(Postponed::KeysAndFields);
    }
    let bytes = if let End::After(bytes) = end { Some(bytes) } else { None };
    let mut progress = Snapshot { bytes_total: bytes.unwrap_or(0), ..Snapshot::default() };
    let mut rdb = link.stream.by_ref().take(bytes.unwrap_or(u64::MAX));
    let mut loaded = load(&mut rdb, &mut progress, options, applier, deadlines, operator)?;
    if bytes.is_some() {
        ensure!(rdb.limit() == 0 && loaded.rest.is_empty(), "the RDB is shorter than the source has announced");
    } else {
        let read = loaded.rest.drain(..loaded.rest.len().min(DELIMITER_BYTES)).count();
        rdb.read_exact(&mut [0; DELIMITER_BYTES][read..])?;
    }
    let (keeps_keys, lost) = (Some(applier.keeps_keys()), applier.report().lost_for_good());
    let checkpoint = Checkpoint { position, database: loaded.database, is_switched: false, keeps_keys, lost };
    Ok((Follower::new(link, checkpoint, &loaded.rest, applier, deadlines)?, Some(progress.keys)))
}

impl Live<'_> {
    /// Applies changes until the operator asks for the switch. One comparison on the way finds faults early.
    fn follow(&mut self) -> anyhow::Result<()> {
        let mut compares = self.options.compares;
        loop {
            self.operator.show(&Progress::Following(self.follower.progress()));
            if self.operator.wants_next_step() {
                return self.catch_up();
            }
            self.follower.step(LOOK_INTERVAL)?;
            if self.follower.is_close() && std::mem::take(&mut compares) {
                self.round(true)?;
            }
        }
    }

    fn switch(mut self, compares_all: bool) -> anyhow::Result<Summary> {
        if self.can_compare {
            self.prepare(compares_all)?;
        }
        let hold = self.hold()?;
        // From here on, a source that is gone is not waited for.
        let mut source = Connection::to_source(self.server, Duration::ZERO);
        let mut summary = match self.settle() {
            Ok(summary) => Summary { is_compared: compares_all, ..summary },
            Err(error) => {
                hold.lift(&mut source);
                return Err(error);
            }
        };
        summary.source_goes_on = self.await_move(&mut source, &hold, &summary).inspect_err(|error| {
            self.report.tell(&format!("not ready: {error:#}"));
        })?;
        Ok(summary)
    }

    /// Does the long work while the source still serves.
    fn prepare(&mut self, compares_all: bool) -> anyhow::Result<()> {
        // A wrong clock would expire keys that no command writes again.
        while let Some(obstacle) = survey::clock_lead(&mut self.sides.source, &mut self.sides.cluster)? {
            self.wait_blocked(obstacle)?;
        }
        self.follower.track(Unverified { keys: KeySet::new(&self.options.directory)?, is_all: compares_all });
        self.deadlines.set_postpones(false);
        let mut restorer = Restorer::new(&self.options.target, self.deadlines.postponed());
        while restorer.step(self.follower.applier(), self.operator)? {
            self.follower.step(Duration::ZERO)?;
        }
        self.converge()
    }

    /// Compares the keys that were written during the round before, while their number falls.
    fn converge(&mut self) -> anyhow::Result<()> {
        let mut before = u64::MAX;
        while self.can_compare {
            self.round(true)?;
            self.catch_up()?;
            let left = self.follower.unverified().map_or(0, |unverified| unverified.keys.count());
            if left <= FEW_KEYS || left > before - before / 4 {
                break;
            }
            before = left;
        }
        Ok(())
    }

    /// Holds back writes, as soon as that is safe.
    fn hold(&mut self) -> anyhow::Result<Hold> {
        loop {
            let Sides { source, cluster, .. } = &mut self.sides;
            let heard = self.follower.hears_sentinel().then(|| survey::SENTINEL_WATCHES.to_owned());
            let obstacle = match survey::other_primary(source)?.or(heard).or(survey::clock_lead(source, cluster)?) {
                Some(obstacle) => obstacle,
                None => match Hold::begin(self.server) {
                    Err(error) if is_permanent(&error) => format!(
                        "the source cannot hold back writes (Redis 6.2 or later can): stop its clients, then end this program ({error:#})"
                    ),
                    hold => return hold,
                },
            };
            let waited = self.wait_blocked(obstacle);
            // Also a copy that ends here gets its repairs.
            self.converge()?;
            waited?;
        }
    }

    /// Follows for a moment. Fails if the operator gives up.
    fn wait_blocked(&mut self, obstacle: String) -> anyhow::Result<()> {
        self.operator.show(&Progress::Blocked(obstacle.clone()));
        let since = Instant::now();
        while since.elapsed() < BLOCKED_INTERVAL {
            self.follower.step(LOOK_INTERVAL)?;
        }
        let gives_up = self.operator.wants_next_step();
        self.catch_up()?;
        ensure!(!gives_up, "the import has ended without a switch: {obstacle}");
        Ok(())
    }

    /// Applies the last changes and compares their keys, while writes are held back.
    fn settle(&mut self) -> anyhow::Result<Summary> {
        for _ in 0..LAPSES_MAX {
            self.catch_up()?;
            let changes = self.follower.progress().changes;
            let different = self.last_rounds()?;
            let missing_users = survey::missing_users(&mut self.sides.source, &mut self.sides.cluster)?;
            pause(&mut self.sides.source)?;
            self.catch_up()?;
            if self.follower.progress().changes != changes {
                ensure!(self.can_compare, "the source has accepted writes while deadlines were restored");
                continue;
            }
            self.deadlines.set_postponed(Postponed::Nothing);
            ensure!(
                self.can_compare || self.report.lost_replies() == 0,
                "replies were lost when a node failed, so commands may have been refused unnoticed: give the source's user the rights \
                 for a comparison, and start the import again"
            );
            let is_repaired = self.can_compare && different.count == 0;
            let refused = if is_repaired { self.report.lost() } else { self.report.refused() };
            let keeps_keys = self.follower.applier().keeps_keys();
            return Ok(Summary { changes, refused, different, keeps_keys, missing_users, ..Summary::default() });
        }
        bail!("the source accepts writes although it was told to hold them back")
    }

    fn last_rounds(&mut self) -> anyhow::Result<Listing> {
        if !self.can_compare {
            restore_all(&self.options.target, self.deadlines.postponed(), self.follower.applier(), self.operator)?;
            return Ok(Listing::default());
        }
        let mut different = self.round(true)?;
        if different.count > 0 {
            // The leader may have expired a key that still lives by the clock of the node that was asked.
            std::thread::sleep(BLOCKED_INTERVAL);
            different = self.round(true)?;
        }
        if survey::evicts(&mut self.sides.cluster)?
            && let Some(unverified) = self.follower.unverified()
        {
            // Any write, also a repair, may have evicted any key.
            unverified.is_all = true;
            different = self.round(false)?;
        }
        Ok(different)
    }

    /// Shows the result until the operator ends the import, and checks each time that it is still true. Whether the source still answers.
    fn await_move(&mut self, source: &mut Connection, hold: &Hold, summary: &Summary) -> anyhow::Result<bool> {
        let (mut confirmed_at, mut is_over) = (None::<Instant>, false);
        let is_complete = summary.different.count + summary.refused.count == 0;
        loop {
            let asked_at = Instant::now();
            let state = pause(source).and_then(|()| {
                if is_over {
                    // Otherwise the source would accept the writes that it holds back when it goes on, and the cluster lacks them.
                    source.ask(&["CLIENT", "KILL", "TYPE", "normal"])?;
                }
                Ok((survey::other_primary(source)?, source.info("replication")?, survey::offset(source)?))
            });
            if let Ok((obstacle, info, _)) = &state {
                obstacle.as_ref().map_or(Ok(()), |obstacle| bail!("{obstacle}"))?;
                let is_same = field(info, "master_replid").is_none_or(|history| history == self.follower.history());
                ensure!(is_same, "the source was restarted or replaced, and may have accepted writes");
            }
            // Such a write is not applied: it could undo a later one that an application has made in the cluster.
            if let Some(write) = self.follower.find_write(state.as_ref().map_or(0, |(.., offset)| *offset))? {
                bail!("the source has accepted writes again, and the cluster lacks them. The first one is {write}");
            }
            match state {
                Ok(_) if is_over => return Ok(true),
                Ok(_) if is_complete && !self.follower.is_switched() => {
                    // This may wait for the cluster, so the source is checked again before `ready`.
                    self.follower.set_switched()?;
                    continue;
                }
                Ok(_) => confirmed_at = Some(asked_at),
                // The operator has stopped it while it held back writes. A broken tunnel looks the same.
                Err(error) if is_stopped(&error) && confirmed_at.is_some_and(|at| at.elapsed() < HOLD) => {
                    self.report.tell(&format!(
                        "warning: the source is unreachable. If it still runs, it accepts writes again within {} seconds, and they would \
                         not reach the cluster{}",
                        HOLD.as_secs(),
                        if is_complete { ": stop the source now, unless you have" } else { "" }
                    ));
                    return Ok(false);
                }
                Err(error) => return Err(error.context("the source may have accepted writes again")),
            }
            self.operator.show(&match (summary.different.count, summary.refused.count) {
                (0, 0) => Progress::Ready { held: hold.age(), lacks_users: summary.missing_users.is_some() },
                (different, refused) => Progress::Incomplete { different, refused },
            });
            std::thread::sleep(LOOK_INTERVAL);
            self.report.check_interrupt()?;
            is_over = self.operator.wants_next_step();
        }
    }

    /// Applies everything that the source has accepted so far.
    fn catch_up(&mut self) -> anyhow::Result<()> {
        self.follower.catch_up(survey::offset(&mut self.sides.source)?, BTreeSet::new()).map(drop)
    }

    fn round(&mut self, repairs: bool) -> anyhow::Result<Listing> {
        let Live { sides, follower, extra, deadlines, options, operator, .. } = self;
        let repairs = repairs && !follower.is_switched();
        Round { sides, follower, deadlines, directory: &options.directory, operator: *operator, extra, repairs }.run()
    }
}

/// Whether a server, or a tunnel to it, has ended. One that is only silent may still serve its clients.
fn is_stopped(error: &anyhow::Error) -> bool {
    match error.root_cause().downcast_ref::<io::Error>() {
        Some(error) => matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset),
        // A proxy in front of it still accepts connections.
        None => error.root_cause().to_string() == CLOSED,
    }
}
