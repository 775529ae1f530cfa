//! [`Results`]: prints the figures of each run, and judges them by the bounds.

use std::collections::BTreeMap;
use std::time::Duration;

use super::servers::Layout;
use super::trial::Figures;

const TURN_MS_MAX: u64 = 100;

/// The processor time may grow by this factor faster than the size: fifteen times for ten times the size.
const GROWTH_FACTOR_MAX: f64 = 1.5;
/// A shorter processor time counts as this one, since the other clients' work and the noise outweigh it.
const CPU_MIN: Duration = Duration::from_millis(20);

/// Where Redis stops another client for longer than this, that client should wait at most a tenth as long.
const REDIS_STOP_MIN: Duration = Duration::from_secs(1);
const WAIT_DIVISOR: u32 = 10;

/// One run of a case.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run {
    pub(super) case: String,
    pub(super) layout: Layout,
    pub(super) size: usize,
}

/// See the [module](self).
pub(super) struct Results {
    memory_bound_mib: f64,
    measured: BTreeMap<Run, Figures>,
    /// A line for each bound that was broken, and for each aim that was missed.
    pub(super) broken: Vec<String>,
    pub(super) missed: Vec<String>,
}

impl Results {
    pub(super) fn new(memory_bound_mib: f64) -> Results {
        Results { memory_bound_mib, measured: BTreeMap::new(), broken: Vec::new(), missed: Vec::new() }
    }

    pub(super) fn print_head() {
        let heads = ["seconds", "CPU s", "refusals", "elections", "turn ms", "peak MiB", "other ms", "writer ms"];
        println!("{:<34}{:>9}{:>7}{}", "case", "size", "ranges", heads.map(|head| format!("{head:>10}")).concat());
    }

    /// Takes in a run, or why it has no figures. Redis runs before the nodes, and smaller sizes before larger ones.
    pub(super) fn add(&mut self, run: Run, outcome: Result<Figures, String>) {
        let start = format!("{:<34}{:>9}{:>7}", run.case, run.size, run.layout.name());
        let name = format!("{} at {} in {}", run.case, run.size, run.layout.name());
        let figures = match outcome {
            Ok(figures) => figures,
            Err(why) => {
                println!("{start}  not measured: {why:.200}");
                return self.broken.extend((run.layout != Layout::Redis).then(|| format!("{name}: {why:.200}")));
            }
        };
        println!("{start}{}", columns(&figures, run.layout).map(|column| format!("{column:>10}")).concat());
        for (who, error) in refusals(&figures) {
            println!("    {who}: {error:.200}");
        }
        if run.layout != Layout::Redis {
            self.broken.extend(self.broken_bounds(&run, &figures).into_iter().map(|what| format!("{name}: {what}")));
            self.missed.extend(self.missed_aim(&run, &figures).map(|what| format!("{name}: {what}")));
        }
        self.measured.insert(run, figures);
    }

    /// The same run on Redis, if that has the command.
    fn of_redis(&self, run: &Run) -> Option<&Figures> {
        let redis = self.measured.get(&Run { layout: Layout::Redis, ..run.clone() })?;
        (!redis.refusal.as_ref().is_some_and(|error| error.contains("unknown command"))).then_some(redis)
    }

    fn broken_bounds(&self, run: &Run, figures: &Figures) -> Vec<String> {
        let excused = Vec::from_iter(self.of_redis(run).into_iter().flat_map(refusals).map(|(who, _)| who));
        let refused = refusals(figures).filter(|(who, _)| !excused.contains(who));
        let mut broken = Vec::from_iter(refused.map(|(who, error)| format!("{who} is refused: {error:.100}")));
        if figures.elections > 0 {
            broken.push(format!("{} elections", figures.elections));
        }
        if let Some(ms) = figures.longest_turn_ms.filter(|ms| *ms > TURN_MS_MAX) {
            broken.push(format!("a turn of up to {ms} ms"));
        }
        if figures.peak_memory_mib > self.memory_bound_mib {
            broken.push(format!("{:.0} MiB of memory", figures.peak_memory_mib));
        }
        let smaller = self.measured.range(Run { size: 0, ..run.clone() }..run.clone()).next_back();
        if let Some((smaller, less)) = smaller.filter(|(_, less)| less.refusal.is_none()) {
            let growth = figures.cpu.div_duration_f64(less.cpu.max(CPU_MIN));
            if growth > GROWTH_FACTOR_MAX * run.size as f64 / smaller.size as f64 {
                broken.push(format!("{growth:.1} times the processor time at {}", smaller.size));
            }
        }
        broken
    }

    fn missed_aim(&self, run: &Run, figures: &Figures) -> Option<String> {
        let (ours, theirs) = (figures.others.longest_wait, self.of_redis(run)?.others.longest_wait);
        (theirs > REDIS_STOP_MIN && ours > theirs / WAIT_DIVISOR)
            .then(|| format!("another client waits for {ours:.0?}, and for {theirs:.1?} with Redis"))
    }
}

/// The first error of each kind of client.
fn refusals(figures: &Figures) -> impl Iterator<Item = (&'static str, &String)> {
    let firsts = [
        ("the request", figures.refusal.as_ref()),
        ("another client", figures.others.refusals.first()),
        ("a writer", figures.writers.refusals.first()),
    ];
    firsts.into_iter().filter_map(|(who, error)| Some((who, error?)))
}

fn columns(figures: &Figures, layout: Layout) -> [String; 8] {
    let Figures { others, writers, .. } = figures;
    [
        format!("{:.2}", figures.took.as_secs_f64()),
        format!("{:.2}", figures.cpu.as_secs_f64()),
        format!("{}/{}/{}", figures.refusal.iter().len(), others.refusals.len(), writers.refusals.len()),
        if layout == Layout::Redis { "-".to_owned() } else { figures.elections.to_string() },
        figures.longest_turn_ms.map_or_else(|| "-".to_owned(), |ms| format!("<={}", ms.max(10))),
        format!("{:.0}", figures.peak_memory_mib),
        others.longest_wait.as_millis().to_string(),
        writers.longest_wait.as_millis().to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of bounds that these runs of one case break.
    fn broken<const N: usize>(runs: [(Layout, usize, Figures); N]) -> usize {
        let mut results = Results::new(100.);
        for (layout, size, figures) in runs {
            results.add(Run { case: "case".to_owned(), layout, size }, Ok(figures));
        }
        results.broken.len()
    }

    #[test]
    fn a_refusal_is_excused_only_by_a_redis_that_has_the_command() {
        let refused = |error: &str| Figures { refusal: Some(error.to_owned()), ..Figures::default() };
        let beside = |redis| broken([(Layout::Redis, 10, redis), (Layout::OneRange, 10, refused("ERR too large"))]);
        let redis = [Figures::default(), refused("ERR unknown command"), refused("ERR limit")];
        assert_eq!(redis.map(beside), [1, 1, 0]);
    }

    #[test]
    fn each_bound_is_checked_at_its_edge() {
        let at = |elections, ms, peak_memory_mib| {
            let figures = Figures { elections, longest_turn_ms: Some(ms), peak_memory_mib, ..Figures::default() };
            broken([(Layout::SixRanges, 10, figures)])
        };
        assert_eq!([at(0, 100, 100.), at(1, 150, 101.)], [0, 3]);
        let cpu = |seconds| Figures { cpu: Duration::from_secs(seconds), ..Figures::default() };
        let grown = |seconds| broken([(Layout::OneRange, 10, cpu(1)), (Layout::OneRange, 100, cpu(seconds))]);
        assert_eq!([15, 16].map(grown), [0, 1]);
    }
}
