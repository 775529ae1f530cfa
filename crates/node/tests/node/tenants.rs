//! Users that are limited to databases.

use dstore_node::SessionId;

use crate::discovery::{ask, assert_has, start};
use crate::driver::Driver;

const NO_DATABASE: &str = "-NOPERM No permissions to access database";

/// A node with a key `secret` in database 0, a client that may do everything, and one in database 0 whose user has databases 1 and 2.
fn with_tenant() -> (Driver, SessionId, SessionId) {
    let mut driver = Driver::new();
    let (chief, tenant) = (driver.connect(), driver.connect());
    assert_eq!(driver.settle(chief, "SET secret s"), "+OK");
    assert_eq!(driver.settle(chief, "ACL SETUSER ann on >pw +@all ~* &* db=1,2"), "+OK");
    assert_eq!(driver.settle(tenant, "AUTH ann pw"), "+OK");
    (driver, chief, tenant)
}

#[test]
fn a_client_in_a_forbidden_database_can_only_leave_it() {
    let (mut driver, chief, tenant) = with_tenant();
    let reads = ["GET secret", "SCAN 0", "DBSIZE", "WATCH secret", "KV.RANGE a z", "KV.WATCH s", "EVAL return(1) 0"];
    for line in reads.into_iter().chain(["FLUSHDB", "MOVE secret 1", "COPY secret mine DB 1", "SELECT 0"]) {
        assert_eq!(driver.settle(tenant, line), NO_DATABASE, "{line}");
    }
    for line in ["SELECT 1", "SET k v", "SWAPDB 1 2", "SELECT 2"] {
        assert_eq!(driver.settle(tenant, line), "+OK", "{line}");
    }
    for line in ["MOVE k 0", "COPY k secret REPLACE DB 0", "SWAPDB 2 0", "FLUSHALL"] {
        assert_eq!(driver.settle(tenant, line), NO_DATABASE, "{line}");
    }
    for line in ["KV.BACKUP RANGES", "KV.SHARDING RANGES", "KV.CLUSTER CHECK x"] {
        assert!(driver.settle(tenant, line).starts_with("-NOPERM"), "{line}");
    }
    assert_eq!(driver.settle(chief, "GET secret"), "$1 s");
    assert!(driver.settle(chief, "ACL LOG 1").contains("$8 database $7 context $8 toplevel $6 object $8 flushall"));
    assert_eq!(driver.settle(chief, "ACL DRYRUN ann GET k"), "$50 User ann has no permissions to access database GET");
    assert_eq!(driver.settle(chief, "ACL SETUSER default db=1"), "+OK");
    assert_eq!(driver.settle(tenant, "RESET"), "+RESET");
    assert_eq!(driver.settle(tenant, "GET secret"), NO_DATABASE);
}

#[test]
fn a_transaction_is_checked_in_the_databases_that_it_selects() {
    let (mut driver, chief, tenant) = with_tenant();
    let mut expect = |client, steps: &[(&str, &str)]| {
        for (line, reply) in steps {
            let got = driver.settle(client, line);
            assert!(got.starts_with(reply), "{line}: {got}");
        }
    };
    expect(tenant, &[("MULTI", "+OK"), ("SELECT 0", NO_DATABASE), ("EXEC", "-EXECABORT")]);
    expect(tenant, &[("MULTI", "+OK"), ("SELECT 1", "+QUEUED"), ("GET secret", "+QUEUED")]);
    expect(chief, &[("ACL SETUSER ann db=2", "+OK")]);
    // The SELECT fails now, so the GET would read database 0.
    let changed = "-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command \
                   is no longer allowed for the following reason: no permission";
    expect(tenant, &[("EXEC", &format!("*2 {changed} {changed}"))]);
    expect(tenant, &[("MULTI", "+OK"), ("SELECT 2", "+QUEUED"), ("SET k v", "+QUEUED"), ("EXEC", "*2 +OK +OK")]);
}

#[test]
fn a_script_stays_in_the_databases_of_its_caller() {
    let (mut driver, chief, tenant) = with_tenant();
    driver.settle(tenant, "SELECT 1");
    let library = "#!lua name=lib\nredis.register_function('leave',function() return redis.call('select',0) end)";
    driver.request_args(chief, ["FUNCTION", "LOAD", library].map(Into::into).into());
    assert!(driver.settle(chief, "PING").contains("lib"));
    assert_eq!(driver.settle(tenant, "EVAL redis.call('select',2);return(redis.call('set','k','v')) 0"), "+OK");
    for line in ["EVAL redis.call('flushall') 0", "EVAL redis.call('select',0) 0", "FCALL leave 0"] {
        let reply = driver.settle(tenant, line);
        assert!(reply.starts_with("-ERR ACL failure in script: No permissions to access database "), "{reply}");
    }
    assert!(driver.settle(chief, "ACL LOG 1").contains("$8 database $7 context $3 lua $6 object $1 0"));
    assert_eq!(driver.settle(tenant, "EVAL redis.pcall('select',0);return(redis.call('get','secret')) 0"), "$-1");
}

#[test]
fn a_blocked_client_gets_nothing_from_a_database_that_it_has_lost() {
    let (mut driver, chief, tenant) = with_tenant();
    driver.settle(tenant, "SELECT 1");
    assert_eq!(driver.settle(tenant, "BLPOP queue 0"), "");
    for line in ["ACL SETUSER ann db=2", "SELECT 1", "RPUSH queue job"] {
        driver.settle(chief, line);
    }
    assert_eq!(driver.settle(chief, "LLEN queue"), ":1");
    assert_eq!(driver.replies(tenant), NO_DATABASE);
}

#[test]
fn the_rules_hold_at_every_node() {
    let (mut cluster, nodes @ [_, follower, _]) = start();
    assert_eq!(ask(&mut cluster, follower, "ACL SETUSER ann on >pw +@all ~* db=1"), "+OK");
    for node in nodes {
        assert_eq!(ask(&mut cluster, node, "AUTH ann pw|GET k"), NO_DATABASE);
        assert_has(&mut cluster, node, "AUTH ann pw|SELECT 1|EVAL redis.call('select',0) 0", "database '0'");
        assert_has(&mut cluster, node, "ACL GETUSER ann", "$9 databases $4 db=1 $9 selectors");
        assert!(!ask(&mut cluster, node, "ACL GETUSER default").contains("databases"));
    }
}

#[test]
fn a_list_of_all_databases_does_not_cover_those_that_are_added() {
    let (mut driver, chief, tenant) = with_tenant();
    assert_eq!(driver.settle(chief, "ACL SETUSER ann db=0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,20"), "+OK");
    assert_eq!(driver.settle(tenant, "FLUSHALL"), "+OK");
    assert_eq!(driver.settle(tenant, "SELECT 17"), "-ERR DB index is out of range");
    assert_eq!(driver.settle(chief, "CONFIG SET databases 32"), "+OK");
    for line in ["FLUSHALL", "SELECT 17", "MOVE k 17", "COPY k k DB 31", "SWAPDB 0 16"] {
        assert_eq!(driver.settle(tenant, line), NO_DATABASE, "{line}");
    }
    for script in ["redis.call('flushall')", "redis.call('select',17)"] {
        assert!(driver.settle(tenant, &format!("EVAL {script} 0")).contains("ACL failure"), "{script}");
    }
    assert_eq!(driver.settle(tenant, "SELECT 20"), "+OK");
}
