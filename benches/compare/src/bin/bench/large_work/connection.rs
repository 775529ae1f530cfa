//! [`Connection`]: sends a request of any size to a server, over TCP or a Unix socket, while it reads the replies.

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use dstore_testkit::client::{Reply, pack, read_reply};

use crate::commands::template::Template;
use crate::commands::values::Values;

/// A request up to this size fits into a socket's buffer, so it needs no thread of its own.
const SMALL_REQUEST_BYTES_MAX: usize = 16 << 10;

/// Where a server listens. The oracle has no network.
#[derive(Clone)]
pub(super) enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

/// Encoded commands, and their number.
#[derive(Default)]
pub(super) struct Request {
    bytes: Vec<u8>,
    commands: usize,
}

impl Request {
    /// Appends a template's commands, in which `%s` counts from `first`.
    pub(super) fn push(&mut self, values: &mut Values, template: &Template, first: usize) {
        values.write(&mut self.bytes, template, first);
        self.commands += template.commands.iter().map(|command| command.repetitions).sum::<usize>();
    }

    pub(super) fn of(values: &mut Values, template: &Template, first: usize) -> Request {
        let mut request = Request::default();
        request.push(values, template, first);
        request
    }
}

/// What a request has got.
pub(super) struct Answer {
    pub(super) last: Reply,
    /// The first error in any reply.
    pub(super) error: Option<String>,
}

/// See the [module](self).
pub(super) struct Connection {
    output: File,
    input: BufReader<File>,
}

impl Connection {
    /// `patience` limits each read and each write.
    pub(super) fn open(address: &Address, patience: Duration) -> io::Result<Connection> {
        let socket: OwnedFd = match address {
            Address::Tcp(address) => {
                let socket = TcpStream::connect(address)?;
                socket.set_nodelay(true)?;
                socket.set_read_timeout(Some(patience))?;
                socket.set_write_timeout(Some(patience))?;
                socket.into()
            }
            Address::Unix(path) => {
                let socket = UnixStream::connect(path)?;
                socket.set_read_timeout(Some(patience))?;
                socket.set_write_timeout(Some(patience))?;
                socket.into()
            }
        };
        Ok(Connection { output: socket.try_clone()?.into(), input: BufReader::new(socket.into()) })
    }

    pub(super) fn ask(&mut self, request: &Request) -> io::Result<Answer> {
        let Connection { output, input } = self;
        let mut receive = || {
            let mut answer = Answer { last: Reply::Null, error: None };
            for _ in 0..request.commands {
                match read_reply(input) {
                    Ok(reply) => answer.last = reply,
                    // A server that refuses a request may close the connection.
                    Err(_) if answer.error.is_some() => break,
                    Err(error) => return Err(error),
                }
                answer.error = answer.error.or_else(|| error_in(&answer.last).map(str::to_owned));
            }
            Ok(answer)
        };
        if request.bytes.len() <= SMALL_REQUEST_BYTES_MAX {
            output.write_all(&request.bytes)?;
            return receive();
        }
        std::thread::scope(|scope| {
            // If sending fails, the replies or their absence tell why.
            scope.spawn(|| _ = output.write_all(&request.bytes));
            receive()
        })
    }

    /// Sends a request that must succeed. Returns its last reply.
    pub(super) fn require(&mut self, request: &Request) -> anyhow::Result<Reply> {
        match self.ask(request)? {
            Answer { error: Some(error), .. } => bail!("{error}"),
            Answer { last, .. } => Ok(last),
        }
    }

    /// The same for a command whose words have no spaces.
    pub(super) fn call(&mut self, line: &str) -> anyhow::Result<Reply> {
        let mut request = Request { bytes: Vec::new(), commands: 1 };
        pack(&mut request.bytes, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        self.require(&request)
    }
}

fn error_in(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Error(error) => Some(error),
        Reply::Array(replies) => replies.iter().find_map(error_in),
        _ => None,
    }
}
