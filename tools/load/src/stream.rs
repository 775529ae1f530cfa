//! `Stream`: a non-blocking connection of the load generator, plain or with TLS.

use std::io::{self, Read, Write};
use std::net::ToSocketAddrs;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use mio::event::Source;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

/// Maximum size of the reply to a connection's initial request, such as AUTH.
const GREETING_REPLY_BYTES_MAX: usize = 512;

/// A TCP or Unix domain socket.
pub(crate) trait Socket: Read + Write + Source + Send {}

impl<S: Read + Write + Source + Send> Socket for S {}

/// A non-blocking connection to a server, with or without TLS.
pub(crate) struct Stream {
    pub(crate) socket: Box<dyn Socket>,
    tls: Option<ClientConnection>,
}

impl Stream {
    /// Connects to `host:port` or `unix:path`, and blocks until the connection is ready. This includes the TLS handshake, if any, and
    /// `greeting`: an initial request such as AUTH, which may be empty.
    pub(crate) fn connect(
        address: &str,
        tls: Option<&Arc<ClientConfig>>,
        greeting: &[u8],
        timeout: Duration,
    ) -> anyhow::Result<Stream> {
        if let Some(path) = address.strip_prefix("unix:").filter(|path| path.contains('/')) {
            let mut socket = UnixStream::connect(path)?;
            socket.set_read_timeout(Some(timeout))?;
            socket.set_write_timeout(Some(timeout))?;
            send_handshake_request(&mut socket, greeting)?;
            socket.set_nonblocking(true)?;
            return Ok(Stream { socket: Box::new(mio::net::UnixStream::from_std(socket)), tls: None });
        }
        let mut socket = dial(address, timeout)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = || ServerName::try_from(host.to_owned());
        let mut tls =
            tls.map(|config| Ok::<_, anyhow::Error>(ClientConnection::new(config.clone(), name()?)?)).transpose()?;
        match &mut tls {
            Some(tls) => {
                tls.complete_io(&mut socket)?;
                send_handshake_request(&mut rustls::Stream::new(tls, &mut socket), greeting)?;
            }
            None => send_handshake_request(&mut socket, greeting)?,
        }
        socket.set_nonblocking(true)?;
        Ok(Stream { socket: Box::new(mio::net::TcpStream::from_std(socket)), tls })
    }

    /// Whether a short read proves that the socket has no more data. This holds only without TLS.
    pub(crate) fn short_read_means_drained(&self) -> bool {
        self.tls.is_none()
    }
}

fn dial(address: &str, timeout: Duration) -> anyhow::Result<std::net::TcpStream> {
    let mut last = None;
    for candidate in address.to_socket_addrs()? {
        match std::net::TcpStream::connect_timeout(&candidate, timeout) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = Some(error),
        }
    }
    match last {
        Some(error) => Err(error.into()),
        None => bail!("the name has no address"),
    }
}

/// Sends a connection's initial request, such as AUTH, and reads the one-line reply.
fn send_handshake_request(stream: &mut (impl Read + Write), greeting: &[u8]) -> anyhow::Result<()> {
    if greeting.is_empty() {
        return Ok(());
    }
    stream.write_all(greeting)?;
    stream.flush()?;
    let mut line = Vec::new();
    while line.last() != Some(&b'\n') {
        ensure!(line.len() < GREETING_REPLY_BYTES_MAX, "the reply does not end");
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        line.extend(byte);
    }
    let text = String::from_utf8_lossy(&line);
    ensure!(text.starts_with('+'), "{}", text.trim_end().trim_start_matches('-'));
    Ok(())
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.read(buffer) };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => return done,
            }
            if tls.read_tls(&mut self.socket)? == 0 {
                return Ok(0);
            }
            tls.process_new_packets().map_err(io::Error::other)?;
            while tls.wants_write() {
                tls.write_tls(&mut self.socket)?;
            }
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        match &mut self.tls {
            None => self.socket.write(bytes),
            Some(tls) => tls.writer().write(bytes),
        }
    }

    /// Sends buffered TLS records. After `WouldBlock`, call this again when the socket is writable.
    fn flush(&mut self) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        while tls.wants_write() {
            tls.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}
