//! [`Console`]: sends the requests of the web console's pages, without a browser.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::process::PATIENCE;

/// A node's console, with the cookie of the last login.
#[derive(Debug)]
pub struct Console {
    address: SocketAddr,
    /// The header `Host`.
    pub host: String,
    cookie: String,
}

impl Console {
    /// The console at a node's `admin_listen`.
    pub fn at(address: SocketAddr) -> Console {
        Console { address, host: address.to_string(), cookie: String::new() }
    }

    /// Posts JSON to a path below `/console/`. Returns the status and the body of the response.
    ///
    /// # Panics
    ///
    /// If the node does not answer.
    pub fn post(&mut self, path: &str, json: &str) -> (u16, String) {
        let Console { address, host, cookie } = self;
        let request = format!(
            "POST /console/{path} HTTP/1.0\r\nHost: {host}\r\nCookie: {cookie}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{json}",
            json.len()
        );
        let (mut stream, mut response) = (TcpStream::connect(*address).expect("the console listens"), String::new());
        stream.set_read_timeout(Some(PATIENCE)).expect("the time is not zero");
        stream.write_all(request.as_bytes()).expect("the console takes the request");
        stream.read_to_string(&mut response).expect("the console answers");
        let (head, body) = response.split_once("\r\n\r\n").expect("a response has a head");
        if let Some(new) = head.lines().find_map(|line| line.strip_prefix("Set-Cookie: ")?.split(';').next()) {
            new.clone_into(cookie);
        }
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        (status.expect("a response has a status"), body.to_owned())
    }
}
