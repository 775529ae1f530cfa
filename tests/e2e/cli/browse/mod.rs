//! The console's view of the data: in a real browser, and by the requests that its page sends.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

mod page;
mod requests;
mod values;

use std::net::SocketAddr;

use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{PATIENCE, SMALL, STEADY};

/// A cluster whose first node has a console. The user `ann` may read the keys that begin with `app:`.
struct Site {
    cluster: Cluster,
    client: Client,
    console: SocketAddr,
}

impl Site {
    fn start(nodes: usize) -> Site {
        let mut cluster = Plan::new("browse").nodes(nodes).in_memory().flags(&SMALL).flags(&STEADY).prepare();
        let console = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        cluster.add_flags(0, &["--admin-listen", &console.to_string()]);
        cluster.start_all();
        let client = cluster.dialer().connect(cluster.address(0), PATIENCE).unwrap();
        let mut site = Site { cluster, client, console };
        site.call("ACL SETUSER ann on >look %R~app:* +@read -keys +info");
        site.call("ACL SETUSER ann +ft._list +ft.suglen +ft.sugget +vcard +vrange +vemb +vgetattr");
        site
    }

    /// Runs a command whose words have no spaces.
    fn call(&mut self, line: impl AsRef<[u8]>) -> Reply {
        let reply = self.client.call(&Vec::from_iter(line.as_ref().split(|byte| *byte == b' '))).unwrap();
        assert!(!matches!(reply, Reply::Error(_)), "{}: {reply:?}", line.as_ref().escape_ascii());
        reply
    }

    /// Runs a command for each `i` from 1 to `times`. Its arguments are in Lua.
    fn repeat(&mut self, times: usize, arguments: &str) {
        self.call(format!("EVAL for\ti=1,{times}\tdo\tredis.call({arguments})end 0"));
    }
}
