//! An application finds the settings that it had. No Redis with modules is at hand, so a relay gives a plain one their answers.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use super::export::find;
use super::*;

/// Relays connections to `server`, but answers a request with one of these texts by itself. The import sends such requests one at a time.
fn with_answers(server: SocketAddr, answers: Vec<(&'static str, String)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut client in listener.incoming().map_while(Result::ok) {
            let Ok(mut server) = TcpStream::connect(server) else { return };
            let (mut replies, mut back, answers) =
                (server.try_clone().unwrap(), client.try_clone().unwrap(), answers.clone());
            thread::spawn(move || std::io::copy(&mut replies, &mut back));
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(count @ 1..) = client.read(&mut buffer) {
                    let _ = match answers.iter().find(|(request, _)| find(&buffer[..count], request).is_some()) {
                        Some((_, answer)) => client.write_all(answer.as_bytes()),
                        None => server.write_all(&buffer[..count]),
                    };
                }
                server.shutdown(Shutdown::Both)
            });
        }
    });
    url
}

/// Encodes a reply: `*2` begins an array, and any other word is a string.
fn reply(words: &str) -> String {
    let encode = |word: &str| {
        if word.starts_with('*') { format!("{word}\r\n") } else { format!("${}\r\n{word}\r\n", word.len()) }
    };
    words.split(' ').map(encode).collect()
}

#[test]
fn an_empty_cluster_gets_the_settings_of_modules_and_fails_cluster_as_a_single_redis_does() {
    let pair = Pair::new("settings", &[], &[]);
    pair.source("SET k v");
    // Each of the three ways in which a setting shows: CONFIG in Redis 8; FT.CONFIG and the arguments of `loadmodule` before.
    let url = with_answers(
        pair.redis.address(),
        vec![
            ("\r\nmodules\r\n", reply("module:name=timeseries,ver=1\nmodule:name=bf,ver=1\nmodule:name=search,ver=1")),
            ("\r\nMODULE\r\n", reply("*1 *4 name timeseries args *2 duplicate_policy LAST")),
            ("bf-error-rate", reply("*2 bf-error-rate 0.001")),
            ("DEFAULT_DIALECT", reply("*1 *2 DEFAULT_DIALECT 2")),
            ("MAXAGGREGATERESULTS", reply("*1 *2 MAXAGGREGATERESULTS unlimited")),
        ],
    );
    let mut import = pair.import(&[&url]);
    import.wait_for("loading");
    assert_eq!(import.output.matches("\ncopied: the setting").count(), 3, "{}", import.output);
    assert_has(&import.output, "set: cluster-commands no");
    import.wait_for("following");
    import.switch();
    assert_eq!(
        pair.node("TS.ADD t 1 1; TS.ADD t 1 2; TS.GET t; CONFIG GET search-default-dialect"),
        "1 1 1 2 search-default-dialect 2"
    );
    let probe = |address| Client::connect(address, PATIENCE).unwrap().call(&[b"CLUSTER", b"INFO"]).unwrap();
    assert_eq!(probe(pair.cluster.address(0)), probe(pair.redis.address()));

    pair.source("CLIENT UNPAUSE");
    pair.node("CONFIG SET ts-duplicate-policy block; CONFIG SET cluster-commands yes");
    let output = pair.import(&[&url, "--existing", "prefer"]).ends_with(Some(1));
    assert_has(&output, "ts-duplicate-policy, which is \"LAST\" at the source, is not copied");
    assert_has(&output, "warning: CLUSTER answers here, unlike at the source");
    pair.import(&[&url, "--existing", "prefer", "--skip-settings"]).ends_with(Some(0));
    assert_eq!(
        pair.node("CONFIG GET ts-duplicate-policy; CONFIG GET cluster-commands"),
        "ts-duplicate-policy block cluster-commands yes"
    );
}

#[test]
fn a_setting_that_an_empty_cluster_refuses_fails_the_import() {
    let pair = Pair::new("refused-settings", &[], &[]);
    pair.node("ACL SETUSER default -config|set");
    let import = |url: &str, flags: &[&str]| pair.import(&[&[url, "--existing", "prefer"][..], flags].concat());
    assert_has(&import(&pair.url(), &[]).ends_with(Some(1)), "CONFIG SET cluster-commands no was refused: NOPERM");
    import(&pair.url(), &["--skip-settings"]).ends_with(Some(0));

    pair.node("ACL SETUSER default +config|set; CONFIG SET cluster-commands no; ACL SETUSER default -config|set");
    let url = with_answers(pair.redis.address(), vec![("bf-error-rate", reply("*2 bf-error-rate 0.001"))]);
    assert_has(&import(&url, &[]).ends_with(Some(1)), "\"0.001\" at the source, is not copied: NOPERM");
}
