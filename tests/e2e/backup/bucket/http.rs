//! A small HTTP server on loopback, for mocks and for the proxy that injects faults. A connection carries one request.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: String,
    /// Path and query.
    pub(super) target: String,
    /// The names are in lower case.
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
}

impl Request {
    fn read(stream: &TcpStream) -> Option<Request> {
        let mut reader = BufReader::new(stream);
        let lines: Vec<_> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let mut first = lines.first()?.split(' ').map(str::to_owned);
        let headers = lines[1..].iter().filter_map(|line| line.split_once(':'));
        let headers = headers.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())).collect();
        let mut request = Request { method: first.next()?, target: first.next()?, headers, body: Vec::new() };
        request.body = vec![0; request.header("content-length").parse().unwrap_or(0)];
        reader.read_exact(&mut request.body).ok().map(|()| request)
    }

    /// Empty if it is missing.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|header| header.0 == name).map_or("", |header| &header.1)
    }

    pub(super) fn is(&self, method: &str, part: &str) -> bool {
        self.method == method && self.target.contains(part)
    }

    pub(super) fn is_signed_by(&self, key: &str) -> bool {
        self.header("authorization").contains(&format!("Credential={key}/"))
    }

    /// The whole answer of the server at a port.
    pub(super) fn forward(&self, port: u16) -> Vec<u8> {
        let headers: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!("{} {} HTTP/1.1\r\n{headers}connection: close\r\n\r\n", self.method, self.target);
        let mut answer = Vec::new();
        // After a failure, the client sees a cut connection.
        let _ = TcpStream::connect(("127.0.0.1", port)).and_then(|mut stream| {
            stream.write_all(&[head.as_bytes(), &self.body].concat())?;
            stream.read_to_end(&mut answer)
        });
        answer
    }
}

pub(super) fn answer(status: u16, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len()).into_bytes()
}

/// An error of S3.
pub(super) fn error(status: u16, code: &str) -> Vec<u8> {
    answer(status, &format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>injected</Message></Error>"))
}

/// Serves until the process ends. Returns the URL.
pub(super) fn serve(handle: impl Fn(&Request) -> Vec<u8> + Send + Sync + 'static) -> String {
    serve_stream(move |request, stream| stream.write_all(&handle(request)))
}

/// As [`serve`], but `handle` writes the answer itself.
pub(super) fn serve_stream(
    handle: impl Fn(&Request, &mut TcpStream) -> io::Result<()> + Send + Sync + 'static,
) -> String {
    let (listener, handle) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(handle));
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let handle = handle.clone();
            thread::spawn(move || Request::read(&stream).map(|request| handle(&request, &mut stream)));
        }
    });
    url
}
