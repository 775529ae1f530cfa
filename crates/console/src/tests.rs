//! The admin port over real sockets, with a fake node that counts status requests.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::*;

/// A fake node that answers status requests, or does not.
struct Node {
    answers: bool,
    looks: usize,
}

impl Application for Node {
    type Mail = (Question, Mailbox<News>);
    type Timer = ();

    fn on_mail(&mut self, _: &mut Net<Self>, (question, desk): (Question, Mailbox<News>)) {
        if !self.answers {
            return;
        }
        self.looks += 1;
        let news = match question {
            Question::Snapshot => News::Snapshot(Box::new(snapshot::sample())),
            Question::Overview(..) => News::Overview(Box::new(pages::tests::cluster())),
            Question::LogIn(id, attempt) => News::LogIn(id, pages::tests::log_in(&attempt)),
            Question::Visit(_) => return,
        };
        desk.post(news).unwrap();
    }
}

/// Starts a fake node and the admin port for it.
fn watched(answers: bool) -> (LoopThread<Node>, SocketAddr) {
    let node = LoopThread::spawn("node", LoopConfig::default(), move |_| Ok((Node { answers, looks: 0 }, ())));
    let (node, ()) = node.unwrap();
    let (desk, address) = open(([127, 0, 0, 1], 0).into(), None, Audience::default()).unwrap();
    let mailbox = node.mailbox();
    desk.post(News::Serves(Box::new(move |question, desk| mailbox.post((question, desk)).is_ok()))).unwrap();
    (node, address)
}

fn looks(node: LoopThread<Node>) -> usize {
    node.stop(Duration::ZERO);
    node.join().unwrap().looks
}

/// Sends `input` and returns everything received until the connection closes.
fn exchange(address: SocketAddr, input: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(input.as_bytes()).unwrap();
    let mut heard = String::new();
    stream.read_to_string(&mut heard).unwrap();
    heard
}

fn get(path: &str, more: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\n{more}\r\n")
}

const CLOSE: &str = "Connection: close\r\n";

#[test]
fn each_path_answers_and_one_connection_serves_many_requests() {
    let (_node, address) = watched(true);
    let heard = exchange(address, &(get("/healthz", "") + &get("/readyz?verbose=1", "") + &get("/status", CLOSE)));
    let statuses: Vec<&str> = heard.lines().filter(|line| line.starts_with("HTTP/1.1")).collect();
    assert_eq!(statuses, ["HTTP/1.1 200 OK"; 3], "{heard}");
    assert!(heard.contains("\"leader\": \"0000000000000002\""), "{heard}");
    let heard = exchange(address, &get("/metrics", CLOSE));
    assert!(heard.contains("application/openmetrics-text") && heard.ends_with("# EOF\n"), "{heard}");
    assert!(exchange(address, &get("/nothing", CLOSE)).starts_with("HTTP/1.1 404 "));
}

#[test]
fn what_is_no_get_is_refused_and_the_connection_ends() {
    let (_node, address) = watched(true);
    let cases = [
        ("POST /metrics HTTP/1.1\r\n\r\n".to_owned(), "405"),
        ("GET /metrics\r\n\r\n".to_owned(), "400"),
        ("*1\r\n$4\r\nPING\r\n\r\n".to_owned(), "400"),
        (format!("GET / HTTP/1.1\r\nCookie: {}", "x".repeat(HEAD_BYTES_MAX)), "431"),
    ];
    for (input, status) in cases {
        let heard = exchange(address, &input);
        assert!(heard.starts_with(&format!("HTTP/1.1 {status} ")), "{heard}");
        assert!(heard.contains("Connection: close"), "{heard}");
    }
}

#[test]
fn the_node_is_looked_at_once_a_second_however_often_it_is_asked_for() {
    let (node, address) = watched(true);
    let begun = Instant::now();
    let many = get("/metrics", "").repeat(500) + &get("/status", CLOSE);
    let heard = exchange(address, &many);
    assert_eq!(heard.matches("HTTP/1.1 200 OK").count(), 501);
    let seconds = begun.elapsed().as_secs() as usize;
    let looks = looks(node);
    assert!((1..=seconds + 1).contains(&looks), "{looks} looks in {seconds} s");
}

#[test]
fn a_node_that_starts_is_healthy_and_not_ready() {
    let (_desk, address) = open(([127, 0, 0, 1], 0).into(), None, Audience::default()).unwrap();
    assert!(exchange(address, &get("/healthz", CLOSE)).starts_with("HTTP/1.1 200 "));
    for path in ["/readyz", "/metrics", "/status"] {
        let heard = exchange(address, &get(path, CLOSE));
        assert!(heard.starts_with("HTTP/1.1 503 ") && heard.contains("starting"), "{heard}");
    }
}

#[test]
fn a_node_that_does_not_answer_or_has_ended_is_not_healthy() {
    let (node, address) = watched(false);
    let heard = exchange(address, &get("/healthz", CLOSE));
    assert!(heard.starts_with("HTTP/1.1 503 ") && heard.contains("has not answered"), "{heard}");
    assert_eq!(looks(node), 0);
    let heard = exchange(address, &get("/healthz", CLOSE));
    assert!(heard.starts_with("HTTP/1.1 503 ") && heard.contains("stopping"), "{heard}");
}

#[test]
fn a_browser_logs_in_and_sees_the_cluster() {
    let (_node, address) = watched(true);
    let page = exchange(address, &get("/", CLOSE));
    assert!(page.contains("Content-Security-Policy: default-src 'none';") && page.contains("<title>DSTORE"), "{page}");
    assert!(exchange(address, &get("/console/state", CLOSE)).starts_with("HTTP/1.1 401 "));
    let log_in = |password: &str| {
        let body = format!("{{\"name\":\"ann\",\"password\":\"{password}\"}}");
        let head = format!("Content-Type: application/json\r\nContent-Length: {}\r\n{CLOSE}", body.len());
        exchange(address, &format!("POST /console/login HTTP/1.1\r\n{head}\r\n{body}"))
    };
    assert!(log_in("guess").starts_with("HTTP/1.1 403 "));
    let heard = log_in("secret");
    let cookie = heard.lines().find_map(|line| line.strip_prefix("Set-Cookie: ")).expect(&heard);
    let state = exchange(address, &get("/console/state?after=0", &format!("Cookie: {cookie}\r\n{CLOSE}")));
    assert!(state.starts_with("HTTP/1.1 200 ") && state.contains("\"verdict\":\"degraded\""), "{state}");
}
