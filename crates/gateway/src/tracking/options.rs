//! [`Options`]: what a client wants of CLIENT TRACKING.

use bytes::Bytes;
use dstore_kv::ArgumentReader;
use dstore_raft::NodeId;
use dstore_resp::{Reply, parse_i64};

use crate::reply::{NOT_AN_INTEGER, OrError, SYNTAX, fail};

/// Maximum number of prefixes of one client: each changed key is compared with all of them.
const PREFIXES_MAX: usize = 1_000;

/// A client's tracking options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    /// Send invalidations to this client instead.
    pub(super) redirect: Option<i64>,
    /// Its node, if that is another one.
    pub(super) redirect_node: Option<NodeId>,
    /// Broadcast mode: track all keys with these prefixes, read or not.
    pub(super) prefixes: Option<Vec<Bytes>>,
    /// Track only keys read right after CLIENT CACHING YES.
    pub(super) opt_in: bool,
    /// Do not track keys read right after CLIENT CACHING NO.
    pub(super) opt_out: bool,
    /// Do not report the client's own changes.
    pub(super) no_loop: bool,
    /// The last CLIENT CACHING, for the next command.
    pub(super) caching: Option<bool>,
    /// Whether the client given by `redirect` is gone.
    pub(super) is_broken: bool,
}

/// The target in the arguments of CLIENT TRACKING, if they are valid and begin a redirection.
pub(crate) fn redirect_of(args: &[Bytes]) -> Option<i64> {
    let (_, options) = args.split_first().filter(|(switch, _)| switch.eq_ignore_ascii_case(b"on"))?;
    Options::parse(options, None, |_| true).ok()?.redirect
}

/// Refuses more prefixes than one client may have.
pub(crate) fn check_prefix_count(count: usize) -> OrError<()> {
    if count > PREFIXES_MAX {
        return fail(format!("ERR too many prefixes: a client may have {PREFIXES_MAX}"));
    }
    Ok(())
}

impl Options {
    /// Parses the options after `CLIENT TRACKING ON`.
    pub(super) fn parse(args: &[Bytes], before: Option<&Options>, exists: impl Fn(i64) -> bool) -> OrError<Options> {
        let (mut tracking, mut prefixes, mut broadcasts) = (Options::default(), Vec::new(), false);
        let mut rest = ArgumentReader::new(args);
        while let Some(option) = rest.next() {
            match option.to_ascii_lowercase().as_slice() {
                b"redirect" if rest.has_more() => {
                    if tracking.redirect.is_some() {
                        return fail("ERR A client can only redirect to a single other client");
                    }
                    let id = rest.next().and_then(|id| parse_i64(id));
                    let id = id.ok_or_else(|| Reply::error(NOT_AN_INTEGER))?;
                    if !exists(id) {
                        return fail("ERR The client ID you want redirect to does not exist");
                    }
                    tracking.redirect = Some(id);
                }
                // A copy, so that the prefix does not keep its request in memory.
                b"prefix" if rest.has_more() => {
                    prefixes.extend(rest.next().map(|prefix| Bytes::copy_from_slice(prefix)));
                }
                b"bcast" => broadcasts = true,
                b"optin" => tracking.opt_in = true,
                b"optout" => tracking.opt_out = true,
                b"noloop" => tracking.no_loop = true,
                _ => return fail(SYNTAX),
            }
        }
        if !broadcasts && !prefixes.is_empty() {
            return fail("ERR PREFIX option requires BCAST mode to be enabled");
        }
        if before.is_some_and(|before| before.prefixes.is_some() != broadcasts) {
            return fail(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling \
                 it with a different mode.",
            );
        }
        if broadcasts && (tracking.opt_in || tracking.opt_out) {
            return fail("ERR OPTIN and OPTOUT are not compatible with BCAST");
        }
        if tracking.opt_in && tracking.opt_out {
            return fail("ERR You can't specify both OPTIN mode and OPTOUT mode");
        }
        let switches = |before: &Options| tracking.opt_in && before.opt_out || tracking.opt_out && before.opt_in;
        if before.is_some_and(switches) {
            return fail(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling \
                 it with a different mode.",
            );
        }
        if broadcasts {
            if prefixes.is_empty() {
                // The empty prefix matches all keys.
                prefixes.push(Bytes::new());
            }
            let known = before.and_then(|before| before.prefixes.clone()).unwrap_or_default();
            check_prefix_count(known.len() + prefixes.len())?;
            tracking.prefixes = Some(joined(known, prefixes)?);
        }
        Ok(tracking)
    }

    /// Memory of the prefixes.
    pub(super) fn bytes(&self) -> usize {
        self.prefixes.iter().flatten().map(|prefix| prefix.len() + size_of::<Bytes>()).sum()
    }

    /// The flags for CLIENT TRACKINGINFO.
    pub(super) fn flags(&self) -> Vec<Reply> {
        let caching = |wanted| self.caching == Some(wanted);
        let flags = [
            (true, "on"),
            (self.prefixes.is_some(), "bcast"),
            (self.opt_in, "optin"),
            (self.opt_in && caching(true), "caching-yes"),
            (self.opt_out, "optout"),
            (self.opt_out && caching(false), "caching-no"),
            (self.no_loop, "noloop"),
            (self.is_broken, "broken_redirect"),
        ];
        flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| Reply::bulk_static(name)).collect()
    }
}

/// Adds prefixes to those of a client.
fn joined(mut all: Vec<Bytes>, new: Vec<Bytes>) -> OrError<Vec<Bytes>> {
    let known = all.len();
    for prefix in new {
        let overlaps = |other: &Bytes| other.starts_with(&prefix) || prefix.starts_with(other);
        if let Some(at) = all.iter().position(overlaps) {
            let (what, pair) = match at < known {
                true => ("an existing", [&prefix, &all[at]]),
                false => ("another provided", [&all[at], &prefix]),
            };
            let [prefix, other] = pair.map(|text| String::from_utf8_lossy(text));
            return fail(format!(
                "ERR Prefix '{prefix}' overlaps with {what} prefix '{other}'. Prefixes for a single client must not \
                 overlap."
            ));
        }
        all.push(prefix);
    }
    Ok(all)
}
