//! What the end-to-end tests share: clients, and a load whose every acknowledgement can be checked afterwards.
//!
//! The tests themselves stand beside this folder, one file a subject. They run the `dstore` program as users do, as a
//! process of its own, and speak to it through clients that know nothing of it.

pub mod browser;
pub mod conversation;
pub mod counter;
pub mod dataset;
pub mod exceptions;
pub mod load;
pub mod recorder;
pub mod retrier;
pub mod verdict;
pub mod writes;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Output;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::Cluster;
use dstore_testkit::process::PATIENCE;

/// A connection through the `redis` crate.
///
/// # Panics
///
/// When the server does not take it.
pub fn connect(address: SocketAddr) -> redis::Connection {
    let client = redis::Client::open(format!("redis://{address}/")).expect("an address makes a URL");
    let connection = client.get_connection().expect("the server takes connections");
    connection.set_read_timeout(Some(PATIENCE)).expect("the timeout is not zero");
    connection
}

/// Checks that a program has failed and said why.
///
/// # Panics
///
/// When it has not.
pub fn refused(output: &Output, why: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains(why), "`{why}` was expected, not: {text}");
}

/// What comes back when `bytes` are sent, until the other end hangs up.
///
/// # Panics
///
/// When nobody listens there.
pub fn exchange(address: SocketAddr, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).expect("somebody listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("the timeout is not zero");
    stream.write_all(bytes).expect("the other end takes it");
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer); // a reset behind the answer does not unsay it
    String::from_utf8_lossy(&answer).into_owned()
}

/// The answer to one command.
///
/// # Panics
///
/// When there is none.
pub fn call(client: &mut Client, words: &[impl AsRef<[u8]>]) -> Reply {
    let answer = client.call(&words.iter().map(AsRef::as_ref).collect::<Vec<_>>());
    answer.unwrap_or_else(|error| panic!("no answer: {error}"))
}

/// The answer to one command through one node, over a connection of its own.
///
/// # Panics
///
/// When there is none.
pub fn ask(cluster: &Cluster, node: usize, words: &[&str]) -> Reply {
    let client = cluster.dialer().connect(cluster.address(node), PATIENCE);
    call(&mut client.unwrap_or_else(|error| panic!("node {node} takes no connection: {error}")), words)
}
