//! Commands that need no data: PING, TIME, ACL, SHUTDOWN and others. Dispatches to the files of the larger ones.

use bytes::Bytes;
use dstore_resp::{CommandId, Reply, answer_command, parse_i64};
use dstore_wire::{Command, Now, SessionId};

use super::audit::text_of;
use super::state::Gateway;
use crate::at::At;
use crate::connection::{self, REDIS_VERSION};
use crate::output::Output;

impl Gateway {
    /// Answers a command that needs no data, alone or inside EXEC.
    pub(super) fn answer_here(&mut self, at: At<'_>, id: SessionId, command: &Command) -> Reply {
        let (spec, args) = (command.spec, &command.args[..]);
        let Some(session) = self.sessions.get_mut(id) else { return Reply::Null };
        let container = spec.parent.unwrap_or(spec.id);
        match container {
            CommandId::Ping => connection::ping(session, args),
            CommandId::Publish | CommandId::SPublish => {
                session.unfenced.note_publish();
                self.publish(spec.id, &args[1], &args[2])
            }
            CommandId::PubSub => self.pubsub(spec.id, args),
            CommandId::Echo => Reply::Bulk(args[1].clone()),
            CommandId::Select => connection::select(session, args),
            CommandId::Auth | CommandId::Hello => self.authenticate(at, id, spec.id, args),
            CommandId::Unwatch => {
                session.unwatch();
                Reply::OK
            }
            CommandId::Client => self.client(at, id, spec.id, args),
            CommandId::Config => {
                let reply = self.config(at, spec.id, args);
                if spec.id == CommandId::ConfigSet && reply == Reply::OK {
                    self.audit(id, "changed", || text_of(args));
                }
                reply
            }
            CommandId::SlowLog => self.slow_log.answer(spec.id, args),
            CommandId::Latency => {
                let threshold_ms = self.settings.latency_threshold_ms;
                self.latency.answer(spec.id, args, &self.calls, threshold_ms)
            }
            CommandId::Acl => self.acl(at, id, spec.id, args),
            CommandId::Monitor => self.monitor(id),
            CommandId::Info | CommandId::Memory => at.node.describe(at.now, spec.id, args, &self.figures(id)),
            CommandId::Cluster => self.cluster(at, id, spec.id, args),
            CommandId::Sentinel => self.sentinel(at, id, spec.id, args),
            CommandId::Role => self.role(at, id),
            // Every node accepts all commands anyway.
            CommandId::ReadOnly | CommandId::ReadWrite | CommandId::Asking => Reply::OK,
            CommandId::Time => time(at.now),
            CommandId::Lolwut => lolwut(args, self.facts.version),
            CommandId::Wait | CommandId::WaitAof => self.wait_in_block(at, spec.id, args),
            CommandId::Debug => Reply::error("ERR DEBUG is not supported inside a transaction"),
            _ => answer_command(spec.id, args)
                .unwrap_or_else(|| Reply::error(format!("ERR {} is not supported", spec.full_name))),
        }
    }

    /// SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT]: stops this node as a signal does. There is no reply; the
    /// connection closes. No save is needed: every acknowledged write is on disk.
    pub(super) fn shutdown(&mut self, id: SessionId, args: &[Bytes]) -> Option<Reply> {
        let (mut save, mut nosave, mut abort, mut others) = (false, false, false, false);
        for arg in &args[1..] {
            match arg.to_ascii_uppercase().as_slice() {
                b"SAVE" => save = true,
                b"NOSAVE" => nosave = true,
                b"ABORT" => abort = true,
                b"NOW" | b"FORCE" => others = true,
                _ => return Some(Reply::error("ERR syntax error")),
            }
        }
        if (save && nosave) || (abort && (save || nosave || others)) {
            return Some(Reply::error("ERR syntax error"));
        }
        if abort {
            return Some(Reply::error("ERR No shutdown in progress."));
        }
        self.audit(id, "shutdown", || text_of(args));
        self.outputs.push_back(Output::Shutdown);
        None
    }
}

/// LOLWUT [VERSION version]
fn lolwut(args: &[Bytes], version: &str) -> Reply {
    if let [_, option, number, ..] = args
        && option.eq_ignore_ascii_case(b"VERSION")
        && parse_i64(number).is_none()
    {
        return Reply::error("ERR value is not an integer or out of range");
    }
    let picture = "   o---o---o\n   |\\ /|\\ /|\n   | X | X |    three nodes, or five, and one answer\n   |/ \\|/ \\|\n   o---o---o\n\n";
    Reply::Text(Bytes::from(format!("{picture}dstore {version}. Redis ver. {REDIS_VERSION}\n")))
}

/// TIME
fn time(now: Now) -> Reply {
    let part = |number: u64| Reply::Bulk(Bytes::from(number.to_string()));
    Reply::Array(vec![part(now.wall_us / 1_000_000), part(now.wall_us % 1_000_000)])
}
