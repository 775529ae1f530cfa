//! Where credentials come from, and that `--follow` outlives them.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use dstore_e2e::refused;
use dstore_testkit::process::{Signal, run, run_to_end};
use dstore_testkit::scratch::Scratch;

use super::http::{answer, error, serve};
use super::program::{Following, SECRET, anonymous, node, restore};
use super::service::Service;
use super::{keys, write};

const ROLE: &str = "arn:aws:iam::123456789012:role/backup";
const ROLE_KEY: &str = "ASIAOFTHEROLE0123456";
const NEVER: &str = "2999-01-01T00:00:00Z";

/// Lists an empty store that lets in only this key with this token, signed for this region.
fn list(key: &'static str, token: &'static str, region: &'static str) -> Command {
    let bucket = serve(move |request| {
        let is_known = request.is_signed_by(key) && request.header("x-amz-security-token") == token;
        if !is_known || !request.header("authorization").contains(region) {
            return error(403, "AccessDenied");
        }
        answer(200, if request.is("GET", "FORMAT") { "dstore backup 1\n" } else { "<ListBucketResult/>" })
    });
    anonymous(&bucket, &["backup", "list", "s3://backups"])
}

fn role_json(key: &str, token: &str, expiry: &str) -> String {
    format!(
        r#"{{"Code":"Success","Version":1,"AccessKeyId":"{key}","SecretAccessKey":"{SECRET}","Token":"{token}","Expiration":"{expiry}"}}"#
    )
}

/// The role service of a machine, and below `/container` that of a container.
fn role_service() -> String {
    serve(|request| {
        let is_known =
            request.header("x-aws-ec2-metadata-token") == "pass" || request.header("authorization") == "pass";
        match request.target.trim_start_matches("/latest/meta-data/iam/security-credentials") {
            "/latest/api/token" => answer(200, "pass"),
            "/" if is_known => answer(200, "backup\n"),
            "/backup" | "/container" if is_known => answer(200, &role_json("local", "session", NEVER)),
            _ => answer(401, ""),
        }
    })
}

/// Gives the role to the key `local`, and for the web identity `jwt`.
fn sts() -> String {
    serve(|request| {
        let action = match String::from_utf8_lossy(&request.body) {
            form if form.contains("WebIdentityToken=jwt&") => "AssumeRoleWithWebIdentity",
            _ if request.is_signed_by("local") => "AssumeRole",
            _ => return answer(403, ""),
        };
        let keys = format!("<AccessKeyId>{ROLE_KEY}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>");
        let role = format!(
            "<Credentials>{keys}<SessionToken>sts</SessionToken><Expiration>{NEVER}</Expiration></Credentials>"
        );
        answer(200, &format!("<{action}Response><{action}Result>{role}</{action}Result></{action}Response>"))
    })
}

#[test]
fn role_services_are_never_asked_through_a_proxy() {
    let roles = role_service();
    let (container, asked) = (format!("{roles}/container"), Arc::new(AtomicUsize::new(0)));
    let (count, role_address) = (asked.clone(), roles.replace("http://", ""));
    let proxy = serve(move |request| {
        count.fetch_add(usize::from(request.target != role_address), SeqCst);
        answer(403, "")
    });
    for source in [("AWS_EC2_METADATA_SERVICE_ENDPOINT", &roles), ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container)] {
        let mut command = list("local", "session", "us-east-1");
        run(command.envs([source, ("HTTPS_PROXY", &proxy)]).env("AWS_CONTAINER_AUTHORIZATION_TOKEN", "pass"), b"");
        // The bucket is asked through the proxy for its scheme.
        let secure = serve(|_| Vec::new()).replace("http:", "https:");
        refused(&run_to_end(command.env("HTTP_PROXY", &proxy), b""), "proxy");
        refused(&run_to_end(command.env_remove("HTTP_PROXY").env("AWS_ENDPOINT_URL", secure), b""), "proxy");
        assert_eq!(asked.swap(0, SeqCst), 2);
    }
}

#[test]
fn a_web_identity_gives_a_role_and_no_other_role_replaces_it() {
    let scratch = Scratch::new("bucket-identity");
    let (token, mut command) = (scratch.path().join("token"), list(ROLE_KEY, "sts", "us-east-1"));
    command.env("AWS_WEB_IDENTITY_TOKEN_FILE", &token).env("AWS_ROLE_ARN", ROLE).env("AWS_ENDPOINT_URL_STS", sts());
    command.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", role_service()).env("AWS_ACCESS_KEY_ID", "");
    fs::write(&token, "jwt\n").unwrap();
    run(&mut command, b"");
    fs::write(&token, "wrong").unwrap();
    refused(&run_to_end(&mut command, b""), "the web identity in");
    command.env_remove("AWS_WEB_IDENTITY_TOKEN_FILE").env("AWS_EC2_METADATA_DISABLED", "true");
    refused(&run_to_end(&mut command, b""), "no credentials were found");
}

#[test]
fn profiles_give_keys_regions_and_roles() {
    let scratch = Scratch::new("bucket-profiles");
    let aws = scratch.directory(".aws");
    let config = format!(
        "\u{feff}[default]\nregion = eu-west-1\n# a comment\n\
         [profile keys]\naws_access_key_id = config\naws_secret_access_key = s\n\
         [profile role]\nrole_arn = {ROLE}\nsource_profile = default\n\
         [profile machine]\nrole_arn = {ROLE}\ncredential_source = Ec2InstanceMetadata\n\
         [profile web]\nrole_arn = {ROLE}\nweb_identity_token_file = {0}/token\n\
         [profile program]\ncredential_process = /bin/cat \"{0}/json\"\n\
         [profile a]\nrole_arn = {ROLE}\nsource_profile = b\n[profile b]\nrole_arn = {ROLE}\nsource_profile = a\n",
        aws.display()
    );
    let credentials =
        "\u{feff}[default]\n  aws_access_key_id = local\n  ; old\nstray\n  aws_secret_access_key=b=\n[empty]\nstray";
    let json = role_json("program", "", NEVER);
    for (name, text) in [("config", &config[..]), ("credentials", credentials), ("token", "jwt"), ("json", &json)] {
        fs::write(aws.join(name), text.replace('\n', "\r\n")).unwrap();
    }
    let services = [("AWS_ENDPOINT_URL_STS", sts()), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", role_service())];
    let with = |profile, mut command: Command| {
        run_to_end(command.env("HOME", scratch.path()).env("AWS_PROFILE", profile).envs(services.clone()), b"")
    };
    for (profile, key, token, region) in [
        ("", "local", "", "eu-west-1"),
        ("keys", "config", "", "us-east-1"),
        ("program", "program", "", "us-east-1"),
        ("role", ROLE_KEY, "sts", "us-east-1"),
        ("machine", ROLE_KEY, "sts", "us-east-1"),
        ("web", ROLE_KEY, "sts", "us-east-1"),
    ] {
        let output = with(profile, list(key, token, region));
        assert!(output.status.success(), "{profile}: {output:?}");
    }
    for (profile, why) in
        [("a", "in a circle"), ("empty", "no keys for the profile"), ("typo", "no keys for the profile")]
    {
        refused(&with(profile, list("local", "session", "")), why);
    }
}

#[test]
fn following_outlives_a_rotated_file_of_credentials() {
    let (scratch, service) = (Scratch::new("bucket-rotation"), Service::shared());
    let (server, file, place) = (node(&scratch, "node"), scratch.path().join("credentials"), "s3://backups/rotation");
    let store = |key| fs::write(&file, format!("[default]\naws_access_key_id={key}\naws_secret_access_key={SECRET}"));
    let (port, revoked) = (service.port(), scratch.path().join("revoked"));
    let proxy = serve(move |request| {
        if revoked.exists() && request.is_signed_by("backup") {
            error(403, "InvalidAccessKeyId")
        } else {
            request.forward(port)
        }
    });
    store("backup").unwrap();
    let mut command = anonymous(&proxy, &["backup", place]);
    let mut following = Following::start(&scratch, command.env("AWS_SHARED_CREDENTIALS_FILE", &file), server.address());
    // The old key is revoked before the new one arrives.
    scratch.directory("revoked");
    write(&server, 0..10);
    following.signal(Signal::TERM);
    following.wait("the key is refused", |said| said.contains("InvalidAccessKeyId"));
    store("rotated").unwrap();
    following.stop().unwrap();
    assert_eq!(keys(&restore(&scratch, &service.url(), &[place]).0), 10);
}

#[test]
fn following_outlives_failed_renewals_of_valid_credentials() {
    let (scratch, service) = (Scratch::new("bucket-renewal"), Service::shared());
    let (server, place, asked) = (node(&scratch, "node"), "s3://backups/renewal", Arc::new(AtomicUsize::new(0)));
    let (count, down) = (asked.clone(), scratch.path().join("down"));
    let roles = serve(move |_| {
        if down.exists() {
            count.fetch_add(1, SeqCst);
            return answer(500, "");
        }
        // They are due for renewal at once.
        let expiry = run(Command::new("date").args(["--utc", "--date=299 seconds", "+%FT%TZ"]), b"");
        answer(200, &role_json("backup", "", expiry.trim()))
    });
    let mut command = anonymous(&service.url(), &["backup", place]);
    let mut following =
        Following::start(&scratch, command.env("AWS_CONTAINER_CREDENTIALS_FULL_URI", roles), server.address());
    following
        .wait("it has uploaded", |_| !run(&mut service.dstore(&["backup", "verify", place]), b"").contains(" 0 files"));
    scratch.directory("down");
    following.wait("a renewal fails", |_| asked.load(SeqCst) > 0);
    write(&server, 0..10);
    following.stop().unwrap();
    assert_eq!(keys(&restore(&scratch, &service.url(), &[place]).0), 10);
}
