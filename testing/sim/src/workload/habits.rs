//! [`Habits`]: the behaviour of a run's clients, drawn from its seed.

use super::values::Values;
use crate::checker::{COUNTERS, Key, MicroOp, REGISTERS, SETS};
use crate::random::Random;
use crate::time::{MILLI, Moment, SECOND};

/// The behaviour of clients; the same for all clients of a run.
#[derive(Clone, Debug)]
pub struct Habits {
    /// Number of lists.
    pub keys: u64,
    /// Number of sets, of counters, and of registers.
    pub others: u64,
    /// Share of single commands and parts of blocks that concern a counter, in thousandths.
    pub counter_permille: u64,
    /// Share that concern a register, in thousandths.
    pub register_permille: u64,
    /// Share that concern a set, in thousandths.
    pub set_permille: u64,
    /// Share of tokens put into registers with a deadline, in thousandths.
    pub expiry_permille: u64,
    /// Maximum lifetime of such a token in milliseconds.
    pub life_ms_max: u64,
    /// Share of parts of blocks that use a more complicated equivalent, in thousandths.
    pub detour_permille: u64,
    /// Share of list reads that only read the end or the length, in thousandths; half as many changes rewrite existing
    /// tokens.
    pub partial_permille: u64,
    /// Share of single commands and parts of blocks that read a range of keys, in thousandths.
    pub range_permille: u64,
    /// Share of single commands that continue a scan of all keys, in thousandths.
    pub scan_permille: u64,
    /// The database of registers; everything else is in the first.
    pub register_db: u8,
    /// Share of parts of blocks that empty all registers by clearing their database, in thousandths. Only if nothing
    /// else is in it.
    pub clear_permille: u64,
    /// The format of values.
    pub values: Values,
    /// The mean pause between a reply and the next request.
    pub think_mean: Moment,
    /// Share of turns with several commands sent at once, in thousandths.
    pub burst_permille: u64,
    /// Share of commands that are blocks, in thousandths.
    pub block_permille: u64,
    /// Share of turns that first watch a key, in thousandths.
    pub watch_permille: u64,
    /// Share of single commands and parts of blocks that read, in thousandths.
    pub read_permille: u64,
    /// Share of turns in which the client disconnects, even if replies are pending, in thousandths.
    pub leave_permille: u64,
    /// Timeout for a reply.
    pub timeout: Moment,
    /// Number of workers, which exchange jobs. None if databases are cleared.
    pub workers: usize,
    /// Whether they send pipelines.
    pub pipelines_jobs: bool,
    /// Number of clients that push jobs across ranges. If there are any, the workers only take.
    pub producers: usize,
    /// Number of clients that follow changes. None if databases are cleared.
    pub watchers: usize,
    /// Number of clients that keep copies of what they read. None if databases are cleared.
    pub cachers: usize,
    /// Number of clients that publish messages. None if there are faults.
    pub publishers: usize,
    /// Number of clients that move money. None without cuts.
    pub bankers: usize,
    /// Number of clients that remove members in bulk.
    pub trimmers: usize,
    /// Number of clients that add items to sketches.
    pub sketchers: usize,
    /// Number of clients that change arrays.
    pub array_writers: usize,
    /// Number of clients that write time series.
    pub samplers: usize,
    /// Number of clients that search.
    pub searchers: usize,
    /// Number of clients that search for near vectors.
    pub seekers: usize,
    /// Number of clients that compete by the commands of Redis 8.
    pub contenders: usize,
    /// Number of clients that revoke rights, or try to get in by them.
    pub wardens: usize,
    /// Number of clients that overfill a cache database.
    pub flooders: usize,
    /// The client that stays below its quota. Flooders would replace that quota, and FLUSHALL would delete its keys.
    pub tenant: Option<super::Tenancy>,
    /// The clients that read their replies late.
    pub pausers: Vec<super::Pause>,
    /// Number of clients that ask for the lease on the backups. The first one also archives.
    pub archivers: usize,
    /// Number of clients that repeat their writes with KV.ONCE. None if databases are cleared.
    pub retriers: usize,
    /// Number of clients that set deadlines while the dates are wrong.
    pub timers: usize,
    /// The clients that check the reads of I/O threads.
    pub pollers: Vec<super::Role>,
    /// The clients that time their requests during an outage.
    pub probes: Vec<super::Probe>,
    /// Number of transactions that all clients begin before the end of the faults.
    pub transactions_max: usize,
}

impl Habits {
    /// Draws the habits of the clients whose history is checked. If they `clear` a database, it holds only their registers.
    pub fn draw(random: &mut Random, clear: bool) -> Habits {
        let mut habits = Habits::draw_freely(random);
        let registers_alone = random.permille(if clear { 375 } else { 80 });
        if registers_alone {
            (habits.counter_permille, habits.register_permille, habits.set_permille) = (0, 1000, 0);
        }
        if random.one_in(if clear { 3 } else { 6 }) || (clear && !registers_alone) {
            habits.register_db = *random.pick(&[1, 15]);
        }
        if clear {
            habits.clear_permille = *random.pick(&[50, 200]);
        }
        habits
    }

    fn draw_freely(random: &mut Random) -> Habits {
        Habits {
            keys: random.between(2, 6),
            others: random.between(1, 3),
            counter_permille: *random.pick(&[0, 100, 250]),
            register_permille: *random.pick(&[0, 200, 400]),
            set_permille: *random.pick(&[0, 100, 250]),
            expiry_permille: *random.pick(&[0, 300, 700]),
            life_ms_max: *random.pick(&[100, 1000, 6000]),
            detour_permille: *random.pick(&[0, 300, 700]),
            partial_permille: *random.pick(&[0, 250, 500]),
            range_permille: *random.pick(&[0, 20, 100]),
            scan_permille: *random.pick(&[0, 30, 100]),
            register_db: 0,
            clear_permille: 0,
            values: Values::draw(random),
            think_mean: *random.pick(&[30 * MILLI, 80 * MILLI, 200 * MILLI]),
            burst_permille: *random.pick(&[0, 100, 300, 600]),
            block_permille: *random.pick(&[0, 200, 500]),
            watch_permille: *random.pick(&[0, 50, 200]),
            read_permille: *random.pick(&[300, 500, 700]),
            leave_permille: *random.pick(&[0, 10, 40]),
            timeout: *random.pick(&[2 * SECOND, 7 * SECOND, 20 * SECOND]),
            workers: 0,
            pipelines_jobs: false,
            producers: 0,
            watchers: 0,
            cachers: 0,
            publishers: 0,
            bankers: 0,
            trimmers: 0,
            sketchers: 0,
            array_writers: 0,
            samplers: 0,
            searchers: 0,
            seekers: 0,
            contenders: 0,
            wardens: 0,
            flooders: 0,
            tenant: None,
            pausers: Vec::new(),
            archivers: 0,
            retriers: 0,
            timers: 0,
            pollers: Vec::new(),
            probes: Vec::new(),
            transactions_max: usize::MAX,
        }
    }

    /// The database that a key is in.
    pub(super) fn db(&self, key: Key) -> u8 {
        if key >= REGISTERS { self.register_db } else { 0 }
    }

    pub(super) fn is_string(&self, key: Key) -> bool {
        match key {
            REGISTERS.. => true,
            SETS..COUNTERS => false,
            _ => !self.values.collections,
        }
    }

    /// All possible keys.
    pub(super) fn all_keys(&self) -> impl Iterator<Item = Key> + use<> {
        let (lists, others) = (self.keys as Key, self.others as Key);
        (0..lists).chain(SETS..SETS + others).chain(COUNTERS..COUNTERS + others).chain(REGISTERS..REGISTERS + others)
    }
}

/// The operation that reads a key.
pub(super) fn reading(key: Key) -> MicroOp {
    match key {
        REGISTERS.. => MicroOp::Look { key, saw: None },
        COUNTERS.. => MicroOp::Count { key, value: None },
        SETS.. => MicroOp::Members { key, found: None },
        _ => MicroOp::Read { key, list: None },
    }
}
