//! The clients of a simulation: they append tokens to lists and read them, in single commands, pipelines, blocks and
//! under WATCH, using the real protocol on any node. They also increment counters, put tokens into registers, which
//! expire, read ranges of keys, scan all keys, and clear databases.
//!
//! [`Client`] is a pure state machine: its input is received data, the end of its connection and the time; its output is to
//! connect, send and close. Requests and answers are recorded by the [`Recorder`], whose history the checker examines.
//!
//! [`Worker`]s exchange jobs and wait for them; [`Watcher`]s follow changes; [`Cacher`]s keep copies; [`Publisher`]s send messages.
//! [`Banker`]s move money between ranges; [`Poller`]s keep I/O threads reading; [`Trimmer`]s remove in bulk; [`Contender`]s compete for a lock.
//! [`Sketcher`]s fill Bloom filters and the other sketches, [`ArrayWriter`]s change arrays, and [`Sampler`]s write time series.
//! [`Flooder`]s overfill a cache database, and a [`Tenant`] stays below its quota.
//! [`Warden`]s revoke rights, and try to get in by them. [`Producer`]s push jobs across ranges.
//! [`Prober`]s time their requests during an outage. [`Searcher`]s search for documents that move between tags, and [`Seeker`]s for near vectors.
//! [`Pauser`]s read their replies late. An [`Archiver`] follows the logs. [`Retrier`]s repeat writes with KV.ONCE.
//! [`Timer`]s set deadlines while all dates are wrong.
//! Their results are checked separately.
//!
//! A client records exactly what it knows: a command without a reply has an unknown outcome, also after `-UNCERTAIN`.
//! After `-NOQUORUM not executed` a command must not have had any effect, and the checker verifies that.

mod answers;
pub(crate) mod archiver;
mod array_writer;
mod banker;
mod cacher;
mod caller;
mod client;
mod contender;
mod cuts;
mod flooder;
mod habits;
mod jobs;
mod pauser;
mod poller;
mod prober;
mod producer;
mod publisher;
mod recorder;
mod request;
pub(crate) mod retrier;
mod sampler;
mod scan;
mod searcher;
mod seeker;
mod sightings;
mod sketcher;
pub(crate) mod tenant;
mod tenures;
pub(crate) mod timer;
mod trimmer;
mod values;
mod visitor;
mod warden;
mod watcher;
mod worker;

pub use archiver::{Archiver, Archiving};
pub use array_writer::{ArrayWriter, WriteArrays};
pub use banker::{Bank, Banker};
pub use cacher::{Cache, Cacher};
pub use client::Client;
pub use contender::{Contend, Contender};
pub use cuts::{all_places, draw_cuts};
pub(crate) use flooder::DB as FLOODED_DB;
pub use flooder::{Flood, Flooder};
pub use habits::Habits;
pub use jobs::Jobs;
pub use pauser::{Pause, Pauser};
pub use poller::{Poll, Poller, Role};
pub use prober::{Probe, Prober, Reach};
pub use producer::{Produce, Producer};
pub use publisher::{Publish, Publisher};
pub use recorder::Recorder;
pub use retrier::{Retrier, Retry};
pub use sampler::{Sample, Sampler};
pub use searcher::{Search, Searcher};
pub use seeker::{ListSearches, Seek, Seeker};
pub use sightings::Sightings;
pub use sketcher::{Sketch, Sketcher};
pub use tenant::{Tenancy, Tenant};
pub use timer::{Expire, Timer};
pub use trimmer::{Trim, Trimmer};
pub use values::Values;
pub use visitor::{ClientAction, Visitor};
pub use warden::{Ward, Warden};
pub use watcher::{Watch, Watcher};
pub use worker::{Work, Worker};
