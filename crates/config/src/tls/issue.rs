//! `dstore cert`: makes an authority, and certificates for nodes and clients.
//!
//! The authority is remade from its key alone, so a later run can renew the certificates. It keeps the names of the nodes' certificate.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};

use super::files::{certificates, read};
use super::names::{self, is_same};
use super::watch::date;
use crate::clock;
use crate::private::read_key;

/// Clients need a new copy of the authority's certificate when it expires, so it lasts long.
const AUTHORITY_DAYS: u64 = 3650;
/// The longest that all common clients accept.
const CERTIFICATE_DAYS: u64 = 825;
/// Certificates are valid from this long before they are made, for machines whose clocks are behind.
const EARLIER_DAYS: u64 = 1;
const DAY_S: u64 = 24 * 3600;

/// Permissions of keys and of certificates.
const SECRET: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// Names of every node for clients on the same machine.
const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The files that `dstore cert` makes.
pub struct Issued {
    dir: PathBuf,
    names: Vec<String>,
    /// Whether the authority is new.
    is_new: bool,
    expires: String,
}

/// Makes certificates in `dir` for nodes that clients reach as `added`. An authority that is there already is kept, and so are the names
/// of the previous certificate, except those in `dropped`.
///
/// # Errors
///
/// A name is invalid, or a file cannot be written or read.
pub fn issue(dir: &Path, added: &[String], dropped: &[String]) -> anyhow::Result<Issued> {
    let all = all_names(&dir.join("node.crt"), added, dropped)?;
    // Checks the names before anything is written.
    let mut node = leaf("dstore node", &all)?;
    node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let mut client = leaf("dstore client", &[])?;
    client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    let (authority, is_new) = authority(dir)?;
    for (name, params) in [("node", node), ("client", client)] {
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &authority)?;
        replace(&dir.join(format!("{name}.key")), &key.serialize_pem(), SECRET)?;
        replace(&dir.join(format!("{name}.crt")), &certificate.pem(), PUBLIC)?;
    }
    Ok(Issued { dir: dir.to_owned(), names: all, is_new, expires: date(today() + CERTIFICATE_DAYS * DAY_S) })
}

/// The names of the certificate that replaces the one at `path`, if there is one.
fn all_names(path: &Path, added: &[String], dropped: &[String]) -> anyhow::Result<Vec<String>> {
    let read_names = || names::of(&certificates(&read(path)?, path)?[0]).context("it is damaged");
    let previous = path.exists().then(read_names).transpose().with_context(|| {
        format!("cannot read the names in {}: remove the file, and give all names with --name", path.display())
    })?;
    let mut kept = previous.unwrap_or_default();
    for name in dropped {
        if LOCAL_NAMES.iter().any(|local| is_same(local, name)) {
            bail!("`{name}` is always included, and cannot be dropped");
        } else if !kept.iter().any(|old| is_same(old, name)) {
            bail!("`{name}` cannot be dropped: {} does not have that name", path.display());
        }
    }
    kept.retain(|old| !dropped.iter().any(|name| is_same(old, name)));
    let mut all: Vec<String> = LOCAL_NAMES.map(str::to_owned).to_vec();
    for name in kept.iter().chain(added) {
        if !all.iter().any(|known| is_same(known, name)) {
            all.push(name.clone());
        }
    }
    Ok(all)
}

fn today() -> u64 {
    clock::now().wall_ms() / 1000
}

/// Parameters of a certificate that is valid for `days`.
fn valid_for(days: u64, name: &str, params: CertificateParams) -> CertificateParams {
    let (epoch, now) = (date_time_ymd(1970, 1, 1), today());
    let mut params = params;
    params.not_before = epoch + Duration::from_secs(now.saturating_sub(EARLIER_DAYS * DAY_S));
    params.not_after = epoch + Duration::from_secs(now + days * DAY_S);
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Parameters of a certificate for a node or a client.
fn leaf(name: &str, names: &[String]) -> anyhow::Result<CertificateParams> {
    for name in names {
        if name.is_empty() || name.contains(|letter: char| letter.is_whitespace() || ":/".contains(letter)) {
            let is_address = name.parse::<std::net::Ipv6Addr>().is_ok();
            if !is_address {
                bail!("`{name}` is no name of a host: give a name or an address, without a port");
            }
        }
    }
    let params = CertificateParams::new(names.to_vec()).context("a name is invalid")?;
    let mut params = valid_for(CERTIFICATE_DAYS, name, params);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// The authority in `dir`, and whether it was made just now.
fn authority(dir: &Path) -> anyhow::Result<(Issuer<'static, KeyPair>, bool)> {
    let (certificate, key_file) = (dir.join("ca.crt"), dir.join("ca.key"));
    let (key, is_new) = if key_file.exists() {
        let pem = String::from_utf8(read_key(&key_file, "key of the authority")?);
        let key = pem.ok().and_then(|pem| KeyPair::from_pem(&pem).ok());
        (key.with_context(|| format!("{} is no key: remove it for a new authority", key_file.display()))?, false)
    } else if certificate.exists() {
        bail!(
            "{} is there without its key ca.key: put the key there to renew certificates, or choose another directory",
            certificate.display()
        );
    } else {
        let key = KeyPair::generate()?;
        replace(&key_file, &key.serialize_pem(), SECRET)?;
        (key, true)
    };
    // Authorities of the same name would be taken for each other.
    let id = CertificateParams::default().key_identifier(&key);
    let id = hex::encode(&id[..4]);
    let mut params = valid_for(AUTHORITY_DAYS, &format!("dstore authority {id}"), CertificateParams::default());
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    if !certificate.exists() {
        replace(&certificate, &params.self_signed(&key)?.pem(), PUBLIC)?;
    }
    Ok((Issuer::new(params, key), is_new))
}

/// Writes a file with these permissions. A node that looks at the same time finds the old file or the new one.
fn replace(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let cannot = || format!("cannot write {}", path.display());
    let new = path.with_extension("new");
    match fs::remove_file(&new) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error).with_context(cannot),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new).with_context(cannot)?;
    // Certificates are sent to everybody who connects, so others may read them.
    file.set_permissions(Permissions::from_mode(mode)).with_context(cannot)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).with_context(cannot)?;
    fs::rename(&new, path).with_context(cannot)
}

impl Issued {
    /// What was made, and what to copy where.
    pub fn text(&self) -> String {
        let authority = if self.is_new {
            "the authority. ca.key can make certificates: keep it off the nodes, and safe"
        } else {
            "the authority that was there before"
        };
        format!(
            "certificates in {dir}, valid until {expires}:\n  ca.crt, ca.key          {authority}\n  node.crt, node.key      for the nodes, reached as {names}\n  \
             client.crt, client.key  for clients\n\n\
             copy ca.crt, node.crt and node.key to each node, and start it with\n  \
             dstore start --tls-listen HOST:6379 --tls-cert-file node.crt --tls-key-file node.key --tls-ca-cert-file ca.crt ...\n\
             copy ca.crt, client.crt and client.key to each client:\n  \
             redis-cli --tls --cacert ca.crt --cert client.crt --key client.key -h HOST\n\n\
             To renew the certificates, run `dstore cert {dir}` again and copy the new files. Nodes notice them by themselves.\n",
            dir = self.dir.display(),
            expires = self.expires,
            names = self.names.join(", "),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_run_keeps_the_authority_and_renews_the_rest() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("new");
        let read = |name: &str| fs::read(dir.join(name)).unwrap();
        let first = issue(&dir, &["db.example".to_owned(), "10.0.0.1".to_owned()], &[]).unwrap();
        assert!(
            first.text().contains("reached as localhost, 127.0.0.1, ::1, db.example, 10.0.0.1"),
            "{}",
            first.text()
        );
        let (authority, node) = (read("ca.crt"), read("node.crt"));
        let second = issue(&dir, &[], &[]).unwrap();
        assert!(first.is_new && !second.is_new);
        let mode = |name: &str| fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["ca.key", "node.key", "client.key", "ca.crt"].map(mode), [SECRET, SECRET, SECRET, PUBLIC]);
        assert_eq!(read("ca.crt"), authority);
        assert_ne!(read("node.crt"), node);
        fs::remove_file(dir.join("ca.key")).unwrap();
        assert!(issue(&dir, &[], &[]).err().unwrap().to_string().contains("without its key"));
    }

    #[test]
    fn invalid_names_are_refused_before_anything_is_written() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("new");
        for name in ["", "a b", "db:6379", "redis://db", "café"] {
            assert!(issue(&dir, &[name.to_owned()], &[]).is_err(), "{name}");
        }
        assert!(!dir.exists());
        issue(&dir, &["fe80::1".to_owned()], &[]).unwrap();
    }
}
