//! [`Shape`]: the requests of real applications, and clients that repeat one of them.
//!
//! A connection sends all commands of a shape at once, reads all replies, and begins again. That counts as one request.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::bail;
use dstore_load::{Histogram, LoadGenerator, NULL_REPLY_DESCRIPTION, Target, run_load};
use dstore_testkit::client::pack;
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::process::PATIENCE;

/// The number of values that `%h` can have.
pub(crate) const HOT_KEYS: usize = 4;
const VALUE_BYTES: usize = 100;

/// A script that moves money, and may decide not to.
const PAY: &str = "if tonumber(redis.call('GET', KEYS[1]) or 1e9) < -1e9 then return 0 end \
    redis.call('DECRBY', KEYS[1], 7) return redis.call('INCRBY', KEYS[2], 7)";
/// A script that takes a job, and writes to a key that it has not named, as BullMQ does.
const TAKE_JOB: &str = "local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[2]) \
    if id then redis.call('HSET', 'job:' .. id, 'state', 'active') redis.call('LREM', KEYS[2], -1, id) end return id";

/// One request of an application. In the words of its commands, these stand for something else:
///
/// - `%k` is a random number below the number of keys, and `%s` is one such number for the whole request;
/// - `%h` is a random number below [`HOT_KEYS`];
/// - `%v` is a value that differs each time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shape {
    pub(crate) name: &'static str,
    commands: Vec<Vec<&'static str>>,
    /// Whether its connections keep the order only for each key.
    is_by_key: bool,
    /// A string that most of its requests write.
    pub(crate) hot_key: Option<&'static str>,
    /// The blocking command by which workers take what it pushes.
    pub(crate) workers: Option<&'static str>,
}

/// All shapes. A shape that reads `cache:%k` expects each of these keys to have a value.
pub(crate) fn all() -> Vec<Shape> {
    let words = |line: &'static str| Vec::from_iter(line.split(' '));
    let pay = |from, to| vec!["EVAL", PAY, "2", from, to];
    let plain = |name, commands| Shape { name, commands, ..Shape::default() };
    let paying = |name, commands| Shape { hot_key: Some("account:0"), ..plain(name, commands) };
    vec![
        Shape::of("get", "GET cache:%k"),
        Shape::of("set", "SET cache:%k %v"),
        Shape::of("set-ex", "SET cache:%k %v EX 86400"),
        plain("mset", vec![[vec!["MSET"], ["cache:%k", "%v"].repeat(20)].concat()]),
        plain("mget", vec![[vec!["MGET"], vec!["cache:%k"; 20]].concat()]),
        plain("pipe-get", vec![words("GET cache:%k"); 16]),
        plain("pipe-set", vec![words("SET cache:%k %v"); 16]),
        Shape { is_by_key: true, ..plain("pipe-set-by-key", vec![words("SET cache:%k %v"); 16]) },
        Shape::of(
            "session",
            "MULTI;HSET session:%s data %v;EXPIRE session:%s 3600;SADD user:%k x;ZADD deadlines %k %s;EXEC",
        ),
        Shape {
            hot_key: Some("stat:processed"),
            ..Shape::of("pipe-hot", "SET cache:%k %v;HSET job:%k state done;INCR stat:processed;DEL user:%k")
        },
        Shape::of("pipe-mixed", "SET cache:%k %v;GET cache:%k;HSET job:%k state done;HGET job:%k state;DEL user:%k"),
        Shape {
            hot_key: Some("stat:processed"),
            ..Shape::of("pipe-mixed-hot", "SET cache:%k %v;GET cache:%k;INCR stat:processed;HSET job:%k state done")
        },
        plain("queue", vec![words("LPUSH queue:wait %k"), vec!["EVAL", TAKE_JOB, "2", "queue:wait", "queue:work"]]),
        paying("pay-hot", vec![pay("account:%h", "wallet:%h")]),
        plain("pay-cold", vec![pay("account:%k", "wallet:%k")]),
        paying(
            "pay-read",
            vec![pay("account:%h", "wallet:%h"), words("MGET account:%h wallet:%h"), words("GET wallet:%h")],
        ),
        Shape {
            workers: Some("BRPOP mail:queue report:queue 0.2"),
            ..Shape::of("brpop", "LPUSH mail:queue %k;LPUSH report:queue %k")
        },
    ]
}

impl Shape {
    /// A shape whose commands are joined by semicolons, and their words by spaces.
    pub(crate) fn of(name: &'static str, commands: &'static str) -> Shape {
        let commands = commands.split(';').map(|command| command.split(' ').collect()).collect();
        Shape { name, commands, ..Shape::default() }
    }

    /// Appends one request.
    fn write(&self, output: &mut Vec<u8>, keys: usize, random: &mut Seeded) {
        let same = random.choose(keys);
        for command in &self.commands {
            let words = Vec::from_iter(command.iter().map(|word| match word.split_once('%') {
                Some((prefix, "k")) => format!("{prefix}{:06}", random.choose(keys)),
                Some((prefix, "s")) => format!("{prefix}{same:06}"),
                Some((prefix, "h")) => format!("{prefix}{}", random.choose(HOT_KEYS)),
                Some(("", "v")) => format!("{:x<VALUE_BYTES$}", random.next_u64()),
                _ => (*word).to_owned(),
            }));
            pack(output, &Vec::from_iter(words.iter().map(String::as_bytes)));
        }
    }
}

/// Connections that repeat a shape.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crowd<'a> {
    /// The connections are spread evenly over these nodes.
    pub(crate) nodes: &'a [SocketAddr],
    pub(crate) connections: usize,
    /// The bound of `%k`.
    pub(crate) keys: usize,
    pub(crate) seed: u64,
}

impl Crowd<'_> {
    /// Sends requests while `goes_on` says so, and returns their latencies. An error ends the benchmark.
    pub(crate) fn play(self, shape: &Shape, goes_on: impl FnMut() -> bool) -> anyhow::Result<Histogram> {
        let addresses = self.nodes.iter().map(ToString::to_string).collect();
        let mut target = Target { addresses, tls: None, greeting: Vec::new() };
        if shape.is_by_key {
            pack(&mut target.greeting, &[b"KV.ORDER", b"KEY"]);
        }
        let (random, latencies) = (Seeded::new(self.seed), Histogram::default());
        let mut play = Play { shape, keys: self.keys, random, goes_on, latencies, heard: Instant::now() };
        run_load(&target, self.connections, shape.commands.len(), &mut play)?;
        Ok(play.latencies)
    }

    /// Gives each `cache:%k` a value.
    pub(crate) fn fill(self) -> anyhow::Result<()> {
        let clients = dstore_bench::clients::Clients { connections: self.connections, pipeline: 64, greeting: None };
        let mut numbers = 0..self.keys;
        clients.run(self.nodes, |output| {
            let key = numbers.next().map(|number| format!("cache:{number:06}"));
            key.inspect(|key| pack(output, &[b"SET", key.as_bytes(), &[b'x'; VALUE_BYTES]])).is_some()
        })?;
        Ok(())
    }
}

struct Play<'a, F> {
    shape: &'a Shape,
    keys: usize,
    random: Seeded,
    goes_on: F,
    latencies: Histogram,
    heard: Instant,
}

impl<F: FnMut() -> bool> LoadGenerator for Play<'_, F> {
    fn next_requests(&mut self, output: &mut Vec<u8>, commands: usize) -> usize {
        if !(self.goes_on)() {
            return 0;
        }
        self.shape.write(output, self.keys, &mut self.random);
        commands
    }

    fn on_replies(&mut self, took: Duration, _: usize) {
        self.heard = Instant::now();
        self.latencies.add(took, 1);
    }

    fn on_error_reply(&mut self, reply: &str) -> anyhow::Result<()> {
        if reply == NULL_REPLY_DESCRIPTION { Ok(()) } else { bail!("{}: dstore answered: {reply}", self.shape.name) }
    }

    fn on_requests_lost(&mut self, why: anyhow::Error, _: usize) -> anyhow::Result<()> {
        Err(why)
    }

    fn should_continue(&mut self) -> bool {
        self.heard.elapsed() < PATIENCE
    }
}

/// The shapes that the option `ROWS` names, among those that `is_offered` accepts.
pub(crate) fn chosen(is_offered: impl Fn(&Shape) -> bool) -> anyhow::Result<Vec<Shape>> {
    let mut shapes = all();
    shapes.retain(is_offered);
    let names = dstore_bench::options::rows(&Vec::from_iter(shapes.iter().map(|shape| shape.name)), |name| name)?;
    shapes.retain(|shape| names.contains(&shape.name));
    Ok(shapes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_become_numbers_and_values() {
        let mut output = Vec::new();
        Shape::of("", "SET a:%s %v;DEL a:%s b:%k c:%h 5%").write(&mut output, 1000, &mut Seeded::new(1));
        let text = String::from_utf8(output).unwrap();
        let words = Vec::from_iter(text.lines().filter(|line| !line.starts_with(['*', '$'])));
        let ["SET", first, value, "DEL", again, other, hot, "5%"] = words[..] else { panic!("{words:?}") };
        assert_eq!((first, value.len()), (again, VALUE_BYTES));
        assert!(other.starts_with("b:000") && other.len() == 8, "{other}");
        assert!(["c:0", "c:1", "c:2", "c:3"].contains(&hot), "{hot}");
    }
}
