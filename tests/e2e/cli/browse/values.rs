//! The page of a key of every type, and the chart of a time series, in Chromium.

use std::collections::BTreeSet;

use dstore_e2e::browser::Browser;
use dstore_storage::layout::head::Kind;
use dstore_testkit::client::Reply;
use dstore_testkit::process::until;
use serde_json::json;

use super::Site;

const HOUR_MS: u64 = 3_600_000;

fn start() -> (Site, Browser) {
    let mut site = Site::start(1);
    until("the feature level", || {
        matches!(site.client.call(&[b"TS.CREATE", b"first"]), Ok(Reply::Simple(_))).then_some(())
    });
    let mut browser = Browser::open(site.cluster.scratch());
    browser.set_width(1280);
    browser.go_to(&format!("http://{}/data", site.console));
    (site, browser)
}

/// Opens a key, or the part of it that `options` name. The page shows its own errors as a problem.
fn open(browser: &mut Browser, key: &str, options: &str) {
    browser.evaluate(&format!("document.querySelector('#detail h1')?.remove(); location.hash = 'key={key}{options}'"));
    browser.wait_for(&format!("document.querySelector('#detail h1 code')?.textContent == '{key}'"));
    assert_eq!(browser.evaluate("document.querySelector('#detail .problem')?.textContent"), json!(null), "{key}");
}

/// The commands that make a value, and the text of its table or its text.
fn example(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::String => ("SET KEY word", "word"),
        Kind::Hash => ("HSET KEY field word", "field word"),
        Kind::List => ("RPUSH KEY one two", "0 one 1 two"),
        Kind::Set => ("SADD KEY 7", "7"),
        Kind::SortedSet => ("ZADD KEY 1.5 word", "0 word 1.5"),
        Kind::Stream => ("XADD KEY 7-1 field word", "7-1 field word"),
        Kind::Json => ("JSON.SET KEY $ [1]", "[ 1 ]"),
        Kind::Suggestions => ("FT.SUGADD KEY word 1", "word"),
        Kind::VectorSet => ("VADD KEY VALUES 2 3 4 word NOQUANT", "word 3, 4"),
        Kind::BloomFilter => ("BF.RESERVE KEY 0.01 2000 NONSCALING;BF.ADD KEY word", "Capacity 2,000"),
        Kind::CuckooFilter => ("CF.ADD KEY word", "Number of items inserted 1"),
        Kind::CountMin => ("CMS.INITBYDIM KEY 20 3;CMS.INCRBY KEY word 1234", "width 20 depth 3 count 1,234"),
        Kind::TopK => ("TOPK.RESERVE KEY 3;TOPK.ADD KEY word word other", "word 2 other 1"),
        Kind::TDigest => ("TDIGEST.CREATE KEY;TDIGEST.ADD KEY 2.5", "0.99 2.5"),
        Kind::Array => ("ARSET KEY 0 one;ARSET KEY 18446744073709551613 two", "0 one 18,446,744,073,709,551,613 two"),
        Kind::TimeSeries => ("TS.ADD KEY 1700000000000000001 2.5", "1700000000000000001 2.5"),
    }
}

fn assert_value(browser: &mut Browser, expected: &str) {
    let shown = browser.evaluate(r"document.querySelector('#detail :is(tbody, pre)').innerText.replace(/\s+/g, ' ')");
    let shown = shown.as_str().unwrap();
    assert!(
        shown.contains(expected) && !shown.contains("NaN") && !shown.contains("undefined"),
        "{shown} for {expected}"
    );
}

#[test]
fn a_key_of_every_type_shows_its_value() {
    let (mut site, mut browser) = start();
    for &kind in Kind::ALL {
        let (commands, expected) = example(kind);
        for command in commands.split(';') {
            site.call(command.replace("KEY", kind.name()));
        }
        open(&mut browser, kind.name(), "");
        assert_value(&mut browser, expected);
    }
    for (kind, part, expected) in [
        (Kind::BloomFilter, "word", "word 1"),
        (Kind::CuckooFilter, "other", "other 0"),
        (Kind::CountMin, "word", "word 1,234"),
        (Kind::Array, "18446744073709551613", "two"),
    ] {
        open(&mut browser, kind.name(), &format!("&part={part}"));
        assert_value(&mut browser, expected);
    }
}

/// What the chart of a series has.
struct Chart {
    lines: u64,
    dots: u64,
    labels: Vec<String>,
}

fn chart(site: &mut Site, browser: &mut Browser, key: &str, samples: impl IntoIterator<Item = (u64, f64)>) -> Chart {
    let samples = samples.into_iter().map(|(ms, value)| format!(" {key} {} {value:e}", 1_700_000_000_000 + ms));
    site.call(format!("TS.CREATE {key}"));
    site.call(format!("TS.MADD{}", String::from_iter(samples)));
    open(browser, key, "");
    browser.wait_for("document.querySelector('#detail .plot .grid')");
    let all = |selector: &str| format!("[...document.querySelectorAll('#detail .plot {selector}')]");
    let is_inside = "(it) => { const [box, plot] = [it, it.ownerSVGElement].map((it) => it.getBoundingClientRect());
        return box.width > 4 && box.left > plot.left - 4 && box.top > plot.top - 4 && box.bottom < plot.bottom + 4 }";
    assert_eq!(browser.evaluate(&format!("{}.every({is_inside})", all(":is(.line, .point, .tick)"))), true, "{key}");
    let [lines, dots] =
        [".line", ".point"].map(|it| browser.evaluate(&format!("{}.length", all(it))).as_u64().unwrap());
    let labels = browser.evaluate(&format!("{}.map((it) => it.textContent)", all(".tick")));
    let labels: Vec<String> = serde_json::from_value(labels).unwrap();
    assert!(labels.len() > 1 && BTreeSet::from_iter(&labels).len() == labels.len(), "{key}: {labels:?}");
    Chart { lines, dots, labels }
}

#[test]
fn a_chart_shows_gaps_single_samples_and_small_changes_of_large_values() {
    let (mut site, mut browser) = start();
    let mut chart = |key, samples: Vec<(u64, f64)>| chart(&mut site, &mut browser, key, samples);
    let minutes = |hour: u64| (0..60).map(move |minute| (hour * HOUR_MS + minute * 60_000, minute as f64));
    let failing = (0..20).map(|second| (second * 1000, if (8..10).contains(&second) { f64::NAN } else { 1.0 }));
    let days = (0..2_000).filter(|hour| !(900..923).contains(hour)).map(|hour| (hour * HOUR_MS, 1.0));
    for (key, samples, lines, dots) in [
        ("gap", Vec::from_iter(minutes(0).chain(minutes(24))), 2, 0),
        ("day", days.collect(), 2, 0),
        ("failing", failing.collect(), 2, 0),
        ("sparse", vec![(0, 1.0), (HOUR_MS, 2.0), (3 * HOUR_MS, 1.0), (4 * HOUR_MS, 5.0)], 1, 0),
        ("late", minutes(0).chain([(24 * HOUR_MS, 3.0)]).collect(), 1, 1),
        ("single", vec![(0, 12e6)], 0, 1),
        ("zero", vec![(0, 0.0)], 0, 1),
        ("counter", vec![(0, 1e15), (1000, 1e15 + 1.0)], 1, 0),
        ("tiny", vec![(0, 1.00001e-9), (1000, 1.00002e-9)], 1, 0),
        ("extreme", vec![(0, f64::MIN), (1000, f64::MAX)], 1, 0),
    ] {
        let chart = chart(key, samples);
        assert_eq!((chart.lines, chart.dots), (lines, dots), "{key}");
    }
    let labels = chart("large", vec![(0, 12_000_003.0), (1000, 12_000_027.0)]).labels;
    assert_eq!(labels, ["12,000,000", "12,000,010", "12,000,020", "12,000,030"]);
}
