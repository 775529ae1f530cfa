//! The nemesis: starts the planned faults when they are due, and ends them in time.
//!
//! Each fault is a type ([`network`], [`processes`], [`disks`], [`members`]) with a start and an end. Several can be
//! active at once. [`plan`] draws all of them from a seed before the run starts, so the seed determines which faults
//! happen and when, but not which node is the leader at that moment.

pub mod disks;
pub mod members;
pub mod network;
pub mod plan;
pub mod processes;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::world::{Act, World};
use plan::Step;

/// The target of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// A certain node.
    Node(usize),
    /// The node that is the leader when the fault starts.
    Leader,
    /// The node that is the busiest home of hot keys then, or else this node.
    HomeOr(usize),
}

impl Who {
    /// The node that this means now.
    pub fn resolve(self, world: &World) -> usize {
        match self {
            Who::Node(node) => node,
            Who::Leader => world.watch().leader().unwrap_or(0),
            Who::HomeOr(node) => world.watch().home().unwrap_or(node),
        }
    }
}

/// A fault.
pub trait Fault: Debug + Send {
    /// The name under which the report counts it.
    fn kind(&self) -> &'static str;

    /// Starts the fault. `id` is unique among the faults of a run.
    ///
    /// # Errors
    ///
    /// If the fault makes no sense at the moment. It is not ended then either.
    fn begin(&mut self, id: u64, world: &mut World) -> Act;

    /// Ends the fault. It is fine if something else has already ended it.
    fn end(&mut self, id: u64, world: &mut World);

    /// Continues the fault. Called often.
    fn go_on(&mut self, _id: u64, _world: &mut World) {}
}

#[derive(Debug)]
struct Active {
    id: u64,
    ends: Duration,
    fault: Box<dyn Fault>,
}

/// Carries out a plan.
#[derive(Debug)]
pub struct Nemesis {
    /// The remaining steps; the next one is last.
    steps: Vec<Step>,
    active: Vec<Active>,
    begun: Instant,
    next_id: u64,
    /// Number of faults of each kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// Number of faults skipped because they made no sense at the moment.
    pub skipped: u64,
    diary: File,
}

impl Nemesis {
    /// Creates a nemesis that carries out these steps from now on, and writes a log to a file.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn new(mut steps: Vec<Step>, diary: &Path) -> std::io::Result<Nemesis> {
        steps.sort_by_key(|step| std::cmp::Reverse(step.at));
        let diary = File::create(diary)?;
        let (active, begun, counts) = (Vec::new(), Instant::now(), BTreeMap::new());
        Ok(Nemesis { steps, active, begun, next_id: 0, counts, skipped: 0, diary })
    }

    /// Starts and ends the faults that are due. Must be called often.
    pub fn tick(&mut self, world: &mut World) {
        let now = self.begun.elapsed();
        while let Some(at) = self.active.iter().position(|active| active.ends <= now) {
            let mut active = self.active.remove(at);
            self.write(&format!("ends    {:?}", active.fault));
            active.fault.end(active.id, world);
        }
        while let Some(step) = self.steps.pop_if(|step| step.at <= now) {
            self.begin(step, world);
        }
        for active in &mut self.active {
            active.fault.go_on(active.id, world);
        }
    }

    fn begin(&mut self, step: Step, world: &mut World) {
        let Step { lasts, mut fault, .. } = step;
        self.next_id += 1;
        match fault.begin(self.next_id, world) {
            Ok(()) => {
                *self.counts.entry(fault.kind()).or_default() += 1;
                self.write(&format!("begins  {fault:?} for {lasts:?}"));
                // Counted from now, not from when the fault was due, because starting it may take time.
                self.active.push(Active { id: self.next_id, ends: self.begun.elapsed() + lasts, fault });
            }
            Err(why) => {
                self.skipped += 1;
                self.write(&format!("skipped {fault:?}: {why}"));
            }
        }
    }

    /// Ends all faults, and starts no more.
    pub fn stop(&mut self, world: &mut World) {
        self.steps.clear();
        for mut active in std::mem::take(&mut self.active) {
            self.write(&format!("ends    {:?}", active.fault));
            active.fault.end(active.id, world);
        }
    }

    /// Adds a line to the log.
    pub fn write(&mut self, line: &str) {
        let at = self.begun.elapsed().as_secs_f64();
        let _ = writeln!(self.diary, "{at:9.3} {line}"); // a log that cannot be written does not affect the verdict
    }
}
