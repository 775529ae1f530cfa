//! Rewrites the source's replicated commands for the cluster: postpones their expiry times, and replaces forms that only a replica accepts.
//! No command may change the cluster's users or settings.

use dstore_rdb::seal_payload;
use dstore_resp::{CommandFlags, Group, resolve};
use dstore_transfer::command::Command;
use dstore_transfer::replicated::rewrite_for_client;
use dstore_transfer::selection::{Inseparable, Selection};

use crate::applier::TransactionApplier;
use crate::deadlines::ExpiryPostponer;
use crate::definitions;

pub(crate) const DELETES_KEPT_KEYS_ERROR: &str = "it would delete the keys that --existing keep keeps";

/// Returns what a command of the source means for the selected keys in the cluster. `shared` judges search definitions later.
pub(crate) fn select_command(command: &Command, selection: &Selection) -> Result<Vec<Command>, Inseparable> {
    if definitions::translate_search_definition(command).is_none() {
        return selection.translate(command.clone());
    }
    Ok(Vec::from_iter(selection.destination(0).map(|_| command.clone())))
}

/// Rewrites a replicated command into commands for the cluster. A command that cannot be copied is reported as refused, and yields none.
pub(crate) fn translate_replicated_command(
    mut command: Command,
    deadlines: &ExpiryPostponer,
    applier: &TransactionApplier,
) -> Vec<Command> {
    if let Some(mut commands) = definitions::translate_search_definition(&command) {
        for drop in commands
            .extract_if(.., |command| applier.keeps_existing_keys() && definitions::drops_index_with_documents(command))
        {
            applier.report().record_refused_command(&drop, DELETES_KEPT_KEYS_ERROR);
        }
        applier.report().record_search_definition(&commands);
        return commands;
    }
    if command.writes_silently_changing_key() {
        applier.report().record_silently_changing_key();
    }
    // A source must not change the cluster's users or settings, or the state of the import's connection.
    let is_about_server = resolve(&command.args).is_ok_and(|spec| {
        spec.flags.has(CommandFlags::ADMIN) || matches!(spec.group, Group::Connection | Group::Transactions)
    });
    let result = if is_about_server {
        Err("it is about the server, and not copied".to_owned())
    } else if applier.keeps_existing_keys() && command.has_name_in(&["FLUSHALL", "FLUSHDB"]) {
        Err(DELETES_KEPT_KEYS_ERROR.to_owned())
    } else if applier.keeps_existing_keys() && command.has_name_in(&["SWAPDB"]) {
        Err("it would move the keys that --existing keep keeps".to_owned())
    } else {
        // A malformed command stays as it is, and the cluster refuses it.
        rewrite_for_client(&mut command.args, &|ms| deadlines.key_deadline_to_write(ms), &|ms| {
            deadlines.field_deadline_to_write(ms)
        });
        rewrite_restore_payload(&mut command, deadlines, applier.value_bytes_max())
    };
    result
        .inspect_err(|why| applier.report().record_refused_command(&command, why))
        .map_or(Vec::new(), |()| vec![command])
}

fn rewrite_restore_payload(command: &mut Command, deadlines: &ExpiryPostponer, bytes_max: usize) -> Result<(), String> {
    if command.has_name_in(&["RESTORE"])
        && let Some(payload) = command.args.get_mut(3)
    {
        // Atomic slot migration sends RESTORE without a checksum, which only replicas accept. Add one.
        if let Some((value, [low, high, 0, 0, 0, 0, 0, 0, 0, 0])) = payload.split_last_chunk::<10>() {
            let mut sealed = value.to_vec();
            seal_payload(&mut sealed, u16::from_le_bytes([*low, *high]));
            *payload = sealed.into();
        }
        if let Some(postponed) =
            deadlines.postpone_dump_field_deadlines(payload, bytes_max).map_err(|error| error.to_string())?
        {
            *payload = postponed.into();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::deadlines::original_deadline_ms;
    use crate::progress::ImportEventObserver;
    use crate::report::ImportReport;
    use crate::tests::command;
    use dstore_resp_client::reply::parse_number;
    use dstore_transfer::command::format_key_name;

    struct Nobody;

    impl ImportEventObserver for Nobody {
        fn tell(&self, _: &str) {}

        fn set_postponing(&self, _: bool) {}

        fn is_interrupted(&self) -> bool {
            false
        }
    }

    #[test]
    fn every_form_of_a_deadline_is_postponed_and_nothing_else() {
        let deadlines = ExpiryPostponer::new(&ImportReport::new(Arc::new(Nobody)));
        deadlines.set_postponing(true);
        let rewrite = |args: &mut Vec<Bytes>| {
            rewrite_for_client(args, &|ms| deadlines.key_deadline_to_write(ms), &|ms| {
                deadlines.field_deadline_to_write(ms)
            });
        };
        // A postponed time is shown with a plus.
        for (line, expected) in [
            ("set ex 5", "set ex 5"),
            ("set k ex nx ex 5", "set k ex nx PX +5000"),
            ("SET k v IFNE px PXAT 5", "SET k v PXAT +5"),
            ("SETEX k 5 7", "PSETEX k +5000 7"),
            ("GETEX k EXAT 5", "GETEX k PXAT +5000"),
            ("expireat k 5 GT", "PEXPIREAT k +5000"),
            ("PEXPIREAT k -5", "PEXPIREAT k +1"),
            ("PEXPIREAT k 9223372036854775807", "PEXPIREAT k 9223372036854775807"),
            ("msetex 2 px 1 b 2 nx PXAT 5", "msetex 2 px 1 b 2 nx PXAT +5"),
            ("RESTORE k 0 p", "RESTORE k 0 p"),
            ("RESTORE-ASKING k 5 p ABSTTL", "RESTORE k +5 p ABSTTL"),
            ("HPEXPIREAT fields 5 fields 1 f gt", "HPEXPIREAT fields +5 gt fields 1 f"),
            ("hsetex k fields 1 px 1 PXAT 5", "hsetex k PXAT +5 fields 1 px 1"),
            ("HSETEX k KEEPTTL FIELDS 1 px 1", "HSETEX k KEEPTTL FIELDS 1 px 1"),
            ("xtrim k maxlen = 5 limit 9 acked", "xtrim k maxlen = 5 acked"),
            (
                "xadd k idmp limit idmp minid = 5 limit 9 7-0 limit 1",
                "xadd k REPLAYED idmp limit idmp minid = 5 7-0 limit 1",
            ),
            ("xadd k nomkstream idmpauto p * idmp 1", "xadd k nomkstream REPLAYED idmpauto p * idmp 1"),
        ] {
            let mut args = command(line).args;
            // A truncated command must not cause a panic.
            (1..args.len()).for_each(|length| rewrite(&mut args[..length].to_vec()));
            rewrite(&mut args);
            let word = |arg: &Bytes| {
                parse_number(arg)
                    .and_then(original_deadline_ms)
                    .map_or_else(|| format_key_name(arg), |ms| format!("+{ms}"))
            };
            assert_eq!(args.iter().map(word).collect::<Vec<_>>().join(" "), expected);
        }
        let lookalike = deadlines.key_deadline_to_write(5);
        assert_eq!(original_deadline_ms(deadlines.key_deadline_to_write(lookalike)), None);
    }
}
