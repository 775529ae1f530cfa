//! `dstore backup --follow` under load, through a proxy that fails at random, and completely for `BUCKET_OUTAGE_SECONDS`. Each restore must
//! have exactly what was acknowledged until its time.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dstore_e2e::connect;
use dstore_testkit::cluster::Plan;
use dstore_testkit::process::{Server, run};
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;
use redis::Commands;

use super::http::{error, serve};
use super::keys;
use super::program::{Following, dstore, restore};
use super::service::Service;
use crate::backup::{FILES, next_millisecond};

const PLACE: &str = "s3://backups/outage";
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    ErrorBehind200,
    Status503,
    CutRequest,
    /// The service has done its work.
    CutAnswer,
}

#[derive(Default)]
struct Faults {
    is_down: bool,
    /// Whether the last attempt of a request has failed. Outside the outage, every other one does.
    has_failed: HashMap<String, bool>,
    counts: BTreeMap<Fault, usize>,
}

fn proxy(port: u16, faults: Arc<Mutex<Faults>>) -> String {
    let random = Mutex::new(Random(seed()));
    serve(move |request| {
        let mut faults = faults.lock().unwrap();
        let is_down = faults.is_down;
        let fails = faults.has_failed.entry(format!("{} {}", request.method, request.target)).or_default();
        *fails = is_down || !*fails;
        let kinds = [Fault::ErrorBehind200, Fault::Status503, Fault::CutRequest, Fault::CutAnswer];
        let fault = fails.then(|| kinds[random.lock().unwrap().below(if is_down { 3 } else { 4 }) as usize]);
        if let Some(fault) = fault {
            *faults.counts.entry(fault).or_default() += 1;
        }
        drop(faults);
        match fault {
            None => request.forward(port),
            Some(Fault::ErrorBehind200) => error(200, "InternalError"),
            Some(Fault::Status503) => error(503, "SlowDown"),
            Some(Fault::CutRequest) => Vec::new(),
            Some(Fault::CutAnswer) => {
                let mut answer = request.forward(port);
                answer.truncate(answer.len().saturating_sub(10));
                answer
            }
        }
    })
}

/// What the cluster has acknowledged: strings, and the list `order` with the number of each transaction.
#[derive(Clone, Default)]
struct Model {
    strings: BTreeMap<String, String>,
    transactions: u64,
}

impl Model {
    fn write(&mut self, connection: &mut redis::Connection, random: &mut Random) {
        let [deleted, set] = [(); 2].map(|()| format!("key:{}", random.below(2000)));
        let value = random.below(u64::MAX).to_string().repeat(20);
        let mut transaction = redis::pipe();
        transaction
            .atomic()
            .del(&deleted)
            .set(&set, &value)
            .rpush("order", self.transactions)
            .exec(connection)
            .unwrap();
        self.strings.remove(&deleted);
        self.strings.insert(set, value);
        self.transactions += 1;
    }

    fn check(&self, server: &Server, said: &str) {
        let mut connection = connect(server.address());
        let order: Vec<u64> = connection.lrange("order", 0, -1).unwrap();
        assert!(order.iter().copied().eq(0..self.transactions), "{} of {}: {said}", order.len(), self.transactions);
        let names: Vec<_> = self.strings.keys().collect();
        let values: Vec<String> = redis::cmd("MGET").arg(names).query(&mut connection).unwrap();
        assert!(values.iter().eq(self.strings.values()), "{said}");
        assert_eq!(keys(server), values.len() + 1);
        assert!(said.replace(',', "").contains(&format!("restored: {} keys", values.len() + 1)), "{said}");
    }
}

#[test]
fn every_restore_has_what_was_acknowledged_until_its_time() {
    let long: Option<u64> = std::env::var("BUCKET_OUTAGE_SECONDS").ok().map(|text| text.parse().unwrap());
    let (service, mut cluster) = (Service::shared(), Plan::new("bucket-outage").flags(&FILES).start());
    let (faults, node) = (Arc::<Mutex<Faults>>::default(), cluster.address(cluster.leader()));
    let proxy = proxy(service.port(), faults.clone());
    let (mut connection, mut random, mut model) = (connect(node), Random(seed()), Model::default());
    (0..20).for_each(|_| model.write(&mut connection, &mut random));
    let mut command = dstore(&proxy, &["backup", PLACE]);
    // A short outage must outlast the retries of a request too.
    command.envs(long.is_none().then_some(("AWS_MAX_ATTEMPTS", "2")));
    let mut following = Following::start(cluster.scratch(), &mut command, node);
    let phases = match long {
        Some(seconds) => [(false, 30, 3), (true, seconds, 12), (false, 30, 3)],
        None => [(false, 1, 1), (true, 11, 1), (false, 1, 1)],
    };
    let mut states = Vec::new();
    for (is_down, seconds, restores) in phases {
        faults.lock().unwrap().is_down = is_down;
        for _ in 0..restores {
            let until = Instant::now() + Duration::from_secs(seconds) / restores;
            while Instant::now() < until {
                model.write(&mut connection, &mut random);
                thread::sleep(WRITE_INTERVAL);
            }
            states.push((next_millisecond(&mut connection), model.clone()));
            following.wait("it reports the outage", |said| !is_down || said.contains("cannot write"));
        }
    }
    model.write(&mut connection, &mut random);
    let said = following.stop().unwrap();
    let stopped = said.split_once("stopped: everything until ").unwrap().1.trim_end_matches(" is archived\n");
    cluster.kill_all();

    print!("{}", run(&mut dstore(&proxy, &["backup", "verify", PLACE]), b""));
    let listed = run(&mut dstore(&proxy, &["backup", "list", PLACE]), b"");
    assert!(listed.lines().count() == 1 && listed.ends_with(&format!(" to {stopped}\n")), "{listed}");
    for (time, state) in &states {
        let (server, said) = restore(cluster.scratch(), &proxy, &[PLACE, "--to", time]);
        state.check(&server, &said);
        assert!(said.contains(&format!("{time} UTC is restored")), "{said}");
    }
    let (server, said) = restore(cluster.scratch(), &proxy, &[PLACE]);
    model.check(&server, &said);
    assert!(said.contains(&format!("{stopped} is restored")), "{said}");
    let counts = &faults.lock().unwrap().counts;
    println!(
        "{listed}{said}{} transactions, {} exact restores, faults: {counts:?}",
        model.transactions,
        states.len() + 1
    );
}
