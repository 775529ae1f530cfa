//! [`Client`]: a blocking connection to a Redis server or to a node, for tools.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Buf, BytesMut};
use dstore_resp::{Decoded, Reply, ReplyDecoder, ReplyLimits, encode_request};

use crate::error::{ConnectionClosed, ErrorReply};
use crate::reply::parse_number;

/// Maximum size of a reply. A node sends up to 2 GiB, and decoding adds to that.
const REPLY_BYTES_MAX: usize = 3 << 30;
const READ_CHUNK_BYTES: usize = 64 << 10;

/// The credentials for AUTH.
#[derive(Clone, Default)]
pub struct Login {
    /// The name of the user; none for the default user.
    pub user: Option<String>,
    /// The password; none if the server asks for none.
    pub password: Option<Vec<u8>>,
}

impl Login {
    /// The command that logs in, if there is a password.
    pub fn auth_command(&self) -> Option<Vec<&[u8]>> {
        let password = self.password.as_deref()?;
        let user = self.user.as_ref().map(String::as_bytes);
        Some([Some(&b"AUTH"[..]), user, Some(password)].into_iter().flatten().collect())
    }
}

/// A pipelining RESP connection. Queued commands are sent together when the first of their replies is requested.
pub struct Client {
    stream: Box<dyn Stream>,
    decoder: ReplyDecoder,
    /// Received bytes that are not decoded yet.
    input: BytesMut,
    /// Takes each read. To read into `input`, its room would have to be zeroed first, however little comes.
    chunk: Vec<u8>,
    /// Commands that are not sent yet.
    output: Vec<u8>,
}

/// A connection to a server: plain, or with TLS.
pub trait Stream: Read + Write + Send {
    /// Sets how long a read may wait for data before it fails.
    ///
    /// # Errors
    ///
    /// The operating system rejects the timeout.
    fn set_read_timeout(&self, timeout: Duration) -> io::Result<()>;
}

impl Stream for TcpStream {
    fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        TcpStream::set_read_timeout(self, Some(timeout))
    }
}

impl Stream for UnixStream {
    fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        UnixStream::set_read_timeout(self, Some(timeout))
    }
}

/// The path in an address of the form `unix:path`. The path must have a slash, which distinguishes it from the port of a host that is
/// called `unix`.
pub fn parse_unix_socket_path(address: &str) -> Option<&str> {
    address.strip_prefix("unix:").filter(|path| path.contains('/'))
}

/// A stream that retries reads which fail with EINTR. This is needed because the kernel does not restart an interrupted read on a socket
/// that has a timeout.
struct RetryOnInterrupt<S>(S);

impl<S: Read> Read for RetryOnInterrupt<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => return read,
            }
        }
    }
}

impl<S: Write> Write for RetryOnInterrupt<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes) // `write_all` goes on by itself
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl<S: Stream> Stream for RetryOnInterrupt<S> {
    fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.0.set_read_timeout(timeout)
    }
}

/// A function that opens a connection: `Client::connect`, or an equivalent with TLS.
pub type Dial = Arc<dyn Fn(&str, Duration) -> anyhow::Result<Client> + Send + Sync>;

/// Connects to `address`, `host:port`. Connecting, and later each read and write, must complete within `timeout`.
///
/// # Errors
///
/// The connection failed.
pub fn dial(address: &str, timeout: Duration) -> anyhow::Result<TcpStream> {
    let mut last = None;
    for candidate in address.to_socket_addrs().with_context(|| format!("cannot look up `{address}`"))? {
        match TcpStream::connect_timeout(&candidate, timeout) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                return Ok(stream);
            }
            Err(error) => last = Some(error),
        }
    }
    match last {
        Some(error) => Err(error.into()),
        None => bail!("`{address}` has no address"),
    }
}

impl Client {
    /// Connects to `address`, `host:port` or `unix:path`, without TLS. Connecting and each reply must complete within `timeout`.
    ///
    /// # Errors
    ///
    /// The connection failed.
    pub fn connect(address: &str, timeout: Duration) -> anyhow::Result<Client> {
        let Some(path) = parse_unix_socket_path(address) else {
            return Ok(Client::from_stream(dial(address, timeout)?));
        };
        let stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Client::from_stream(stream))
    }

    /// Uses an existing connection.
    pub fn from_stream(stream: impl Stream + 'static) -> Client {
        let decoder = ReplyDecoder::new(ReplyLimits { reply_bytes_max: REPLY_BYTES_MAX });
        let (stream, chunk) = (Box::new(RetryOnInterrupt(stream)), vec![0; READ_CHUNK_BYTES]);
        Client { stream, decoder, input: BytesMut::new(), chunk, output: Vec::new() }
    }

    /// Sets how long each further reply may take.
    ///
    /// # Errors
    ///
    /// The operating system rejects the timeout.
    pub fn set_reply_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(timeout)
    }

    /// Authenticates, if there is a password.
    ///
    /// # Errors
    ///
    /// The server rejects the credentials, or the connection fails.
    pub fn log_in(&mut self, login: &Login) -> anyhow::Result<()> {
        if let Some(command) = login.auth_command() {
            self.call(&command)?;
        }
        Ok(())
    }

    /// Unwraps the underlying stream, for the replication protocol. No command or reply may be pending.
    pub fn into_stream(self) -> anyhow::Result<Box<dyn Stream>> {
        if !self.input.is_empty() || !self.output.is_empty() {
            bail!("the server sent more than it was asked for");
        }
        Ok(self.stream)
    }

    /// Queues a command. [`Client::read_reply`] returns its reply after those of the commands before it.
    pub fn queue_command(&mut self, args: &[impl AsRef<[u8]>]) {
        encode_request(args, &mut self.output);
    }

    /// Sends a command and waits for its reply. An error reply is returned as an error.
    ///
    /// # Errors
    ///
    /// The server returns an error or an invalid reply, or does not answer in time.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> anyhow::Result<Reply> {
        self.queue_command(args);
        match self.read_reply()? {
            Reply::Error(text) => bail!(ErrorReply::new(text)),
            reply => Ok(reply),
        }
    }

    /// Sends a command, and returns its reply as text.
    ///
    /// # Errors
    ///
    /// See [`Client::call`].
    pub fn call_text(&mut self, args: &[&str]) -> anyhow::Result<String> {
        match self.call(args)? {
            Reply::Bulk(text) | Reply::Text(text) | Reply::Status(text) => Ok(String::from_utf8_lossy(&text).into()),
            reply => bail!("{} was answered with {reply:?}", args[0]),
        }
    }

    /// Sends queued commands, without waiting for a reply.
    ///
    /// # Errors
    ///
    /// The connection is lost.
    pub fn send_queued(&mut self) -> anyhow::Result<()> {
        if !self.output.is_empty() {
            self.stream.write_all(&self.output).context("the connection was lost")?;
            self.output.clear();
        }
        Ok(())
    }

    /// Sends queued commands, and waits for the next reply.
    ///
    /// # Errors
    ///
    /// The connection is lost, the reply is invalid or does not come in time. Nothing can be read from the connection any more.
    pub fn read_reply(&mut self) -> anyhow::Result<Reply> {
        self.send_queued()?;
        loop {
            match self.decoder.decode(&self.input)? {
                Decoded::Message(reply, length) => {
                    self.input.advance(length);
                    return Ok(reply);
                }
                Decoded::Skip(length) => self.input.advance(length),
                Decoded::Incomplete { .. } => self.receive()?,
            }
        }
    }

    /// Lowers the size limit for replies. Call this only while no reply is outstanding, because it resets the decoder.
    pub fn set_reply_bytes_max(&mut self, reply_bytes_max: usize) {
        self.decoder = ReplyDecoder::new(ReplyLimits { reply_bytes_max });
    }

    /// Reads the next reply. Streams a bulk string of any length to `take`, and returns `None`. Returns any other reply whole.
    pub fn read_reply_in_chunks(
        &mut self,
        take: &mut dyn FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<Reply>> {
        self.send_queued()?;
        let line_bytes = loop {
            match self.input.iter().position(|byte| *byte == b'\n') {
                Some(at) => break at + 1,
                None if self.input.len() > READ_CHUNK_BYTES => return self.read_reply().map(Some),
                None => self.receive()?,
            }
        };
        let length = self.input[..line_bytes].trim_ascii_end().strip_prefix(b"$").and_then(parse_number::<usize>);
        let Some(mut left) = length else { return self.read_reply().map(Some) };
        self.input.advance(line_bytes);
        loop {
            let count = left.min(self.input.len());
            if count > 0 {
                take(&self.input[..count])?;
            }
            self.input.advance(count);
            left -= count;
            // Consume the CRLF that ends the bulk string.
            if self.input.len() >= 2 {
                self.input.advance(2);
                return Ok(None);
            }
            self.receive()?;
        }
    }

    fn receive(&mut self) -> anyhow::Result<()> {
        match self.stream.read(&mut self.chunk) {
            Ok(0) => bail!(ConnectionClosed),
            Ok(count) => {
                self.input.extend_from_slice(&self.chunk[..count]);
                Ok(())
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                bail!("no reply in time")
            }
            Err(error) => Err(error).context("no reply"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// A mock stream whose reads fail with EINTR in the middle of a reply.
    struct Interrupted(Vec<&'static [u8]>);

    impl Read for Interrupted {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            match self.0.pop() {
                Some(b"") => Err(ErrorKind::Interrupted.into()),
                part => part.unwrap_or_default().read(buffer),
            }
        }
    }

    impl Write for Interrupted {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Stream for Interrupted {
        fn set_read_timeout(&self, _: Duration) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_signal_does_not_end_a_connection() {
        let mut client = Client::from_stream(Interrupted(vec![b"NG\r\n", b"", b"+PO", b""]));
        assert_eq!(client.call_text(&["PING"]).unwrap(), "PONG");
    }

    #[test]
    fn a_string_is_passed_on_in_pieces() {
        let mut client = Client::from_stream(Interrupted(vec![b"\n$-1\r\n", b"lo\r", b"\r\nhel", b"$5"]));
        let mut pieces = Vec::new();
        let mut take = |piece: &[u8]| {
            pieces.push(piece.to_vec());
            Ok(())
        };
        assert_eq!(client.read_reply_in_chunks(&mut take).unwrap(), None);
        assert_eq!(client.read_reply_in_chunks(&mut take).unwrap(), Some(Reply::Null));
        assert_eq!(pieces, [&b"hel"[..], b"lo"]);
    }

    /// A server that accepts one connection and sends `answer` in pieces, whatever it receives.
    fn server(answer: &'static [u8]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 64];
            let _ = stream.read(&mut request).unwrap();
            for byte in answer {
                stream.write_all(&[*byte]).unwrap();
            }
        });
        address
    }

    fn ask(answer: &'static [u8]) -> anyhow::Result<String> {
        Client::connect(&server(answer), Duration::from_secs(30))?.call_text(&["INFO"])
    }

    #[test]
    fn silence_is_told_as_such() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let mut client = Client::connect(&address, Duration::from_millis(10)).unwrap();
        assert_eq!(client.call(&["INFO"]).unwrap_err().to_string(), "no reply in time");
    }

    #[test]
    fn replies_are_put_together_and_errors_are_errors() {
        assert_eq!(ask(b"$5\r\nhello\r\n").unwrap(), "hello");
        assert_eq!(
            ask(b"-NOAUTH Authentication required.\r\n").unwrap_err().to_string(),
            "NOAUTH Authentication required."
        );
        assert_eq!(ask(b"$5\r\nhel").unwrap_err().to_string(), "the connection was closed");
        assert!(ask(b"HTTP/1.1 400 Bad Request\r\n").is_err());
        assert!(ask(b":5\r\n").unwrap_err().to_string().contains("INFO was answered with"));
    }
}
