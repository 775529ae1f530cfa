//! Creates the clients that a run's habits ask for. Each kind draws from the stream of its feature.

use super::Connected;
use crate::feature::Feature;
use crate::machine::ClusterSettings;
use crate::network::Machine as MachineId;
use crate::random::{Random, Streams};
use crate::workload::{
    Archiver, Archiving, ArrayWriter, Bank, Banker, Cache, Cacher, Client, Contend, Contender, Expire, Flood, Flooder,
    Habits, Pauser, Poll, Poller, Prober, Produce, Producer, Publish, Publisher, Retrier, Retry, Sample, Sampler,
    Search, Searcher, Seek, Seeker, Sketch, Sketcher, Tenant, Timer, Trim, Trimmer, Visitor, Ward, Warden, Watch,
    Watcher, Work, Worker, WriteArrays,
};

/// The clients while they are created.
struct Crowd<'a> {
    clients: Vec<Connected>,
    founders: Vec<MachineId>,
    streams: &'a mut Streams,
}

impl Crowd<'_> {
    /// Adds `count` clients. `new` gets a generator, the machines to begin with, and the client's number among its kind.
    fn add<V: Visitor + 'static>(
        &mut self,
        feature: Feature,
        count: usize,
        new: impl Fn(Random, Vec<MachineId>, usize) -> V,
    ) {
        for number in 0..count {
            let random = self.streams.of(feature.name()).fork();
            self.clients.push(Connected::new(new(random, self.founders.clone(), number)));
        }
    }

    /// Adds the kinds of clients whose results are checked separately, at most `most` of each.
    fn add_visitors(&mut self, habits: &Habits, has_moves: bool, most: usize) {
        let cache = if has_moves { Cache::roaming } else { Cache::blank };
        let work = if habits.producers.min(most) > 0 { Work::taking } else { Work::busy };
        self.add(Feature::Workers, habits.workers.min(most), |random, at, _| {
            Worker::new(random, at, work().with_pipelines(habits.pipelines_jobs))
        });
        self.add(Feature::Producers, habits.producers.min(most), |random, at, _| {
            Producer::new(random, at, Produce::default())
        });
        self.add(Feature::Watchers, habits.watchers.min(most), |random, at, _| {
            Watcher::new(random, at, Watch::blank())
        });
        self.add(Feature::Cachers, habits.cachers.min(most), |random, at, _| Cacher::new(random, at, cache()));
        self.add(Feature::Calm, habits.publishers.min(most), |random, at, _| {
            Publisher::new(random, at, Publish::default())
        });
        self.add(Feature::Bank, habits.bankers.min(most), |random, at, _| {
            Banker::new(random, at, Bank::new(habits.timers == 0))
        });
        self.add(Feature::Trimmer, habits.trimmers.min(most), |random, at, _| {
            Trimmer::new(random, at, Trim::default())
        });
        self.add(Feature::Contenders, habits.contenders.min(most), |random, at, _| {
            Contender::new(random, at, Contend::default())
        });
        self.add(Feature::Wardens, habits.wardens.min(most), |random, at, number| {
            Warden::new(random, at, Ward::new(number == 0))
        });
        self.add(Feature::Flooders, habits.flooders.min(most), |random, at, _| {
            Flooder::new(random, at, Flood::default())
        });
        self.add(Feature::Searchers, habits.searchers.min(most), |random, at, _| {
            Searcher::new(random, at, Search::default())
        });
        self.add(Feature::Seekers, habits.seekers.min(most), |random, at, number| {
            Seeker::new(random, at, Seek::new(number))
        });
        self.add(Feature::Sketchers, habits.sketchers.min(most), |random, at, _| {
            Sketcher::new(random, at, Sketch::default())
        });
        self.add(Feature::ArrayWriters, habits.array_writers.min(most), |random, at, _| {
            ArrayWriter::new(random, at, WriteArrays::default())
        });
        self.add(Feature::Samplers, habits.samplers.min(most), |random, at, _| {
            Sampler::new(random, at, Sample::default())
        });
    }

    /// Adds the clients whose tasks the habits name one by one.
    fn add_tasks(&mut self, habits: &Habits) {
        self.add(Feature::IoThreads, habits.pollers.len(), |random, at, number| {
            Poller::new(random, at, Poll::new(habits.pollers[number]))
        });
        self.add(Feature::Outage, habits.probes.len(), |random, _, number| {
            let probe = &habits.probes[number];
            Prober::new(random, vec![probe.machine], probe.clone())
        });
        if let Some(task) = &habits.tenant {
            self.add(Feature::Tenant, 1, |random, at, _| Tenant::new(random, at, task.clone()));
        }
        self.add(Feature::Pausers, habits.pausers.len(), |random, at, number| {
            Pauser::new(random, at, habits.pausers[number].clone())
        });
        self.add(Feature::Archiver, habits.archivers, |random, at, number| {
            Archiver::new(random, at, Archiving::new(number > 0))
        });
        self.add(Feature::Retriers, habits.retriers, |random, at, _| Retrier::new(random, at, Retry::default()));
        self.add(Feature::WrongDate, habits.timers, |random, at, number| Timer::new(random, at, Expire::new(number)));
    }
}

/// The clients that begin with the run. `clients_max` bounds each kind that has a count.
pub(super) fn first_clients(
    settings: &ClusterSettings,
    habits: &Habits,
    clients_max: usize,
    streams: &mut Streams,
) -> Vec<Connected> {
    let founders = Vec::from_iter(0..settings.founders);
    let random = streams.of("clients");
    let count = (random.between(3, 6) as usize).min(clients_max);
    let client = |_| Connected::new(Client::new(random.fork(), habits.clone(), founders.clone()));
    let mut crowd = Crowd { clients: (0..count).map(client).collect(), founders, streams };
    crowd.add_visitors(habits, settings.has_moves, clients_max);
    crowd.add_tasks(habits);
    crowd.clients
}
