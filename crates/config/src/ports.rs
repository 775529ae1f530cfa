//! A node has one port for clients and one for other nodes. A connection with the wrong protocol gets an error that
//! names the right port (`dstore_driver::ports`). Our own commands follow it automatically.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use dstore_driver::ports::{NO_PORT, OTHER_PORT};
use dstore_rpc::handshake::MAGIC;

use crate::config::PeerAddress;

/// Time for a node to name the right port.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Longer than any such error.
const ANSWER_BYTES_MAX: u64 = 512;

/// The right address, if `answer`, received from `address`, names the other port.
pub fn meant(address: &str, answer: &str) -> Option<String> {
    let port: u16 = answer.split_once(OTHER_PORT)?.1.trim_end().parse().ok()?;
    let (host, _) = address.rsplit_once(':')?;
    Some(format!("{host}:{port}"))
}

/// The answer of a client port to a connection with the protocol for nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// The node's address for peers.
    At(PeerAddress),
    /// The node has no port for peers.
    Nowhere,
}

/// Asks the node at `address` for its peer address. `None` if there is no such answer.
pub(crate) fn ask_for_peers(address: &PeerAddress) -> Option<Told> {
    let socket = address.address_to_dial().ok()?;
    let mut stream = TcpStream::connect_timeout(&socket, ANSWER_WITHIN).ok()?;
    stream.set_read_timeout(Some(ANSWER_WITHIN)).ok()?;
    stream.write_all(&MAGIC).ok()?;
    let mut answer = Vec::new();
    // Data received before an error counts: the other side closes the connection.
    let _ = stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer);
    let answer = String::from_utf8_lossy(&answer);
    if answer.contains(NO_PORT) {
        return Some(Told::Nowhere);
    }
    Some(Told::At(meant(&address.to_string(), &answer)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use dstore_driver::ports::{clients_belong_to, nodes_belong_to};

    use super::*;

    #[test]
    fn each_port_tells_of_the_other() {
        let to_client = String::from_utf8(clients_belong_to(7001).to_vec()).unwrap();
        assert_eq!(meant("localhost:7101", &to_client).unwrap(), "localhost:7001");
        assert_eq!(meant("[::1]:7001", &nodes_belong_to(Some(7101))).unwrap(), "[::1]:7101");
        assert_eq!(meant("localhost:7001", &nodes_belong_to(None)), None);
        assert_eq!(meant("localhost:7001", "NOAUTH Authentication required."), None);
    }
}
