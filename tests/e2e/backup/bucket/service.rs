//! [`Service`]: a real SeaweedFS on loopback.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use dstore_testkit::ports::free_ports;
use dstore_testkit::process::PATIENCE;
use dstore_testkit::python::seaweedfs;
use dstore_testkit::scratch::Scratch;

use super::program::dstore;

/// A service with the buckets `backups`, where each test has a prefix, and `whole`. Dropping it ends it.
pub(super) struct Service {
    process: Child,
    port: u16,
    scratch: Scratch,
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill(); // it may have ended
        let _ = self.process.wait();
    }
}

impl Service {
    /// It takes seconds to start, so tests that overlap use the same one.
    pub(super) fn shared() -> Arc<Service> {
        static RUNNING: Mutex<Weak<Service>> = Mutex::new(Weak::new());
        let mut running = RUNNING.lock().unwrap();
        // Another process may take one of its ports.
        let start = || Arc::new((0..3).find_map(|_| Service::try_start()).expect("SeaweedFS ends at its start"));
        let service = running.upgrade().unwrap_or_else(start);
        *running = Arc::downgrade(&service);
        service
    }

    /// None if it has ended.
    fn try_start() -> Option<Service> {
        let scratch = Scratch::new("seaweedfs");
        let requirements = Path::new(env!("CARGO_MANIFEST_DIR")).join("requirements.txt");
        let access = scratch.path().join("access.json");
        let user = r#"{"identities": [{"name": "backup", "actions": ["Admin"], "credentials":
            [{"accessKey": "backup", "secretKey": "a/secret+"}, {"accessKey": "rotated", "secretKey": "a/secret+"}]}]}"#;
        std::fs::write(&access, user).unwrap();
        let ports = free_ports(8);
        let mut command = Command::new(seaweedfs(&requirements));
        command.args(["server", "-filer", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.port.iceberg=0"]);
        // Each bucket takes seven volumes.
        command.args(["-volume.max=32", "-master.telemetry=false"]).env("AWS_EC2_METADATA_DISABLED", "true");
        command.arg(format!("-dir={}", scratch.directory("service").display()));
        command.arg(format!("-s3.config={}", access.display()));
        for (of, [port, grpc]) in ["master", "volume", "filer", "s3"].iter().zip(ports.as_chunks().0) {
            command.args([format!("-{of}.port={port}"), format!("-{of}.port.grpc={grpc}")]);
        }
        let log = std::fs::File::create(scratch.path().join("service.stderr")).unwrap();
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let mut service = Service { process, port: ports[6], scratch };
        let until = Instant::now() + PATIENCE;
        while TcpStream::connect(("127.0.0.1", service.port)).is_err() || !create_bucket(ports[4], "backups") {
            assert!(Instant::now() < until, "the service is not ready: see {}", service.scratch.path().display());
            if service.process.try_wait().unwrap().is_some() {
                println!("{}", std::fs::read_to_string(service.scratch.path().join("service.stderr")).unwrap());
                return None;
            }
            thread::sleep(Duration::from_millis(20)); // it tells nobody when it is ready
        }
        assert!(create_bucket(ports[4], "whole"));
        Some(service)
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub(super) fn dstore(&self, arguments: &[&str]) -> Command {
        dstore(&self.url(), arguments)
    }
}

/// Buckets are directories of the service's filer.
fn create_bucket(filer: u16, name: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", filer)) else { return false };
    let request =
        format!("POST /buckets/{name}/ HTTP/1.1\r\nHost: filer\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    let mut answer = String::new();
    stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut answer)).is_ok()
        && answer.starts_with("HTTP/1.1 201")
}
