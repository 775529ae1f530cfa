//! The faults of a run: which, how often, how long. Every seed has its own mixture, some mild, some harsh, some of a single kind
//! ("swarm testing", Groce et al., ISSTA 2012): a system that survives all faults together may still fail with one of them alone.

use dstore_node::Space;

use crate::machine::{CrashAt, Death};
use crate::network::{Machine, Quality};
use crate::random::Random;
use crate::time::{MICRO, MILLI, Moment, SECOND};

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A kind of fault; also its index in [`Temper::weights`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$doc])* $name,)*
        }

        /// All kinds, in the order of their weights.
        pub const KINDS: [Kind; [$(Kind::$name),*].len()] = [$(Kind::$name),*];
    };
}

kinds! {
    /// Links that drop everything.
    Partition,
    /// A process crashes and loses everything that was not synced; later it restarts.
    Crash,
    /// All processes crash at once and lose everything that was not synced; later they restart one after the other.
    Blackout,
    /// A new leader is left alone: the nodes that voted for it lose power.
    Orphan,
    /// A process is paused for a while.
    Pause,
    /// Connections break.
    Cut,
    /// One end of a connection breaks while the bytes it sent are still in flight; they arrive unexpectedly late.
    Stray,
    /// Links are slow or lose packets.
    Slow,
    /// Links are blocked and unblocked repeatedly.
    Flap,
    /// Links have very little bandwidth.
    Clog,
    /// A non-member with the cluster's secret sends arbitrary messages.
    Stranger,
    /// A disk stalls.
    Stall,
    /// A date jumps.
    Jump,
    /// An engine temporarily refuses some writes.
    Busy,
    /// An engine flushes, so that the log is cut.
    Flush,
    /// A disk fails: a write or sync of the log or the data, and then all of them.
    Broken,
    /// A disk returns damaged data for an entry of the log or a block of the data. The node must stop when it reads
    /// that, and is replaced.
    Rot,
    /// A disk is slow for all operations.
    Sluggish,
    /// A disk is full or nearly full.
    Full,
    /// A node joins.
    Join,
    /// A node is removed.
    Remove,
    /// A disk is lost with all its data, and another node replaces it.
    Wipe,
    /// A node moves to another address.
    Move,
    /// A leader is told to transfer its leadership.
    HandOver,
    /// A node starts on an earlier snapshot of its disk. It must stop by itself, and is replaced.
    RollBack,
}

/// When a node crashes: at once, or at a specific point.
const CRASHES: [Option<CrashAt>; 8] = [
    None,
    None,
    Some(CrashAt::Write),
    Some(CrashAt::Write),
    Some(CrashAt::Term),
    Some(CrashAt::Term),
    Some(CrashAt::Chunk),
    Some(CrashAt::Install),
];

impl Kind {
    /// Its name in arguments and tables.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Whether it changes the members of the cluster or their addresses.
    pub fn is_about_members(self) -> bool {
        matches!(
            self,
            Kind::Join | Kind::Remove | Kind::Wipe | Kind::Rot | Kind::Move | Kind::HandOver | Kind::RollBack
        )
    }
}

/// A fault to inject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Blocks the direction from the first to the second machine of each pair.
    Partition(Vec<(Machine, Machine)>),
    /// Terminates a process.
    Crash {
        /// The machine.
        machine: Machine,
        /// How it dies.
        death: Death,
        /// If set, at this point instead of now.
        at: Option<CrashAt>,
    },
    /// The leader loses power; when another node leads, all others lose power too.
    Orphan,
    /// Pauses a process for a while.
    Pause {
        /// The machine.
        machine: Machine,
        /// Whether it is paused within a turn instead of between turns: its decided output is sent when it resumes.
        within_turn: bool,
        /// Whether its peers cannot reach it until a while after it resumes, so that it learns late what it has missed.
        deaf: bool,
    },
    /// Breaks this share of all connections, in thousandths.
    Cut(u64),
    /// Temporarily blocks the link from the first machine to the second; meanwhile the first treats its connections to
    /// the second as broken.
    Stray(Machine, Machine),
    /// Changes the quality of links.
    Slow(Vec<(Machine, Machine)>, Quality),
    /// Blocks links in every other period of this length.
    Flap(Vec<(Machine, Machine)>, Moment),
    /// A non-member sends arbitrary messages to all members.
    Stranger,
    /// A disk syncs nothing for a while.
    Stall(Machine),
    /// Changes the error of a machine's date to this many microseconds.
    Jump(Machine, i64),
    /// An engine refuses this many writes.
    Busy(Machine, u64),
    /// An engine flushes.
    Flush(Machine),
    /// A disk fails.
    Broken {
        /// The machine.
        machine: Machine,
        /// Whether the log is affected.
        log: bool,
        /// Whether the data is affected.
        data: bool,
    },
    /// A part of a disk returns damaged data.
    Rot {
        /// The machine.
        machine: Machine,
        /// Whether an entry of the log is damaged, instead of a block of the data.
        log: bool,
    },
    /// A disk is slower by this factor.
    Sluggish(Machine, u64),
    /// Sets the free space of a disk.
    Full(Machine, Space),
    /// Switches on a new machine, which asks to join.
    Join,
    /// An operator asks to remove a node.
    Remove(Machine),
    /// Destroys a machine's disk.
    Wipe(Machine),
    /// Stops a node and starts it at another address.
    Move(Machine),
    /// An operator asks the leader to transfer its leadership to this node, or to any.
    HandOver(Option<Machine>),
    /// Takes a snapshot of a machine's disk, and restores it when the fault ends.
    RollBack(Machine),
}

/// The fault rates and conditions of a seed.
#[derive(Clone, Debug)]
pub struct Temper {
    /// The probability weight of each kind, in the order of [`KINDS`].
    pub weights: [u64; KINDS.len()],
    /// The mean time between faults.
    pub interval_mean: Moment,
    /// The mean duration of a fault.
    pub duration_mean: Moment,
    /// When the faults end.
    pub faults_until: Moment,
    /// The quality of links without a fault.
    pub quality: Quality,
    /// The mean duration of a sync.
    pub sync_mean: Moment,
    /// Mean additional time for jobs while a snapshot is being installed.
    pub install_mean: Moment,
    /// The same while data that is not in memory is being read.
    pub read_mean: Moment,
    /// Maximum difference of clock rates, in parts per million.
    pub drift_ppm: i64,
    /// Maximum error of dates.
    pub wall_error_us: i64,
    /// A machine whose date may have a much larger error: from the start if it is ahead, and after each jump.
    pub odd_clock: Option<(Machine, i64)>,
    /// The clocks that a pause stops, as in a virtual machine.
    pub stopped_clocks: Option<crate::time::Stopped>,
    /// How often faults target the leader, in thousandths.
    pub aim_permille: u64,
    /// How often engines flush by themselves, if they do.
    pub flush_every: Option<Moment>,
}

impl Temper {
    /// Draws the conditions from a seed. `drift_ppm_max` is the maximum difference of two clocks' rates. Members change
    /// only if the cluster `lives`. A `calm` one has no other faults.
    pub fn draw(random: &mut Random, drift_ppm_max: u32, lives: bool, calm: bool) -> Temper {
        let mut weights = [0; KINDS.len()];
        for (weight, kind) in weights.iter_mut().zip(KINDS) {
            *weight = match kind.is_about_members() {
                // It is a feature of its own.
                true if kind == Kind::RollBack => 0,
                // It requires a cluster at rest, so it is mostly skipped.
                true if lives && kind == Kind::Rot => *random.pick(&[0, 0, 10, 30]),
                true if lives => *random.pick(&[0, 1, 3, 10]),
                true => 0,
                false if calm => 0,
                false => *random.pick(&[0, 0, 1, 3, 10]),
            };
        }
        if lives && !calm && random.one_in(4) {
            // Mostly changes of members.
            for (weight, kind) in weights.iter_mut().zip(KINDS) {
                *weight *= if kind.is_about_members() { 5 } else { 1 };
            }
        }
        Temper {
            weights,
            interval_mean: *random.pick(&[300 * MILLI, SECOND, SECOND, 3 * SECOND]),
            duration_mean: *random.pick(&[200 * MILLI, SECOND, SECOND, 4 * SECOND]),
            faults_until: random.between(8, 20) * SECOND,
            quality: Quality {
                delay_min: *random.pick(&[20 * MICRO, 200 * MICRO, 5 * MILLI]),
                jitter_mean: *random.pick(&[20 * MICRO, 200 * MICRO, 5 * MILLI, 30 * MILLI]),
                loss_permille: *random.pick(&[0, 0, 1, 10]),
                bytes_per_second: *random.pick(&[0, 0, 0, 2_000_000]),
            },
            sync_mean: *random.pick(&[100 * MICRO, MILLI, 10 * MILLI, 60 * MILLI]),
            // Half of it faster, half slower: two clocks differ by the whole at most.
            drift_ppm: i64::from(drift_ppm_max) * 49 / 100,
            wall_error_us: *random.pick(&[0, 1_000, 100_000]),
            odd_clock: None,
            stopped_clocks: None,
            install_mean: *random.pick(&[0, 0, 3 * SECOND]),
            read_mean: *random.pick(&[0, 0, 20 * MILLI, 500 * MILLI]),
            aim_permille: *random.pick(&[0, 300, 700]),
            flush_every: *random.pick(&[None, Some(50 * MILLI), Some(200 * MILLI), Some(SECOND)]),
        }
    }

    /// Whether there are no faults at all.
    pub fn is_calm(&self) -> bool {
        self.weights.iter().all(|weight| *weight == 0)
    }

    /// The next fault among the `present` machines; `leader` is the assumed leader.
    pub fn fault(&self, random: &mut Random, present: &[Machine], leader: Option<Machine>) -> Option<(Kind, Fault)> {
        let total: u64 = self.weights.iter().sum();
        let mut at = random.below(total);
        let mut kinds = KINDS.iter().zip(self.weights);
        let kind = kinds.find_map(|(kind, weight)| {
            let chosen = at < weight;
            at = at.saturating_sub(weight);
            chosen.then_some(*kind)
        })?;
        let machine = match leader {
            Some(target) if random.permille(self.aim_permille) => target,
            _ => *random.pick(present),
        };
        Some((kind, self.fault_of(kind, random, present, machine)))
    }

    fn fault_of(&self, kind: Kind, random: &mut Random, present: &[Machine], machine: Machine) -> Fault {
        let nodes = present.len();
        match kind {
            Kind::Partition => Fault::Partition(partition(random, present, machine)),
            Kind::Crash => {
                let death = *random.pick(&[Death::Kill, Death::PowerCut]);
                Fault::Crash { machine, death, at: *random.pick(&CRASHES) }
            }
            Kind::Blackout => {
                let at = [None, Some(CrashAt::Write), Some(CrashAt::Term), Some(CrashAt::Term)];
                Fault::Crash { machine, death: Death::Blackout, at: *random.pick(&at) }
            }
            Kind::Orphan => Fault::Orphan,
            Kind::Pause => Fault::Pause { machine, within_turn: random.one_in(2), deaf: nodes > 1 && random.one_in(2) },
            Kind::Cut => Fault::Cut(*random.pick(&[100, 500, 1000])),
            Kind::Stray if nodes > 1 => {
                let others: Vec<Machine> = present.iter().copied().filter(|other| *other != machine).collect();
                Fault::Stray(*random.pick(&others), machine)
            }
            Kind::Stray => Fault::Cut(1000),
            Kind::Slow => {
                let quality = Quality {
                    delay_min: *random.pick(&[MILLI, 50 * MILLI, 300 * MILLI]),
                    jitter_mean: *random.pick(&[MILLI, 50 * MILLI, 200 * MILLI]),
                    loss_permille: *random.pick(&[0, 20, 200]),
                    bytes_per_second: self.quality.bytes_per_second,
                };
                Fault::Slow(partition(random, present, machine), quality)
            }
            Kind::Flap => {
                let period = *random.pick(&[20 * MILLI, 150 * MILLI, 700 * MILLI]);
                Fault::Flap(partition(random, present, machine), period)
            }
            Kind::Clog => {
                let quality = Quality { bytes_per_second: *random.pick(&[30_000, 200_000, 1_000_000]), ..self.quality };
                Fault::Slow(partition(random, present, machine), quality)
            }
            Kind::Stranger => Fault::Stranger,
            Kind::Rot => Fault::Rot { machine, log: random.one_in(2) },
            Kind::Stall => Fault::Stall(machine),
            Kind::Jump => {
                let bound = self.wall_error_us as u64;
                let odd = self.odd_clock.filter(|(odd, _)| *odd == machine && random.one_in(2));
                let odd_us = odd.map_or(0, |(_, by_us)| by_us);
                Fault::Jump(machine, odd_us + random.below(2 * bound + 1) as i64 - self.wall_error_us)
            }
            Kind::Busy => Fault::Busy(machine, random.between(1, 20)),
            Kind::Flush => Fault::Flush(machine),
            Kind::Broken => {
                let (log, data) = *random.pick(&[(true, false), (false, true), (true, true)]);
                Fault::Broken { machine, log, data }
            }
            Kind::Sluggish => Fault::Sluggish(machine, *random.pick(&[10, 50, 200])),
            Kind::Full => Fault::Full(machine, *random.pick(&[Space::Low, Space::Critical])),
            Kind::Join => Fault::Join,
            Kind::Remove => Fault::Remove(machine),
            Kind::Wipe => Fault::Wipe(machine),
            Kind::Move => Fault::Move(machine),
            Kind::RollBack => Fault::RollBack(machine),
            Kind::HandOver => Fault::HandOver(random.one_in(2).then(|| *random.pick(present))),
        }
    }

    /// The time of the next fault after one at `now`.
    pub fn next(&self, random: &mut Random, now: Moment) -> Moment {
        now + MILLI + random.exponential(self.interval_mean)
    }

    /// The duration of a fault; sometimes longer than any timeout.
    pub fn duration(&self, random: &mut Random) -> Moment {
        let long = if random.one_in(8) { 4 } else { 1 };
        MILLI + long * random.exponential(self.duration_mean)
    }
}

/// A set of link directions to block: around one machine, between two halves, perhaps with one machine that sees both,
/// or random; one-way or both ways.
fn partition(random: &mut Random, present: &[Machine], machine: Machine) -> Vec<(Machine, Machine)> {
    let around = random.below(3) == 0;
    let sides: Vec<(Machine, bool)> =
        present.iter().map(|other| (*other, if around { *other == machine } else { random.one_in(2) })).collect();
    let (out, back, scattered) = match random.below(5) {
        0 => (true, false, false),
        1 => (false, true, false),
        2 => (true, true, true),
        _ => (true, true, false),
    };
    let bridge = random.one_in(5).then(|| *random.pick(present));
    let mut pairs = Vec::new();
    for (from, from_side) in &sides {
        for (to, to_side) in sides.iter().filter(|(to, _)| to != from) {
            let crosses = (out && *from_side && !to_side) || (back && !from_side && *to_side);
            if bridge.is_some_and(|bridge| bridge == *from || bridge == *to) {
                continue;
            }
            if if scattered { random.one_in(3) } else { crosses } {
                pairs.push((*from, *to));
            }
        }
    }
    pairs
}
