//! Clients at all nodes of a cluster. An error or a missing value ends the benchmark.

use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_load::{Histogram, LoadGenerator, Target, run_load};
use dstore_testkit::client::pack;
use dstore_testkit::process::PATIENCE;

/// How the clients send their requests.
#[derive(Clone, Copy, Debug)]
pub struct Clients {
    /// At all nodes together.
    pub connections: usize,
    /// Requests that each connection has under way.
    pub pipeline: usize,
    /// The one command that each connection sends first, such as `KV.ORDER KEY`. Spaces separate its words.
    pub greeting: Option<&'static str>,
}

impl Clients {
    /// `request` appends one request, or returns false to end the run. Returns the latencies.
    ///
    /// # Errors
    ///
    /// A connection breaks, or a reply is an error or has no value.
    pub fn run(self, nodes: &[impl ToString], request: impl FnMut(&mut Vec<u8>) -> bool) -> anyhow::Result<Histogram> {
        let addresses = nodes.iter().map(ToString::to_string).collect();
        let mut target = Target { addresses, tls: None, greeting: Vec::new() };
        if let Some(line) = self.greeting {
            pack(&mut target.greeting, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        }
        let mut run = Run { request, latencies: Histogram::default(), heard: Instant::now() };
        run_load(&target, self.connections, self.pipeline, &mut run)?;
        Ok(run.latencies)
    }
}

struct Run<F> {
    request: F,
    latencies: Histogram,
    heard: Instant,
}

impl<F: FnMut(&mut Vec<u8>) -> bool> LoadGenerator for Run<F> {
    fn next_requests(&mut self, output: &mut Vec<u8>, most: usize) -> usize {
        (0..most).take_while(|_| (self.request)(output)).count()
    }

    fn on_replies(&mut self, took: Duration, requests: usize) {
        self.heard = Instant::now();
        self.latencies.add(took, requests as u64);
    }

    fn on_error_reply(&mut self, reply: &str) -> anyhow::Result<()> {
        bail!("the server answered: {reply}")
    }

    fn on_requests_lost(&mut self, why: anyhow::Error, _: usize) -> anyhow::Result<()> {
        Err(why)
    }

    fn should_continue(&mut self) -> bool {
        self.heard.elapsed() < PATIENCE
    }
}
