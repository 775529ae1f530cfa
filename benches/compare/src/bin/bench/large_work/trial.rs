//! Runs one case once: the large request, beside clients of other keys and writers of the same key, while deadlines pass.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use dstore_testkit::client::Reply;

use super::connection::{Connection, Request};
use super::servers::Servers;
use super::table::{Case, RESULT_KEY, Section};
use crate::commands::template::Template;
use crate::commands::values::Values;

/// One deadline passes in each interval, for a minute at most. At most one member in twenty gets one.
const DEADLINE_INTERVAL_MS: u128 = 4;
const DEADLINES_MAX: usize = 15_000;
const MEMBERS_PER_DEADLINE: usize = 20;

/// What a client of other keys sends, in turns. There is one at each node.
const OTHER_REQUESTS: [&str; 2] = ["SET other:%10r v", "GET other:%10r"];
const WRITERS: usize = 3;
/// The pause of each of these clients between two requests.
const PAUSE: Duration = Duration::from_millis(10);

/// The clients go on for so long after the request, so that its cleanup counts.
const AFTERWARDS: Duration = Duration::from_secs(1);

/// The codes of errors that a writer deserves, once the large request has removed or replaced its key.
const DESERVED_CODES: [&str; 2] = ["ERR", "WRONGTYPE"];

/// What was measured.
#[derive(Clone, Default)]
pub(super) struct Figures {
    pub(super) took: Duration,
    /// The processor time of all servers, until each has applied the request.
    pub(super) cpu: Duration,
    /// The large request's error.
    pub(super) refusal: Option<String>,
    pub(super) others: Bystanders,
    pub(super) writers: Bystanders,
    pub(super) elections: u64,
    /// An upper bound, or zero for short turns. None if the server does not tell.
    pub(super) longest_turn_ms: Option<u64>,
    pub(super) peak_memory_mib: f64,
}

/// What a group of clients has noticed.
#[derive(Clone, Default)]
pub(super) struct Bystanders {
    pub(super) longest_wait: Duration,
    pub(super) refusals: Vec<String>,
}

impl Bystanders {
    fn merge(mut self, other: Bystanders) -> Bystanders {
        self.longest_wait = self.longest_wait.max(other.longest_wait);
        self.refusals.extend(other.refusals);
        self
    }
}

pub(super) fn run(servers: &Servers, section: &Section, case: &Case) -> anyhow::Result<Figures> {
    let (mut client, mut values) = (servers.connect(0)?, Values::new(section.size, section.size));
    client.call(&format!("DEL {RESULT_KEY}"))?;
    if let Some(preparation) = &case.preparation {
        let reply = client.require(&Request::of(&mut values, preparation, 0)).context("the preparation")?;
        values.kept = last_word(reply);
    }
    let request = Request::of(&mut values, &case.request, 0);
    servers.wait_for_rest()?;
    set_deadlines(&mut client, section).context("the deadlines")?;
    servers.wait_until_applied()?;
    servers.reset_peak_memory()?;

    let (before, is_over) = (servers.counters()?, &AtomicBool::new(false));
    let others = &OTHER_REQUESTS.map(|text| Template::parse(text, section.size));
    let writes = std::slice::from_ref(&section.writer);
    let figures = std::thread::scope(|scope| {
        let start = |count: usize, templates| {
            let clients = (0..count).map(|at| (at, servers.connect(at)));
            Vec::from_iter(clients.map(|client| scope.spawn(move || stand_by(client, section, templates, is_over))))
        };
        let groups = [start(servers.len(), &others[..]), start(WRITERS, writes)];
        let measured = measure(servers, &mut client, &request);
        std::thread::sleep(AFTERWARDS);
        is_over.store(true, Ordering::Relaxed);
        let [others, mut writers] = groups.map(|group| {
            let results = group.into_iter().map(|client| client.join().expect("a client does not panic"));
            results.fold(Bystanders::default(), Bystanders::merge)
        });
        writers.refusals.retain(|error| !is_deserved(error));
        measured.map(|measured| Figures { others, writers, ..measured })
    })?;
    let after = servers.counters()?;
    Ok(Figures {
        elections: after.elections_since(&before),
        longest_turn_ms: after.longest_turn_ms_since(&before),
        peak_memory_mib: servers.peak_memory_mib(),
        ..figures
    })
}

fn measure(servers: &Servers, client: &mut Connection, request: &Request) -> anyhow::Result<Figures> {
    let (cpu, begun) = (servers.cpu()?, Instant::now());
    let answer = client.ask(request);
    let took = begun.elapsed();
    let refusal = answer.map_or_else(|error| Some(no_reply(&error)), |answer| answer.error);
    servers.wait_until_applied()?;
    Ok(Figures { took, cpu: servers.cpu()? - cpu, refusal, ..Figures::default() })
}

/// Gives deadlines to members that are spread evenly over the data. Every case uses the same members, so the data does not dwindle.
fn set_deadlines(client: &mut Connection, section: &Section) -> anyhow::Result<()> {
    let count = (section.size / MEMBERS_PER_DEADLINE).clamp(1, DEADLINES_MAX);
    let now_ms = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
    let (mut request, mut values) = (Request::default(), Values::new(section.size, section.size));
    // The earliest deadlines are sent last, so that they do not compete with the others.
    for at in (0..count).rev() {
        values.kept = (now_ms + (at as u128 + 1) * DEADLINE_INTERVAL_MS).to_string().into_bytes();
        request.push(&mut values, &section.deadline, at * (section.size / count));
    }
    client.require(&request).map(drop)
}

/// Sends these requests in turns to one server, until the case is over or the connection breaks.
fn stand_by(
    (number, client): (usize, std::io::Result<Connection>),
    section: &Section,
    templates: &[Template],
    is_over: &AtomicBool,
) -> Bystanders {
    let (mut noticed, mut values) = (Bystanders::default(), Values::new(section.size, section.size));
    let ended = client.and_then(|mut client| {
        for template in templates.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let (request, sent) = (Request::of(&mut values, template, number), Instant::now());
            let answer = client.ask(&request);
            noticed.longest_wait = noticed.longest_wait.max(sent.elapsed());
            noticed.refusals.extend(answer?.error);
            std::thread::sleep(PAUSE);
        }
        Ok(())
    });
    noticed.refusals.extend(ended.err().as_ref().map(no_reply));
    noticed
}

fn no_reply(error: &std::io::Error) -> String {
    format!("NOREPLY {error}")
}

/// Whether a writer's error is about its data. The errors of modules have no code.
fn is_deserved(error: &str) -> bool {
    let code = error.split(' ').next().unwrap_or_default();
    DESERVED_CODES.contains(&code) || !code.bytes().all(|byte| byte.is_ascii_uppercase())
}

/// The last string or number of a reply.
fn last_word(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Bulk(bytes) => bytes,
        Reply::Integer(number) => number.to_string().into_bytes(),
        Reply::Array(mut replies) => replies.pop().map(last_word).unwrap_or_default(),
        Reply::Simple(_) | Reply::Error(_) | Reply::Null => Vec::new(),
    }
}
