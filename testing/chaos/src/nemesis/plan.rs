//! The plan of a run, drawn from a seed before the run starts.
//!
//! A run consists of chapters. For each chapter the seed determines which kinds of faults occur, how often, and how
//! long they last; so some chapters have one kind and few faults, others many of all kinds. In the last seconds of a
//! chapter no fault starts; otherwise the harshest chapters would only test an outage.

use std::collections::BTreeSet;
use std::time::Duration;

use dstore_testkit::powerloss::{Choose as _, Seeded, Style};

use super::disks::{Fail, Failing, FullDisk, Slow, Slowly};
use super::members::{Churn, Replace, RollBack, Transfer};
use super::network::{Bridge, Delay, Flapping, Isolate, Loss, Partition};
use super::processes::{Kill, Pause, PowerCut, Restart};
use super::{Fault, Who};
use crate::world::Setting;

/// Length of a chapter, and of its part in which faults start.
const CHAPTER: Duration = Duration::from_secs(20);
const FAULTS: Duration = Duration::from_secs(15);

/// The capabilities of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Means {
    /// Network namespaces are available: packets can be dropped and delayed.
    pub has_network: bool,
    /// Small disks can be mounted.
    pub has_mounts: bool,
}

/// One planned fault.
#[derive(Debug)]
pub struct Step {
    /// When it starts.
    pub at: Duration,
    /// How long it lasts.
    pub lasts: Duration,
    /// The fault.
    pub fault: Box<dyn Fault>,
}

/// A complete plan.
#[derive(Debug)]
pub struct Plan {
    /// The setup of the nodes.
    pub setting: Setting,
    /// The faults, ordered by time.
    pub steps: Vec<Step>,
}

/// The kinds of faults that can be drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Partition,
    Bridge,
    Isolate,
    Loss,
    Flapping,
    Delay,
    Kill,
    PowerCut,
    Blackout,
    Pause,
    Restart,
    SlowSync,
    SlowRead,
    Fail,
    FullDisk,
    Replace,
    Transfer,
}

const KINDS: [(Kind, usize); 17] = [
    (Kind::Partition, 4),
    (Kind::Bridge, 2),
    (Kind::Isolate, 4),
    (Kind::Loss, 3),
    (Kind::Flapping, 2),
    (Kind::Delay, 3),
    (Kind::Kill, 4),
    (Kind::PowerCut, 4),
    (Kind::Blackout, 1),
    (Kind::Pause, 4),
    (Kind::Restart, 2),
    (Kind::SlowSync, 3),
    (Kind::SlowRead, 2),
    (Kind::Fail, 2),
    (Kind::FullDisk, 2),
    (Kind::Replace, 2),
    (Kind::Transfer, 3),
];

impl Kind {
    fn is_possible(self, means: Means, setting: &Setting) -> bool {
        match self {
            Kind::Partition | Kind::Bridge | Kind::Isolate | Kind::Loss | Kind::Flapping => means.has_network,
            Kind::Delay => !setting.links.is_empty(),
            Kind::FullDisk => !setting.small_disks.is_empty(),
            _ => true,
        }
    }
}

/// Draws the plan for a run of this length.
pub fn draw(seed: u64, length: Duration, nodes: usize, means: Means) -> Plan {
    let mut random = Seeded::new(seed);
    let setting = draw_setting(&mut random, nodes, means);
    let mut steps = Vec::new();
    let mut begins = Duration::ZERO;
    while begins < length {
        let until = (begins + FAULTS).min(length);
        chapter(&mut random, &setting, means, begins, until, &mut steps);
        begins += CHAPTER;
    }
    Plan { setting, steps }
}

/// Adds splits, merges and moves to a plan: at its start, and in two of three chapters. The other faults of the seed stay the same.
pub fn add_churn(seed: u64, length: Duration, steps: &mut Vec<Step>) {
    let mut random = Seeded::new(!seed);
    let chapters = (0..).map(|chapter| CHAPTER * chapter).take_while(|at| *at < length);
    let churning = chapters.filter(|at| at.is_zero() || random.choose(3) > 0);
    steps.extend(churning.map(|at| Step { at, lasts: CHAPTER, fault: Box::new(Churn) }));
    steps.sort_by_key(|step| step.at);
}

/// Rolls a disk back in every third chapter, beginning with the second. The other faults of that chapter end before the snapshot is
/// restored, and those that would begin later are left out.
pub fn add_rollbacks(seed: u64, length: Duration, setting: &Setting, steps: &mut Vec<Step>) {
    /// The time in a chapter at which the snapshot is taken, at which other faults end, and at which it is restored.
    const TIMES: [Duration; 3] = [Duration::from_secs(4), Duration::from_secs(9), Duration::from_secs(14)];
    let mut random = Seeded::new(seed.rotate_left(32));
    // The old data is set aside, for which a small disk has no room.
    let candidates = Vec::from_iter((0..setting.nodes).filter(|node| !setting.small_disks.contains(node)));
    let chapters = (1..).step_by(3).map(|chapter| CHAPTER * chapter).take_while(|at| *at + CHAPTER <= length);
    for begins in chapters.filter(|_| !candidates.is_empty()) {
        let [taken, calm, restored] = TIMES.map(|time| begins + time);
        steps.retain(|step| !(calm..begins + CHAPTER).contains(&step.at));
        for step in steps.iter_mut().filter(|step| step.at < calm) {
            step.lasts = step.lasts.min(calm - step.at);
        }
        let node = candidates[random.choose(candidates.len())];
        let absent = (node + 1 + random.choose(setting.nodes - 1)) % setting.nodes;
        let fault = Box::new(RollBack { node, absent, calm_since: None });
        steps.push(Step { at: taken, lasts: restored - taken, fault });
    }
    steps.sort_by_key(|step| step.at);
}

fn draw_setting(random: &mut Seeded, nodes: usize, means: Means) -> Setting {
    let voters = if random.choose(3) == 0 { nodes.min(3) } else { nodes };
    let mut subset = |share: usize| (0..nodes).filter(|_| random.choose(share) == 0).collect::<Vec<usize>>();
    let small_disks = if means.has_mounts { subset(2) } else { Vec::new() };
    let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))).filter(|(from, to)| from != to);
    // Half of the links have a proxy.
    let links = if means.has_network { pairs.filter(|_| random.choose(2) == 0).collect() } else { Vec::new() };
    Setting { nodes, voters, has_churn: false, small_disks, links }
}

fn chapter(
    random: &mut Seeded,
    setting: &Setting,
    means: Means,
    begins: Duration,
    until: Duration,
    steps: &mut Vec<Step>,
) {
    let possible = KINDS.iter().filter(|(kind, _)| kind.is_possible(means, setting));
    let mut kinds: Vec<(Kind, usize)> = possible.filter(|_| random.choose(2) == 0).copied().collect();
    if kinds.is_empty() {
        kinds.push((Kind::Kill, 1));
    }
    // Mild, rough or brutal: time between faults and their maximum duration, in milliseconds.
    let (gap_ms, lasts_ms) = [(3_000, 2_000), (1_500, 3_500), (600, 5_000)][random.choose(3)];
    let mut at = begins + milliseconds(random.choose(1_000));
    let mut rare = Vec::new();
    while at < until {
        let kind = weighted(random, &kinds);
        // At most once per chapter: one of these takes that long, and after several blackouts no node would be left to disturb.
        let is_too_much = rare.contains(&kind);
        rare.extend(matches!(kind, Kind::Replace | Kind::Blackout).then_some(kind));
        if !is_too_much {
            let lasts = milliseconds(300 + random.choose(2 * lasts_ms));
            let fault = draw_fault(random, kind, setting);
            steps.push(Step { at, lasts, fault });
        }
        at += milliseconds(100 + random.choose(2 * gap_ms));
    }
}

fn milliseconds(number: usize) -> Duration {
    Duration::from_millis(number as u64)
}

fn weighted(random: &mut Seeded, kinds: &[(Kind, usize)]) -> Kind {
    let mut ticket = random.choose(kinds.iter().map(|(_, weight)| weight).sum());
    for (kind, weight) in kinds {
        if ticket < *weight {
            return *kind;
        }
        ticket -= weight;
    }
    unreachable!("the ticket is below the sum of all weights")
}

/// Draws a node, the leader or a home.
fn who(random: &mut Seeded, nodes: usize) -> Who {
    match random.choose(3) {
        0 => Who::Leader,
        1 => Who::HomeOr(random.choose(nodes)),
        _ => Who::Node(random.choose(nodes)),
    }
}

/// Draws some of the nodes: at least one, but not all.
fn side(random: &mut Seeded, nodes: usize) -> Vec<usize> {
    let count = 1 + random.choose(nodes - 1);
    let mut side = BTreeSet::new();
    while side.len() < count {
        side.insert(random.choose(nodes));
    }
    side.into_iter().collect()
}

fn draw_fault(random: &mut Seeded, kind: Kind, setting: &Setting) -> Box<dyn Fault> {
    let nodes = setting.nodes;
    match kind {
        Kind::Partition | Kind::Bridge | Kind::Isolate | Kind::Loss | Kind::Flapping | Kind::Delay => {
            draw_network_fault(random, kind, nodes)
        }
        Kind::Kill => Box::new(Kill { who: who(random, nodes) }),
        Kind::PowerCut => {
            let who = vec![who(random, nodes)];
            Box::new(PowerCut { who, style: style(random), seed: random.next_u64() })
        }
        Kind::Blackout => {
            let all = random.choose(2) == 0;
            let dark = if all { (0..nodes).collect() } else { side(random, nodes) };
            let who = dark.into_iter().map(Who::Node).collect();
            Box::new(PowerCut { who, style: style(random), seed: random.next_u64() })
        }
        Kind::Pause => Box::new(Pause { who: who(random, nodes) }),
        Kind::Restart => Box::new(Restart { who: who(random, nodes) }),
        Kind::SlowSync => {
            let milliseconds = [5, 50, 300, 3_000][random.choose(4)];
            Box::new(Slow { who: who(random, nodes), what: Slowly::Sync, milliseconds })
        }
        Kind::SlowRead => {
            let milliseconds = [1, 20, 200][random.choose(3)];
            Box::new(Slow { who: who(random, nodes), what: Slowly::Read, milliseconds })
        }
        Kind::Fail => {
            let what = [Failing::Sync, Failing::Write, Failing::ShortWrite][random.choose(3)];
            Box::new(Fail { who: who(random, nodes), what, nth: 1 + random.choose(20) as u64 })
        }
        Kind::FullDisk => Box::new(FullDisk { node: setting.small_disks[random.choose(setting.small_disks.len())] }),
        Kind::Replace => Box::new(Replace { who: who(random, nodes) }),
        Kind::Transfer => {
            let to = (random.choose(2) == 0).then(|| random.choose(nodes));
            Box::new(Transfer { to })
        }
    }
}

fn draw_network_fault(random: &mut Seeded, kind: Kind, nodes: usize) -> Box<dyn Fault> {
    match kind {
        Kind::Partition => Box::new(Partition { side: side(random, nodes) }),
        Kind::Bridge => Box::new(Bridge { bridge: random.choose(nodes), side: side(random, nodes) }),
        Kind::Isolate => {
            let (arriving, leaving) = [(true, true), (true, false), (false, true)][random.choose(3)];
            let for_clients = random.choose(3) == 0;
            Box::new(Isolate { who: who(random, nodes), arriving, leaving, for_clients })
        }
        Kind::Loss => {
            let permille = [10, 50, 150, 300][random.choose(4)];
            Box::new(Loss { who: who(random, nodes), permille })
        }
        Kind::Flapping => {
            let every = milliseconds(100 + random.choose(900));
            Box::new(Flapping { side: side(random, nodes), every, state: None })
        }
        Kind::Delay => {
            let by = milliseconds([5, 30, 100, 400, 2_000][random.choose(5)]);
            Box::new(Delay { who: who(random, nodes), by })
        }
        other => unreachable!("{other:?} is no fault of the network"),
    }
}

fn style(random: &mut Seeded) -> Style {
    [Style::Worst, Style::Scattered, Style::InOrder][random.choose(3)]
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Means = Means { has_network: true, has_mounts: true };

    fn text(plan: &Plan) -> String {
        format!("{plan:?}")
    }

    #[test]
    fn a_seed_repeats_and_another_differs() {
        let length = Duration::from_secs(120);
        assert_eq!(text(&draw(7, length, 5, ALL)), text(&draw(7, length, 5, ALL)));
        assert_ne!(text(&draw(7, length, 5, ALL)), text(&draw(8, length, 5, ALL)));
    }

    #[test]
    fn every_kind_of_fault_is_drawn_and_within_the_run() {
        let length = Duration::from_secs(3_600);
        let kinds = |means| {
            let plans: Vec<Plan> = (0..3).map(|seed| draw(seed, length, 5, means)).collect();
            assert!(plans.iter().flat_map(|plan| &plan.steps).all(|step| step.at < length));
            plans.iter().flat_map(|plan| &plan.steps).map(|step| step.fault.kind()).collect::<BTreeSet<&str>>()
        };
        assert_eq!(kinds(ALL).len(), KINDS.len() + 3, "{:?}", kinds(ALL)); // there are two kinds of isolation and three of failing calls
        let poor = kinds(Means { has_network: false, has_mounts: false });
        for impossible in ["partition", "bridge", "isolation", "one-way", "loss", "flapping", "delay", "full disk"] {
            assert!(!poor.contains(impossible), "{impossible}");
        }
        assert!(poor.contains("kill -9") && poor.contains("pause"));
    }

    #[test]
    fn parts_of_a_partition_are_never_empty() {
        let mut random = Seeded::new(1);
        for _ in 0..1_000 {
            let side = side(&mut random, 5);
            assert!((1..5).contains(&side.len()));
        }
    }
}
