//! Users and their rights.

use crate::driver::Driver;
use crate::driver::cluster::Cluster;
use bytes::Bytes;
use dstore_node::SessionId;

const NO_KEY: &str = "-NOPERM No permissions to access a key";

fn no_command(user: &str, name: &str) -> String {
    format!("-NOPERM User {user} has no permissions to run the '{name}' command")
}

/// A client that is this user, with the password `pw`.
fn logged_in(driver: &mut Driver, name: &str) -> SessionId {
    let client = driver.connect();
    assert_eq!(driver.settle(client, &format!("AUTH {name} pw")), "+OK");
    client
}

/// A node with a client that may do everything, and the user `ann` with these rules.
fn with_ann(rules: &str) -> (Driver, SessionId, SessionId) {
    let mut driver = Driver::new();
    let chief = driver.connect();
    assert_eq!(driver.settle(chief, &format!("ACL SETUSER ann on >pw {rules}")), "+OK");
    let ann = logged_in(&mut driver, "ann");
    (driver, chief, ann)
}

#[test]
fn a_client_may_do_what_its_user_may() {
    let (mut driver, chief, ann) = with_ann("+@read +acl|whoami +set ~app:*");
    assert_eq!(driver.settle(ann, "ACL WHOAMI"), "$3 ann");
    assert_eq!(driver.settle(ann, "SET app:1 v"), "+OK");
    assert_eq!(driver.settle(ann, "GET app:1"), "$1 v");
    assert_eq!(driver.settle(ann, "GET other"), NO_KEY);
    assert_eq!(driver.settle(ann, "DEL app:1"), no_command("ann", "del"));
    assert_eq!(driver.settle(ann, "CLIENT LIST"), no_command("ann", "client|list"));
    assert_eq!(driver.settle(ann, "ACL SETUSER ann +@all"), no_command("ann", "acl|setuser"));
    assert!(driver.settle(chief, "CLIENT LIST").contains(" user=ann "));
    assert_eq!(driver.settle(chief, "CLIENT KILL USER ann"), ":1");
    assert_eq!(driver.settle(chief, "CLIENT KILL USER bob"), "-ERR No such user 'bob'");
    assert_eq!(driver.closed, [ann]);
}

#[test]
fn a_change_counts_from_its_reply_on_and_survives_a_loss_of_power() {
    let (mut driver, chief, ann) = with_ann("+@all ~*");
    assert_eq!(driver.settle(chief, "ACL SETUSER ann -get"), "+OK");
    assert_eq!(driver.settle(ann, "GET k"), no_command("ann", "get"));
    assert_eq!(driver.settle(chief, "ACL SETUSER default -flushall >pw"), "+OK");
    let mut driver = driver.lose_power(1);
    let chief = driver.connect();
    assert_eq!(driver.settle(chief, "PING"), "-NOAUTH Authentication required.");
    assert_eq!(driver.settle(chief, "AUTH pw"), "+OK");
    assert_eq!(driver.settle(chief, "FLUSHALL"), no_command("default", "flushall"));
    let ann = logged_in(&mut driver, "ann");
    assert_eq!(driver.settle(ann, "GET k"), no_command("ann", "get"));
    let hash = "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4";
    assert_eq!(
        driver.settle(ann, "ACL LIST"),
        format!(
            "*2 $105 user ann on #{hash} ~* resetchannels +@all -get $103 user default on #{hash} ~* &* +@all -flushall"
        )
    );
}

#[test]
fn requests_behind_a_change_wait_for_it() {
    let mut driver = Driver::new();
    let client = driver.connect();
    for line in
        ["ACL SETUSER bob on >pw +@all", "AUTH bob pw", "ACL WHOAMI", "ACL SETUSER bob -ping", "PING", "ACL GETUSER x"]
    {
        driver.request(client, line);
    }
    driver.end_turn();
    driver.sync_all();
    assert_eq!(driver.replies(client), format!("+OK | +OK | $3 bob | +OK | {} | $-1", no_command("bob", "ping")));
}

#[test]
fn requests_behind_a_transaction_that_changes_users_wait_for_it() {
    let mut cluster = Cluster::of_three();
    cluster.back(2);
    let client = cluster.connect(2);
    for line in ["MULTI", "ACL SETUSER bob on", "EXEC", "PING", "GET k"] {
        cluster.send(2, client, line);
    }
    cluster.settle();
    assert_eq!(cluster.take_replies(2), ["+OK", "+QUEUED", "*1 +OK", "+PONG", "$-1"]);
}

#[test]
fn mistakes_are_reported_and_change_nothing() {
    let (mut driver, chief, _) = with_ann("");
    for (line, reply) in [
        ("ACL SETUSER ann nope", "-ERR Error in ACL SETUSER modifier 'nope': Syntax error"),
        ("ACL SETUSER ann (", "-ERR Unmatched parenthesis in acl selector starting at '('."),
        ("ACL SETUSER a\0", "-ERR Usernames can't contain spaces or null characters"),
        ("ACL DELUSER ann default", "-ERR The 'default' user cannot be removed"),
        ("ACL USERS", "*2 $3 ann $7 default"),
        ("ACL SAVE", "+OK"),
        ("ACL LOAD", "-ERR nodes read no ACL file, so nothing was loaded: send the file's text with KV.LOADUSERS"),
        ("ACL CAT a b", "-ERR unknown subcommand or wrong number of arguments for 'CAT'. Try ACL HELP."),
    ] {
        assert_eq!(driver.settle(chief, line), reply, "{line}");
    }
    let load = |text: &'static str| ["KV.LOADUSERS", text].map(|word| Bytes::from_static(word.as_bytes())).to_vec();
    driver.request_args(chief, load("user bob on\nuser bob off\n"));
    driver.end_turn();
    assert!(driver.replies(chief).starts_with("-ERR WARNING: Duplicate user 'bob' found on line 2."));
}

#[test]
fn a_file_deletes_users_or_removes_passwords_only_by_force() {
    let (mut driver, chief, _) = with_ann("");
    assert_eq!(driver.settle(chief, "ACL SETUSER default >pw"), "+OK");
    let mut load = |words: &[&'static str]| {
        let args = ["KV.LOADUSERS"].iter().chain(words).map(|word| Bytes::from_static(word.as_bytes()));
        driver.request_args(chief, args.collect());
        driver.end_turn();
        driver.sync_all();
        (driver.replies(chief), driver.settle(chief, "ACL USERS"))
    };
    for (text, why) in [
        ("", "has no users, and would delete 'ann'"),
        ("\u{feff}# nobody\r\n", "has no users"),
        ("user bob on >pw", "would delete 'ann'"),
        ("user ann on >pw\nuser default on nopass ~* &* +@all", "would let everybody in as 'default'"),
        ("user ann on nopass", "would let everybody in as 'ann'"),
    ] {
        let (reply, users) = load(&[text]);
        assert!(reply.starts_with("-ERR nothing was loaded") && reply.contains(why), "{text}: {reply}");
        assert_eq!(users, "*2 $3 ann $7 default");
    }
    assert_eq!(load(&["NOW", "user bob on >pw"]).0, "-ERR syntax error");
    assert_eq!(load(&["user ann on >other\nuser bob on nopass"]), ("+OK".into(), "*3 $3 ann $3 bob $7 default".into()));
    assert_eq!(load(&["force", "user bob on nopass\n"]), ("+OK".into(), "*2 $3 bob $7 default".into()));
}

#[test]
fn clients_whose_user_is_gone_are_disconnected() {
    let (mut driver, chief, ann) = with_ann("+acl");
    let other = logged_in(&mut driver, "ann");
    assert_eq!(driver.settle(ann, "ACL DELUSER ann bob"), ":1");
    let mut closed = std::mem::take(&mut driver.closed);
    closed.sort();
    assert_eq!(closed, [ann, other], "also the one that asked, behind its reply");
    assert_eq!(driver.settle(chief, "ACL DELUSER ann"), ":0");
}

#[test]
fn requests_behind_the_deletion_of_their_user_do_not_run() {
    let (mut driver, chief, ann) = with_ann("+acl +set ~k");
    driver.request(ann, "ACL DELUSER ann");
    assert_eq!(driver.settle(ann, "SET k late"), ":1");
    assert_eq!(driver.closed, [ann]);
    assert_eq!(driver.settle(chief, "GET k"), "$-1");
}

#[test]
fn clients_that_may_no_longer_listen_are_disconnected() {
    let (mut driver, chief, ann) = with_ann("+@all &news &log:*");
    let other = logged_in(&mut driver, "ann");
    driver.settle(ann, "SUBSCRIBE news");
    driver.settle(other, "PSUBSCRIBE log:*");
    assert_eq!(driver.settle(chief, "ACL SETUSER ann -get &more"), "+OK");
    assert_eq!(driver.closed, []);
    assert_eq!(driver.settle(chief, "ACL SETUSER ann resetchannels &news"), "+OK");
    assert_eq!(driver.closed, [other]);
    assert!(driver.settle(ann, "SUBSCRIBE log:1").starts_with("-NOPERM No permissions to access a channel"));
}

#[test]
fn exec_asks_again_for_each_command() {
    let (mut driver, chief, ann) = with_ann("+@all ~*");
    for (client, line, reply) in [
        (ann, "MULTI", "+OK"),
        (ann, "SET k v", "+QUEUED"),
        (ann, "GET k", "+QUEUED"),
        (ann, "PING", "+QUEUED"),
        (chief, "ACL SETUSER ann -set", "+OK"),
    ] {
        assert_eq!(driver.settle(client, line), reply, "{line}");
    }
    let refused = "-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no \
                   longer allowed for the following reason: no permission to execute the command or subcommand";
    assert_eq!(driver.settle(ann, "EXEC"), format!("*3 {refused} $-1 +PONG"));
    driver.settle(ann, "MULTI");
    assert_eq!(driver.settle(ann, "SET k v"), no_command("ann", "set"));
    assert!(driver.settle(ann, "EXEC").starts_with("-EXECABORT"));
    for (line, reply) in [("MULTI", "+OK"), ("ACL SETUSER eve on", "+QUEUED"), ("ACL DELUSER eve eve", "+QUEUED")] {
        assert_eq!(driver.settle(chief, line), reply);
    }
    assert_eq!(driver.settle(chief, "EXEC"), "*2 +OK :1");
}

#[test]
fn a_script_has_the_rights_of_its_caller() {
    let (mut driver, chief, ann) = with_ann("+eval +get ~mine");
    let script = |text: &str, keys: &[&str]| {
        let words = ["EVAL".to_owned(), text.to_owned(), keys.len().to_string()];
        words.into_iter().chain(keys.iter().map(|key| (*key).to_owned())).map(Bytes::from).collect::<Vec<_>>()
    };
    let mut run = |client, text: &str, keys: &[&str]| {
        driver.request_args(client, script(text, keys));
        driver.end_turn();
        driver.read_all();
        driver.replies(client)
    };
    let prefix = "-ERR ACL failure in script: This user has no permissions";
    assert_eq!(run(ann, "return redis.call('get', 'mine')", &["mine"]), "$-1");
    assert_eq!(run(ann, "return 1", &["other"]), NO_KEY);
    let refused = run(ann, "return redis.call('incr', 'mine')", &[]);
    assert!(refused.starts_with(&format!("{prefix} to run the 'incr' command")), "{refused}");
    let refused = run(ann, "return redis.call('get', 'other')", &[]);
    assert!(refused.starts_with(&format!("{prefix} to access the 'other' key")), "{refused}");
    assert_eq!(run(chief, "return redis.call('incr', 'other')", &[]), ":1");
    let log = driver.settle(chief, "ACL LOG 2");
    assert!(log.contains("$3 key $7 context $3 lua $6 object $5 other $8 username $3 ann"), "{log}");
}

#[test]
fn refusals_are_in_the_log() {
    let (mut driver, chief, ann) = with_ann("+get ~mine");
    for line in ["GET other", "GET other", "SET mine v", "AUTH bob pw"] {
        assert!(driver.settle(ann, line).starts_with('-'), "{line}");
    }
    driver.pass(1500);
    let log = driver.settle(chief, "ACL LOG");
    let has = |entry: &str| assert!(log.contains(entry), "{entry} is not in {log}");
    has(
        "*3 *20 $5 count :1 $6 reason $4 auth $7 context $8 toplevel $6 object $4 AUTH $8 username $3 bob $11 age-seconds $3 1.5",
    );
    has("$5 count :1 $6 reason $7 command $7 context $8 toplevel $6 object $3 set");
    has("$5 count :2 $6 reason $3 key $7 context $8 toplevel $6 object $5 other $8 username $3 ann");
    assert_eq!(driver.settle(chief, "ACL LOG RESET"), "+OK");
    assert_eq!(driver.settle(chief, "ACL LOG"), "*0");
}

#[test]
fn passwords_are_made_of_the_nodes_secret() {
    let mut driver = Driver::new();
    let client = driver.connect();
    let [first, second] = [(); 2].map(|()| driver.settle(client, "ACL GENPASS"));
    assert!(first.starts_with("$64 ") && first.len() == 68 && first != second, "{first} {second}");
}

#[test]
fn a_change_counts_at_every_node_when_it_is_confirmed() {
    let mut cluster = Cluster::of_three();
    [2, 3].into_iter().for_each(|id| cluster.back(id));
    let [at_two, at_three] = [2, 3].map(|id| cluster.connect(id));
    assert_eq!(cluster.request(2, at_two, "ACL SETUSER ann on >pw +@all ~*"), "+OK");
    assert_eq!(cluster.request(3, at_three, "AUTH ann pw"), "+OK");
    assert_eq!(cluster.request(3, at_three, "SET k v"), "+OK");
    assert_eq!(cluster.request(2, at_two, "ACL SETUSER ann -set"), "+OK");
    // Whether it may is decided at once, before any message arrives.
    cluster.send(3, at_three, "SET k w");
    cluster.settle();
    assert_eq!(cluster.take_replies(3), [no_command("ann", "set")]);
    let script = "EVAL return(redis.call('set','k','w')) 0";
    let refused = cluster.request(3, at_three, script);
    assert!(
        refused.starts_with("-ERR ACL failure in script: This user has no permissions to run the 'set' command"),
        "{refused}"
    );
    let log = cluster.request(3, at_three, "ACL LOG 1");
    assert!(log.contains("$3 lua $6 object $3 set $8 username $3 ann"), "{log}");
}
