//! The users of Redis 8.8, through `dstore convert --users` and KV.LOADUSERS.

use std::collections::BTreeSet;
use std::process::Command;

use dstore_e2e::connect;
use dstore_testkit::process::{dstore_program, run_to_end};

use super::{Pair, assert_has};

#[test]
fn no_category_gives_a_converted_user_a_command_that_it_lacked_in_redis() {
    let pair = Pair::new("users", &[], &[]);
    let names = |reply: String| BTreeSet::from_iter(reply.to_lowercase().split(' ').map(str::to_owned));
    let common = &names(pair.source("COMMAND LIST")) & &names(pair.node("COMMAND LIST"));
    let categories = &names(pair.source("ACL CAT")) & &names(pair.node("ACL CAT"));
    let mut file = "user app on >secret ~* +@read +@write -@dangerous\n".to_owned();
    for category in &categories {
        file += &format!("user with-{category} +@{category}\nuser without-{category} +@all -@{category}\n");
    }
    std::fs::write(pair.file("users.acl"), file).unwrap();
    let mut convert = Command::new(dstore_program());
    convert.args(["convert", "--users", &pair.file("users.acl")]);
    assert_eq!(run_to_end(&mut convert, b"").status.code(), Some(1));
    let output = run_to_end(convert.arg("--skip-commands"), b"");
    assert!(output.status.success(), "{output:?}");
    assert_has(&String::from_utf8_lossy(&output.stderr), "+ft.alter +ft.create");
    let users = String::from_utf8(output.stdout).unwrap();
    assert!(!users.contains("secret"), "{users}");
    redis::cmd("KV.LOADUSERS").arg(users).exec(&mut connect(pair.cluster.address(0))).unwrap();
    assert_has(&pair.node("ACL DRYRUN app FT.CREATE i SCHEMA a TAG"), "no permissions");
    assert_eq!(pair.node("ACL DRYRUN app FT.SEARCH i x"), "OK");

    for category in &categories {
        let request = format!("ACL CAT {category}");
        let (theirs, ours) = (names(pair.source(&request)), names(pair.node(&request)));
        assert_eq!(&ours & &common, &theirs & &common, "@{category}");
        for (rules, user) in [(format!("+@{category}"), "with"), (format!("+@all -@{category}"), "without")] {
            pair.source(&format!("ACL SETUSER {user}-{category} ~* {rules}"));
            pair.node(&format!("ACL SETUSER {user}-{category} ~*"));
            for request in ["VCARD k", "VREM k a"].map(|request| format!("ACL DRYRUN {user}-{category} {request}")) {
                assert!(pair.node(&request) != "OK" || pair.source(&request) == "OK", "{request}");
            }
        }
    }
}

#[test]
fn an_import_that_may_not_list_the_indexes_of_the_cluster_does_not_begin() {
    let pair = Pair::new("unlisted", &[], &[]);
    pair.source("SET a 1; SAVE");
    pair.node("FT.CREATE i SCHEMA a TAG; ACL SETUSER default -ft._list");
    assert_has(&pair.import(&[&pair.file("dump.rdb")]).ends_with(Some(1)), "needs +ft._list");
}
