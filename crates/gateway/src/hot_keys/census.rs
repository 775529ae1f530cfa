//! [`Census`]: what this node has counted since one HOTKEYS START.

use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{ProtocolVersion, Reply, ReplySink, encode};
use dstore_wire::channels::HotKeysTold;
use dstore_wire::{Command, Done, Item, Work};

use super::options::Options;
use super::sketch::Sketch;
use crate::env::Env;

/// The clock and the process's processor time at one moment.
#[derive(Clone, Copy)]
struct Reading {
    at: Time,
    processor_us: [u64; 2],
}

impl Reading {
    fn take(env: Env<'_>) -> Reading {
        Reading { at: env.now.mono, processor_us: env.node.processor_us() }
    }
}

/// See the [module](self).
pub(super) struct Census {
    options: Options,
    /// See [`HotKeysTold::started_us`].
    started_us: u64,
    start: Reading,
    end: Option<Reading>,
    /// The state of the generator that picks the samples.
    random: u64,
    all_us: u64,
    all_bytes: u64,
    by_time: Option<Sketch>,
    by_bytes: Option<Sketch>,
}

impl Census {
    pub(super) fn new(env: Env<'_>, options: Options, started_us: u64) -> Census {
        Census {
            options,
            started_us,
            start: Reading::take(env),
            end: None,
            random: env.now.wall_us,
            all_us: 0,
            all_bytes: 0,
            by_time: options.by_time.then(Sketch::default),
            by_bytes: options.by_bytes.then(Sketch::default),
        }
    }

    pub(super) fn started_us(&self) -> u64 {
        self.started_us
    }

    /// Whether its DURATION has passed.
    pub(super) fn is_due(&self, now: Time) -> bool {
        self.options.duration.is_some_and(|duration| now.since(self.start.at) >= duration)
    }

    pub(super) fn stop(&mut self, env: Env<'_>) {
        self.end.get_or_insert_with(|| Reading::take(env));
    }

    /// Counts the commands of an item that a range has answered.
    pub(super) fn record(&mut self, now: Time, item: &Item, outcome: &Done) {
        let took = now.since(item.arrived);
        match (&item.work, outcome) {
            // The time that a command has waited for data is no work.
            (Work::One(command), Done::Reply(reply)) => {
                self.record_command(
                    command,
                    reply,
                    item.version,
                    if command.may_wait() { Duration::ZERO } else { took },
                );
            }
            (Work::Block { commands, .. }, Done::Block(Some(replies))) => {
                let share = took / u32::try_from(commands.len().max(1)).unwrap_or(u32::MAX);
                for (command, reply) in commands.iter().zip(replies) {
                    self.record_command(command, reply, item.version, share);
                }
            }
            (Work::Watch { keys, .. }, Done::Versions(_)) => {
                let request = request_bytes(std::iter::once(&Bytes::from_static(b"WATCH")).chain(keys));
                self.count(keys.iter(), keys.len(), took, request + reply_bytes(&Reply::OK, item.version));
            }
            _ => {}
        }
    }

    fn record_command(
        &mut self,
        Command { spec, args, .. }: &Command,
        reply: &Reply,
        version: ProtocolVersion,
        took: Duration,
    ) {
        let key_count = spec.keys(args).count();
        if key_count > 0 {
            self.count(spec.keys(args), key_count, took, request_bytes(args.iter()) + reply_bytes(reply, version));
        }
    }

    /// Divides the time and the bytes of a command evenly among its keys, as Redis does.
    fn count<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>, key_count: usize, took: Duration, bytes: usize) {
        let (bytes, key_count) = (bytes as u64, key_count.max(1) as u64);
        // The clock stands still within a turn of the loop, so the fastest reads would seem to take no time.
        let took_us = u64::try_from(took.as_micros()).unwrap_or(0).max(key_count);
        self.all_us += took_us;
        self.all_bytes += bytes;
        if !self.draws_sample() {
            return;
        }
        for key in keys {
            for (sketch, figure) in [(&mut self.by_time, took_us), (&mut self.by_bytes, bytes)] {
                if let Some(sketch) = sketch {
                    sketch.add(key, figure / key_count);
                }
            }
        }
    }

    /// Draws at random, since taking every n-th command would miss keys in requests that repeat. The generator is Knuth's MMIX.
    fn draws_sample(&mut self) -> bool {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 32).is_multiple_of(self.options.sample.into())
    }

    pub(super) fn tell(&self, env: Env<'_>) -> HotKeysTold {
        let (start, end) = (self.start, self.end.unwrap_or_else(|| Reading::take(env)));
        let [user_us, system_us] = [0, 1].map(|mode| end.processor_us[mode].saturating_sub(start.processor_us[mode]));
        HotKeysTold {
            started_us: self.started_us,
            is_active: self.end.is_none(),
            duration_ms: u64::try_from(end.at.since(start.at).as_millis()).unwrap_or(u64::MAX),
            count: self.options.count,
            sample: self.options.sample,
            all_us: self.all_us,
            all_bytes: self.all_bytes,
            user_us,
            system_us,
            by_time: self.by_time.as_ref().map(Sketch::ranking),
            by_bytes: self.by_bytes.as_ref().map(Sketch::ranking),
        }
    }
}

/// The length of a request as an array of bulk strings.
fn request_bytes<'a>(args: impl Iterator<Item = &'a Bytes> + Clone) -> usize {
    let header = |number: usize| "*0\r\n".len() + number.checked_ilog10().unwrap_or(0) as usize;
    header(args.clone().count()) + args.map(|arg| header(arg.len()) + arg.len() + "\r\n".len()).sum::<usize>()
}

/// Measures a reply without copying its long strings.
#[derive(Default)]
struct Measure {
    buffer: Vec<u8>,
    long_bytes: usize,
}

impl ReplySink for Measure {
    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    fn put_bytes(&mut self, bytes: Bytes) {
        self.long_bytes += bytes.len();
    }
}

fn reply_bytes(reply: &Reply, version: ProtocolVersion) -> usize {
    let mut measure = Measure::default();
    encode(reply, version, &mut measure);
    measure.buffer.len() + measure.long_bytes
}
