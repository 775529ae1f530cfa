//! A user who may read one prefix browses it in Chromium.

use dstore_e2e::browser::Browser;
use dstore_testkit::client::Reply;
use dstore_testkit::process::until;
use serde_json::json;

use super::Site;

/// Markup, a zero, invalid UTF-8, an escape for terminals, a change of the writing direction, and characters with a meaning in addresses.
const ODD: &[u8] = b"<img/src=x/onerror=harm=1>\0\xff\x1b\xe2\x80\xae&%#+\\x41";
const ODD_SHOWN: &str = r"<img/src=x/onerror=harm=1>\x00\xff\x1b\xe2\x80\xae&%#+\x41";

/// For each type: the start of its key's name, the command that makes it, and what its page shows. `@` stands for [`ODD`].
const TYPES: [(&str, &str, &[&str]); 10] = [
    ("string", "SET KEY v@ PXAT 4102444800000", &["v@", "2100-01-01 00:00:00 UTC"]),
    ("hash", "HSETEX KEY EX 864000 FIELDS 1 f@ v@", &["f@", "v@", "in 10 d", "never"]),
    ("list", "RPUSH KEY first v@", &["first", "v@"]),
    ("set", "SADD KEY v@", &["v@"]),
    ("zset", "ZADD KEY 2.75 v@", &["v@", "2.75"]),
    ("stream", "XADD KEY 7-1 f@ v@", &["7-1", "f@", "v@"]),
    (
        "json",
        r#"JSON.SET KEY $ {"<img>":["\u202e\u0000",9007199254740993]}"#,
        &["\"<img>\"", r"\xe2\x80\xae\u0000", "9007199254740993"],
    ),
    ("vectors", r#"VADD KEY VALUES 2 3 4 v@ NOQUANT SETATTR {"a":"<img>"}"#, &["v@", "3, 4", "\"<img>\""]),
    ("samples", "TS.ADD KEY 1700000000000 0.25 LABELS f@ v@", &["f@=v@", "2023-11-14 22:13:20 UTC", "0.25", "Mean"]),
    ("words", "FT.SUGADD KEY <img>word 1 PAYLOAD v@", &["<img>word", "v@"]),
];

fn fill(site: &mut Site) {
    until("the feature level", || {
        matches!(site.client.call(&[b"TS.CREATE", b"first"]), Ok(Reply::Simple(_))).then_some(())
    });
    site.call("DEL first");
    site.call("FT.CREATE notes SCHEMA text TEXT");
    for (name, command, _) in TYPES {
        let line = command.replace("KEY", &format!("app:{name}@"));
        site.call(Vec::from_iter(line.split('@').map(str::as_bytes)).join(ODD));
    }
    for line in ["XGROUP CREATE app:stream@ g@ 0", "XREADGROUP GROUP g@ c@ STREAMS app:stream@ >"] {
        site.call(Vec::from_iter(line.split('@').map(str::as_bytes)).join(ODD));
    }
    site.call("HSET app:note text hello,<img>");
    site.call("HSET secret:note text hello,secret");
    site.repeat(120, "'rpush','app:queue','job'..i..'.'");
    site.repeat(120, "'set','app:many:'..(1000+i),i");
    dstore_testkit::ranges::split(site.cluster.address(0), "app:many:1060");
    // The page searches only once, so both ranges must have their index by then.
    until("the index is complete", || {
        let found = site.client.call(&[b"FT.SEARCH", b"notes", b"hello"]).unwrap();
        matches!(found, Reply::Array(items) if items[0] == Reply::Integer(2)).then_some(())
    });
}

fn wait_for_text(browser: &mut Browser, selector: &str, text: &str) {
    let text = json!(text.replace('@', ODD_SHOWN));
    browser.wait_for(&format!("document.querySelector('{selector}')?.innerText.includes({text})"));
    let is_harmless = "document.images.length == 0 && !window.harm && !document.body.textContent.includes('secret:')";
    assert_eq!(browser.evaluate(is_harmless), true, "at {text}");
}

/// Clicks the link or button whose text begins so.
fn click(browser: &mut Browser, within: &str, text: &str) {
    let text = json!(text.replace('@', ODD_SHOWN));
    let found = format!(
        "[...document.querySelectorAll('{within} :is(a, button)')].find((it) => it.textContent.startsWith({text}))"
    );
    browser.wait_for(&found);
    browser.evaluate(&format!("{found}.click()"));
}

/// Tries again if the node was too slow to answer.
fn log_in(browser: &mut Browser) {
    browser.evaluate("login.elements.name.value = 'ann'; login.elements.password.value = 'look'");
    until("the login", || {
        browser.evaluate("refusal.textContent = ''; login.requestSubmit()");
        browser.wait_for("login.hidden || refusal.textContent");
        (browser.evaluate("login.hidden") == true).then_some(())
    });
}

fn search(browser: &mut Browser, index: &str, query: &str) {
    browser.evaluate(&format!("index.value = '{index}'; query.value = '{query}'; query.form.requestSubmit()"));
}

fn browse_each_type(browser: &mut Browser) {
    for (name, _, texts) in TYPES {
        click(browser, "#tree", &format!("{name}@"));
        wait_for_text(browser, "#detail h1", &format!("app:{name}@"));
        for text in texts.iter().chain(&["Range"]) {
            wait_for_text(browser, "#detail", text);
        }
        let fits = "document.documentElement.scrollWidth <= document.documentElement.clientWidth";
        assert_eq!(browser.evaluate(fits), true, "{name}");
    }
}

fn follow_a_group_to_its_pending_entry(browser: &mut Browser) {
    click(browser, "#tree", "stream@");
    for (link, text) in [("Groups", "Lag"), ("g@", "Last seen"), ("c@", "Deliveries"), ("7-1", "v@")] {
        click(browser, "#detail", link);
        wait_for_text(browser, "#detail table", text);
    }
}

fn turn_pages(browser: &mut Browser) {
    click(browser, "#tree", "queue");
    click(browser, "#detail", "Next");
    wait_for_text(browser, "#detail", "job51.");
    browser.evaluate("history.back()");
    wait_for_text(browser, "#detail", "job1.");
    click(browser, "#tree", "string");
    click(browser, "#detail", "Hex");
    wait_for_text(browser, "#detail", "3e 00 ff 1b");
    click(browser, "#tree", "many:");
    click(browser, "#tree", "Show more");
    wait_for_text(browser, "#tree", "1120");
}

#[test]
fn a_user_of_one_prefix_browses_each_type_and_sees_nothing_else() {
    let mut site = Site::start(3);
    fill(&mut site);
    // Under a name, the console asks for a login even if clients need no password.
    let address = format!("http://console.localhost:{}", site.console.port());
    let browser = &mut Browser::open(site.cluster.scratch());
    browser.set_width(1280);
    browser.go_to(&format!("{address}/data"));
    browser.wait_for("!login.hidden");
    log_in(browser);
    wait_for_text(browser, "#detail .facts", "Keys\n132\n");
    wait_for_text(browser, "#tree", "app:\n132");

    browser.evaluate("document.querySelector('#tree [tabindex=\"0\"]').focus()");
    browser.press("ArrowRight");
    wait_for_text(browser, "#tree", "hash@");
    browser.press("ArrowDown");
    browser.press("Enter");
    wait_for_text(browser, "#detail h1", "app:hash@");

    browse_each_type(browser);
    follow_a_group_to_its_pending_entry(browser);
    turn_pages(browser);
    browser.set_width(360);
    browse_each_type(browser);

    search(browser, "", "note");
    wait_for_text(browser, "#detail .facts", "Keys\n1\n");
    search(browser, "notes", "hello");
    wait_for_text(browser, "#detail", "1 of 1 document");
    wait_for_text(browser, "#detail", "hello,<img>");
    browser.evaluate("location.hash = 'key=other'");
    wait_for_text(browser, "#detail", "NOPERM");

    browser.go_to(&address);
    wait_for_text(browser, "#counted", "Of all 132 keys");
    wait_for_text(browser, "#prefixes", "app:many:");
    let link = browser.evaluate("[...large.querySelectorAll('a')].find((it) => it.text.startsWith('app:hash')).href");
    browser.go_to(link.as_str().unwrap());
    wait_for_text(browser, "#detail", "f@");

    site.call("ACL SETUSER ann -hscan");
    browser.evaluate("location.hash = 'key=app:note'");
    browser.wait_for("!login.hidden && !document.body.textContent.includes('app:')");
}
