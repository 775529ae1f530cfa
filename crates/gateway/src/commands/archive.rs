//! BGSAVE, and the subcommands of KV.BACKUP by which archivers talk to the cluster. The leader of the system range answers them.
//!
//! ```text
//!  KV.BACKUP LEASE target                       takes or renews the lease: 1 if this node holds it, the holder, the time of the last BGSAVE
//!  KV.BACKUP RELEASE target                     gives the lease up
//!  KV.BACKUP KEEP target [range index term]...  nodes keep their logs after this position; without one, they no longer do
//!  KV.BACKUP STATE target earliest [failure]    the earliest restorable time in ms or 0, and the current failure
//! ```
//!
//! An array of one element asks for a repetition.

use bytes::Bytes;
use dstore_wire::archive::{
    ArchiveAction, ArchivePosition, ArchiveRequest, ArchiveState, ArchivedEntry, FAILURE_BYTES_MAX,
    POSITION_RANGES_MAX, TARGET_BYTES_MAX,
};
use dstore_wire::messages::Administer;

use crate::auth::{audit, text_of};
use crate::env::Env;
use crate::output::OperatorRequest;
use crate::reply::{NOT_AN_INTEGER, OrError, SYNTAX, fail};
use crate::session::Session;

const NO_BACKUP_TO: &str = "ERR BGSAVE is not supported: every answered write is already on disk; write an .rdb file with \
                            `dstore export dump.rdb --connect HOST:PORT`, or set backup_to, and BGSAVE takes a backup";

/// Reads KV.BACKUP LEASE, RELEASE, KEEP or STATE.
pub(super) fn parse(session: &Session, args: &[Bytes]) -> OrError<OperatorRequest> {
    let [_, subcommand, target, rest @ ..] = args else { return fail(SYNTAX) };
    let action = match (subcommand.to_ascii_uppercase().as_slice(), rest) {
        (b"LEASE", []) => ArchiveAction::Lease(()),
        (b"RELEASE", []) => ArchiveAction::Release(()),
        (b"KEEP", numbers) => ArchiveAction::Keep(position(numbers)?),
        (b"STATE", [earliest_ms, failure @ ..]) if failure.len() <= 1 => ArchiveAction::State(ArchiveState {
            earliest_ms: number(earliest_ms)?,
            failure: failure.first().map(|text| short_line(text)).unwrap_or_default(),
        }),
        _ => return fail(SYNTAX),
    };
    let ends_retention = matches!(action, ArchiveAction::Keep(_)) && rest.is_empty();
    // An empty target is refused below.
    let target = std::str::from_utf8(target).ok().filter(|text| text.len() <= TARGET_BYTES_MAX).unwrap_or_default();
    let request = ArchiveRequest { target: target.to_owned(), is_configured: false, action: Some(action) };
    if !request.is_sound() {
        return fail(format!("ERR a target is one line of text, of 1 to {TARGET_BYTES_MAX} bytes"));
    }
    if ends_retention {
        audit(session, "requested", || text_of(args));
    }
    Ok(administer(request))
}

/// BGSAVE [SCHEDULE]: asks the node that runs the backups for one. This node fills in the target.
pub(crate) fn background_save(env: Env<'_>, args: &[Bytes]) -> OrError<OperatorRequest> {
    if env.node.last_backup_ms().is_none() {
        return fail(NO_BACKUP_TO);
    }
    if args.len() > 2 || args.get(1).is_some_and(|option| !option.eq_ignore_ascii_case(b"SCHEDULE")) {
        return fail(SYNTAX);
    }
    Ok(administer(ArchiveRequest { action: Some(ArchiveAction::Save(env.now.wall_ms())), ..ArchiveRequest::default() }))
}

fn administer(request: ArchiveRequest) -> OperatorRequest {
    OperatorRequest::Administer(Box::new(Administer { archive: Some(request), ..Administer::default() }))
}

fn position(numbers: &[Bytes]) -> OrError<ArchivePosition> {
    let (triples, []) = numbers.as_chunks::<3>() else { return fail(SYNTAX) };
    if triples.len() > POSITION_RANGES_MAX {
        return fail(format!("ERR a position has at most {POSITION_RANGES_MAX} ranges"));
    }
    let mut ends = Vec::with_capacity(triples.len());
    for [range, index, term] in triples {
        ends.push(ArchivedEntry { range: number(range)?, index: number(index)?, term: number(term)? });
    }
    ends.sort_unstable_by_key(|end| end.range);
    if ends.windows(2).any(|pair| pair[0].range == pair[1].range) {
        return fail("ERR a position names each range once");
    }
    Ok(ArchivePosition { ends })
}

fn number(text: &[u8]) -> OrError<u64> {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).map_or_else(|| fail(NOT_AN_INTEGER), Ok)
}

/// The beginning of a text, without line breaks and without the control characters that a terminal would obey.
fn short_line(text: &[u8]) -> String {
    let mut line = String::from_utf8_lossy(&text[..text.len().min(FAILURE_BYTES_MAX)]).replace(char::is_control, " ");
    line.truncate(line.floor_char_boundary(FAILURE_BYTES_MAX));
    line
}
