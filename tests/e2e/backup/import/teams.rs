//! Two teams with live writers come from their own servers into one cluster, and one of them leaves again.

use std::sync::atomic::AtomicUsize;
use std::thread::JoinHandle;

use super::export::start_export;
use super::*;

/// An application that writes to one database over one connection.
struct Writer {
    answered: Arc<AtomicUsize>,
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn start(address: SocketAddr, database: &'static str) -> Writer {
        let (answered, is_over) = (Arc::<AtomicUsize>::default(), Arc::<AtomicBool>::default());
        let (count, ends) = (answered.clone(), is_over.clone());
        let thread = thread::spawn(move || {
            let (mut client, mut random) = (Client::connect(address, PATIENCE).unwrap(), Random(seed()));
            while !ends.load(Ordering::Relaxed) {
                client.call(&[b"SELECT", database.as_bytes()]).unwrap();
                let is_counted = matches!(client.call(&[b"INCR", b"answered"]).unwrap(), Reply::Integer(_));
                count.fetch_add(usize::from(is_counted), Ordering::Relaxed);
                write(&mut client, &mut random);
                thread::sleep(Duration::from_millis(3));
            }
        });
        let writer = Writer { answered, is_over, thread };
        writer.wait_for_more_writes();
        writer
    }

    fn wait_for_more_writes(&self) {
        let before = self.answered.load(Ordering::Relaxed);
        until("writes are answered", || (self.answered.load(Ordering::Relaxed) >= before + 50).then_some(()));
    }

    /// Returns whether it still had its connection.
    fn stop(self) -> bool {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().is_ok()
    }
}

#[test]
fn two_teams_arrive_by_psync_and_by_scan_and_one_leaves_while_the_other_writes() {
    let mut cluster = Plan::new("import-two-teams").start();
    let (scratch, node) = (Scratch::new("import-two-teams-sources"), cluster.address(0));
    let servers = ["shop", "billing"].map(|name| start_redis8(&scratch, name, &["--notify-keyspace-events", "KA"]));
    let writers = servers.each_ref().map(|server| Writer::start(server.address(), "0"));
    let ways = [("1", &["--db", "0:1"][..]), ("2", &["--db", "0:2", "--scan"][..])];
    let mut moved = Vec::new();
    for ((server, writer), (database, flags)) in servers.iter().zip(writers).zip(ways) {
        let url = format!("redis://{}", server.address());
        let mut import = Import::start_with(&[&[url.as_str()][..], flags].concat(), Stdio::null(), &cluster, &scratch);
        import.wait_for("following");
        cluster.kill(2);
        writer.wait_for_more_writes();
        cluster.restart(2);
        assert_has(&import.switch(), "ready: the source has held back writes");
        assert!(!writer.stop(), "the source disconnects its clients");
        compare_databases(server.address(), node, &["0", database]);
        moved.push(Writer::start(node, database));
    }

    let (billing, shop, target) = (moved.remove(1), moved.remove(0), servers[1].address());
    call(target, "CLIENT UNPAUSE");
    let mut export = start_export(&cluster, target, &["--follow", "--db", "2:0", "--existing", "delete"]);
    export.wait_for("following");
    cluster.kill(1);
    billing.wait_for_more_writes();
    export.go_on();
    export.wait_for("ready: the cluster has held back writes");
    shop.wait_for_more_writes();
    export.go_on();
    assert_has(&export.ends_with(Some(0)), "every selected key was compared: both sides were equal");
    assert!(!billing.stop(), "the cluster disconnects the clients of the keys that have left");
    shop.wait_for_more_writes();
    assert!(shop.stop());
    // The write that was held back is gone with its client.
    call(node, "CLIENT UNPAUSE");
    compare_databases(node, target, &["2", "0"]);
}
