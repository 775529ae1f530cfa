//! One node beside Redis with its modules, or beside another build. Both sync each write, and both are reached by a Unix socket.

use dstore_bench::clients::Clients;
use dstore_bench::report::Report;
use dstore_bench::{Run, in_turn, middle, options, usage};
use dstore_testkit::client::Reply;
use dstore_testkit::powerloss::Seeded;
use dstore_testkit::scratch::Scratch;

use super::corpus::{Corpus, Form, Request, TEXT_SCHEMA, VECTOR_SCHEMA, key};
use super::side::{CLIENTS, Side, count, lasting, shared_directory, text};
use super::{Results, Settings};

/// Requests of each kind whose answers are compared.
const COMPARED: usize = 20;
/// The two sides add the products of a distance in different orders.
const DISTANCE_TOLERANCE: f64 = 1e-5;

const PIPELINED: Clients = Clients { pipeline: 16, ..CLIENTS };
const SEARCHERS: Clients = Clients { connections: 16, ..CLIENTS };

type Row = (&'static str, Request, Clients);

/// Rows that share their servers. Writes come last, because the two sides differ after them.
struct Group {
    form: Form,
    /// The name of the row for the fill, and the schema.
    index: Option<(&'static str, &'static str)>,
    rows: &'static [Row],
}

const GROUPS: [Group; 3] = [
    Group {
        form: Form::Json,
        index: None,
        rows: &[
            ("json-get", Request::GetJson, CLIENTS),
            ("json-get-p16", Request::GetJson, PIPELINED),
            ("json-set", Request::Write(Form::Json), CLIENTS),
        ],
    },
    Group {
        form: Form::Hash,
        index: Some(("fill-text", TEXT_SCHEMA)),
        rows: &[
            ("tag", Request::Tag, SEARCHERS),
            ("word", Request::Word, SEARCHERS),
            ("words", Request::Words, SEARCHERS),
            ("phrase", Request::Phrase, SEARCHERS),
            ("write", Request::Write(Form::Hash), CLIENTS),
        ],
    },
    Group {
        form: Form::Vector,
        index: Some(("fill-vectors", VECTOR_SCHEMA)),
        rows: &[("knn", Request::Nearest, SEARCHERS)],
    },
];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    GROUPS.iter().flat_map(|group| group.rows).map(|row| row.0)
}

pub(super) fn run(settings: &Settings, results: &mut Results) -> anyhow::Result<()> {
    let mut report = Report::default();
    for group in &GROUPS {
        run_group(group, settings, &mut report, results)?;
    }
    if !report.names().is_empty() {
        println!("\n{} packages; medians of {} rounds", settings.corpus.len(), settings.rounds);
        report.print("dstore", if options::base().is_some() { "base" } else { "redis" });
    }
    for (at, name) in report.names().iter().enumerate() {
        results.ratios.push((format!("search-{name}"), middle(&report.rates(at))));
        results.ratios.push((format!("cpu-search-{name}"), middle(&report.cpus(at))));
    }
    Ok(())
}

fn run_group(group: &Group, settings: &Settings, report: &mut Report, results: &mut Results) -> anyhow::Result<()> {
    let rows = Vec::from_iter(group.rows.iter().filter(|row| settings.rows.contains(&row.0)));
    if rows.is_empty() {
        return Ok(());
    }
    let (scratch, corpus) = (Scratch::new("bench-search"), &settings.corpus);
    let shared = shared_directory(&scratch)?;
    let (mut ours, _dstore) = Side::dstore(&scratch, &[])?;
    let peer_scratch = Scratch::new("bench-search-peer");
    let (mut theirs, _peer) = match options::base() {
        Some(base) => Side::of_program(&peer_scratch, Some(&base), &[])?,
        None => Side::redis(&peer_scratch, shared.path())?,
    };
    let fill = |side: &mut Side| {
        group.index.map_or(Ok(()), |(_, schema)| side.create_index(schema))?;
        side.rest()?;
        side.fill(0..corpus.len(), |output, number| corpus.package(number).write(output, &key(number), group.form))
    };
    let filled = (fill(&mut ours)?, fill(&mut theirs)?);
    if let Some((name, _)) = group.index {
        let at = report.row(name);
        report.add(at, filled);
    }
    for row @ (name, request, _) in rows {
        let faults = compare(&ours, &theirs, *request, corpus)?;
        let (at, mut busiest) = (report.row(name), 0f64);
        for round in 0..settings.rounds {
            let turn = |side| measure(side, row, round as u64, settings);
            let ((our_run, our_share), (their_run, their_share)) = in_turn(round, || turn(&ours), || turn(&theirs))?;
            report.add(at, (our_run, their_run));
            busiest = busiest.max(our_share).max(their_share);
        }
        let (equal, percent) = (COMPARED - faults.len(), busiest * 100.0);
        println!("{name:<14}{equal} of {COMPARED} answers agree; the clients used up to {percent:.0} % of a core");
        results.faults.extend(faults);
    }
    Ok(())
}

/// One run, and the share of a core that its clients used.
fn measure(side: &Side, &(_, request, clients): &Row, seed: u64, settings: &Settings) -> anyhow::Result<(Run, f64)> {
    let own_cpu = || usage::cpu(&[std::process::id()]);
    let (before, mut random) = (own_cpu(), Seeded::new(seed));
    let requests = lasting(settings.during, |output| settings.corpus.request(output, request, &mut random));
    let run = side.measure(|| side.load(clients, matches!(request, Request::Write(_)), requests))?;
    Ok((run, (own_cpu() - before).div_duration_f64(settings.during)))
}

/// A line for each answer that differs.
fn compare(ours: &Side, theirs: &Side, request: Request, corpus: &Corpus) -> anyhow::Result<Vec<String>> {
    let (mut random, mut faults) = (Seeded::new(u64::MAX), Vec::new());
    for _ in 0..COMPARED {
        let mut packed = Vec::new();
        corpus.request(&mut packed, request, &mut random);
        let (ours, theirs) = (ours.ask(&packed)?, theirs.ask(&packed)?);
        let has_same_count = count(&ours) == count(&theirs) && count(&ours) > Some(0);
        let agrees = match request {
            Request::GetJson | Request::Write(_) => ours == theirs,
            // The two have different default scorers.
            Request::Word | Request::Words | Request::Phrase => has_same_count,
            Request::Tag => has_same_count && is_same_page(&page(&ours, "size"), &page(&theirs, "size")),
            Request::Nearest => has_same_count && is_same_page(&page(&ours, "distance"), &page(&theirs, "distance")),
        };
        if !agrees {
            let shown = packed.escape_ascii().to_string().replace("\\r\\n", " ");
            faults.push(format!("other answers, with counts {:?} and {:?}: {shown:.90}", count(&ours), count(&theirs)));
        }
    }
    Ok(faults)
}

/// The keys in a reply, each with the number that it is sorted by.
fn page(reply: &Reply, field: &str) -> Vec<(String, f64)> {
    let Reply::Array(items) = reply else { return Vec::new() };
    let row = |row: &[Reply]| {
        let [key, Reply::Array(fields)] = row else { return None };
        Some((text(key), text(fields.chunks(2).find(|pair| text(&pair[0]) == field)?.get(1)?).parse().ok()?))
    };
    items[1..].chunks(2).filter_map(row).collect()
}

/// Keys that tie may come in any order. Those that tie with the last one may be on the next page.
fn is_same_page(ours: &[(String, f64)], theirs: &[(String, f64)]) -> bool {
    let ties = |one: f64, other: f64| (one - other).abs() <= DISTANCE_TOLERANCE;
    let Some((_, last)) = theirs.last() else { return false };
    ours.len() == theirs.len()
        && ours.iter().zip(theirs).all(|((key, value), (_, expected))| {
            ties(*value, *expected) && (ties(*value, *last) || theirs.iter().any(|(other, _)| other == key))
        })
}
