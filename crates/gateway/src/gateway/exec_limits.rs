//! Finds the errors that Redis lacks among the commands of a MULTI that this node answers itself.
//!
//! These commands run after the range has committed the others, when nothing can be discarded any more. So EXEC looks for such errors first.
//! [`OwnError`](dstore_kv::OwnError) does the same for the commands on data.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_wire::{Command, SessionId};

use super::Gateway;
use crate::commands::{config, connection, server};
use crate::env::Env;
use crate::pubsub::Topic;
use crate::reply::{OrError, error_text, fail};
use crate::tracking::{check_prefix_count, check_prefixes};

/// Maximum size of the [reports](is_report) of one transaction. Also bounds the time for them.
pub(super) const REPORT_BYTES_MAX: usize = 8 << 20;

/// Up to this many reports are not measured in advance, which would double their cost.
const UNMEASURED_REPORTS_MAX: usize = 8;

pub(super) const NO_DEBUG: &str = "ERR DEBUG is not supported inside a transaction";
pub(super) const LARGE_CURSOR: &str =
    "TRYAGAIN the rows of this cursor could not be loaded before EXEC; read it outside MULTI";

impl Gateway {
    /// Discards a session's MULTI if one of the commands that this node answers would fail with an error that Redis lacks.
    pub(super) fn check_exec_limits(&mut self, env: Env<'_>, id: SessionId) -> OrError<()> {
        let Err(error) = self.check_commands(env, id).and_then(|reports| self.measure_reports(env, id, &reports))
        else {
            return Ok(());
        };
        self.sessions.get_mut(id).into_iter().for_each(|session| session.transaction.end());
        let why = error_text(&error).unwrap_or_default();
        Err(Reply::Error([b"EXECABORT Transaction discarded because of: ", why].concat().into()))
    }

    /// Checks each command. Returns the reports.
    fn check_commands(&mut self, env: Env<'_>, id: SessionId) -> OrError<Vec<Command>> {
        let mut reports = Vec::new();
        let Some(session) = self.sessions.get(id) else { return Ok(reports) };
        let Some(multi) = session.transaction.multi().filter(|multi| !multi.is_aborted()) else { return Ok(reports) };
        for (spec, args) in multi.commands().iter().filter(|(spec, _)| !spec.is_evaluated()) {
            self.check_command(env, spec, args)?;
            reports.extend(is_report(spec).then(|| Command::new(spec, args.clone(), session.client.db)));
        }
        let tracking = multi.commands().iter().filter(|(spec, _)| spec.id == CommandId::ClientTracking);
        let added = tracking.flat_map(|(_, args)| args).filter(|arg| arg.eq_ignore_ascii_case(b"PREFIX")).count();
        if added > 0 {
            check_prefix_count(self.tracking.prefix_count(id) + added)?;
        }
        if self.cursors.lacks_queued_rows(session) { fail(LARGE_CURSOR) } else { Ok(reports) }
    }

    fn check_command(&self, env: Env<'_>, spec: &CommandSpec, args: &[Bytes]) -> OrError<()> {
        let limits = &self.settings.limits().commands;
        match spec.id {
            CommandId::Publish | CommandId::SPublish => {
                Topic::to_publish(spec.id, &args[1], &args[2], limits).map(drop)
            }
            CommandId::Subscribe | CommandId::PSubscribe => {
                args[1..].iter().try_for_each(|name| Topic::check_name(name, limits))
            }
            CommandId::ClientTracking => check_prefixes(&args[2..], limits),
            CommandId::ClientSetName | CommandId::ClientSetInfo => {
                args[2..].iter().try_for_each(|name| connection::check_name_size(name, "a client's name"))
            }
            CommandId::Hello => {
                let mut names = args.windows(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"SETNAME"));
                names.try_for_each(|pair| connection::check_name_size(&pair[1], "a client's name"))
            }
            CommandId::ConfigSet => match config::set(env, &self.settings, &self.auth, &args[2..]) {
                Err(error) if config::is_unsupported(&error) => Err(error),
                _ => Ok(()),
            },
            CommandId::ReplicaOf | CommandId::SlaveOf => server::replica_of(args).map(drop),
            CommandId::Debug => fail(NO_DEBUG),
            _ => Ok(()),
        }
    }

    fn measure_reports(&mut self, env: Env<'_>, id: SessionId, reports: &[Command]) -> OrError<()> {
        let mut bytes = 0;
        for report in reports.iter().filter(|_| reports.len() > UNMEASURED_REPORTS_MAX) {
            bytes += self.run_here(env, id, report).unwrap_or_else(|error| error).bytes_len();
            if bytes > REPORT_BYTES_MAX {
                return fail("ERR the replies of the transaction about this node are too large together");
            }
        }
        Ok(())
    }
}

/// Whether a command only describes this node or its cluster, and may have a long reply.
pub(super) fn is_report(spec: &CommandSpec) -> bool {
    use CommandId::*;
    matches!(spec.parent.unwrap_or(spec.id), Info | Command | Memory | PubSub | Cluster | Role | Lolwut)
        || matches!(spec.id, ConfigGet | ClientList | ClientInfo | SlowLogGet | CommandLogGet | HotKeysGet)
        || matches!(spec.id, LatencyHistogram | LatencyHistory | AclList | AclUsers | AclCat | AclGetUser)
}
