//! Implements the traits through which `reqsign` uses environment variables, files, subprocesses, hashes and HTTP.
//!
//! The traits of `reqsign` are asynchronous. These implementations block, so no async runtime is needed.

use std::collections::HashMap;
use std::env;
use std::fs::File;
use std::io::Read;
use std::process::{Command, Stdio};

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{CommandExecute, CommandOutput, Context, FileRead, HttpSend, Result, StaticEnv};
use sha1::{Digest, Sha1};
use sha2::Sha256;
use ureq::http::{Request, Response};

use super::http::{HttpClient, SMALL_RESPONSE_BYTES_MAX};
use crate::hash::sha256;

/// Maximum bytes read from a profile or token file.
const CREDENTIAL_FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug)]
struct ReqsignHostAdapter;

/// The environment variables of this process. An empty variable counts as unset.
pub(super) fn non_empty_env_vars() -> HashMap<String, String> {
    let all = env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    all.map(|(name, value)| (name, value.trim().to_owned())).filter(|(_, value)| !value.is_empty()).collect()
}

/// Creates a `reqsign` context with these environment variables. The context has no HTTP client yet, because creating one needs the CA
/// settings from the AWS profile.
pub(super) fn signing_context(variables: HashMap<String, String>) -> Context {
    let env = StaticEnv { home_dir: variables.get("HOME").map(Into::into), envs: variables };
    Context::new()
        .with_env(env)
        .with_file_read(ReqsignHostAdapter)
        .with_command_execute(ReqsignHostAdapter)
        .with_crypto(ReqsignHostAdapter)
}

/// Strips a BOM, CRs and comments from an AWS configuration file. If the file has profiles, also strips stray lines and
/// needless indentation, which `reqsign` would parse as continuation lines.
fn normalize_aws_config(text: &str) -> String {
    let mut out = String::new();
    // The indentation of the line, such as `s3 =`, that opened the current nested block.
    let mut parent = None;
    let lines = text.trim_start_matches('\u{feff}').lines();
    let has_profiles = lines.clone().any(|line| line.trim_start().starts_with('['));
    for line in lines {
        let (indentation, line) = (line.len() - line.trim_start().len(), line.trim());
        let is_stray = has_profiles && !line.starts_with('[') && !line.contains('=');
        if is_stray || line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if parent.is_some_and(|parent| indentation > parent) {
            out.push(' ');
        } else {
            parent = matches!(line.split_once('='), Some((_, ""))).then_some(indentation);
        }
        out.extend([line, "\n"]);
    }
    out
}

impl FileRead for ReqsignHostAdapter {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(path)?.take(CREDENTIAL_FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(normalize_aws_config(&String::from_utf8_lossy(&bytes)).into_bytes())
    }
}

impl CommandExecute for ReqsignHostAdapter {
    async fn command_execute(&self, program: &str, arguments: &[&str]) -> Result<CommandOutput> {
        let mut child = Command::new(program).args(arguments).stdout(Stdio::piped()).spawn()?;
        let mut stdout = Vec::new();
        let read = child.stdout.take().expect("it is piped").take(SMALL_RESPONSE_BYTES_MAX).read_to_end(&mut stdout);
        let status = child.wait()?.code().unwrap_or(-1);
        read?;
        Ok(CommandOutput { status, stdout, stderr: Vec::new() })
    }
}

impl CryptoProvider for ReqsignHostAdapter {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        Ok(Sha1::digest(input).into())
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        Ok(sha256(input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20]> {
        let mac = Hmac::<Sha1>::new_from_slice(key).expect("keys have any length");
        Ok(mac.chain_update(input).finalize().into_bytes().into())
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        let mac = Hmac::<Sha256>::new_from_slice(key).expect("keys have any length");
        Ok(mac.chain_update(input).finalize().into_bytes().into())
    }
}

impl HttpSend for HttpClient {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let (head, body) = request.into_parts();
        let answer = self.send(Request::from_parts(head, &body[..]), SMALL_RESPONSE_BYTES_MAX)?;
        // Trim whitespace: `reqsign` puts a returned token or role name into its next request.
        Ok(answer.map(|body| Bytes::copy_from_slice(body.trim_ascii())))
    }
}
