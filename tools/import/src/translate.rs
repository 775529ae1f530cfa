//! Rewrites the source's replicated commands for the cluster: postpones their expiry times, and replaces forms that only a replica accepts.
//! No command may change the cluster's users or settings.

use bytes::Bytes;
use dstore_rdb::{VectorSetReader, seal_payload};
use dstore_resp::{CommandFlags, Group, resolve};
use dstore_resp_client::reply::parse_number;
use dstore_transfer::command::{Command, equals_any_ignore_case};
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
    let restores_vectors = command.args.get(3).is_some_and(|payload| VectorSetReader::recognizes(payload));
    if restores_vectors || command.has_name_in(&["VADD"]) {
        applier.report().record_vector_set_seen();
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
        rewrite_command_args(&mut command.args, deadlines);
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

fn rewrite_command_args(args: &mut Vec<Bytes>, deadlines: &ExpiryPostponer) -> Option<()> {
    let (of_key, of_field) = (&|ms| deadlines.key_deadline_to_write(ms), &|ms| deadlines.field_deadline_to_write(ms));
    match &args[0].to_ascii_uppercase()[..] {
        b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" => {
            // Drop NX, XX, GT and LT: the source replicates the command only if its condition has held.
            args.truncate(3);
            rewrite_expiry_time(args, 0, 2, of_key)
        }
        b"SETEX" | b"PSETEX" => rewrite_expiry_time(args, 0, 2, of_key),
        b"SET" => {
            // Drop the IFEQ-style condition: the source replicates the SET only if the condition was true.
            if let Some(at) =
                (3..args.len() - 1).find(|at| equals_any_ignore_case(&args[*at], &["IFEQ", "IFNE", "IFDEQ", "IFDNE"]))
            {
                args.drain(at..at + 2);
            }
            rewrite_expiry_option(args.get_mut(3..)?, of_key)
        }
        b"GETEX" => rewrite_expiry_option(args.get_mut(2..)?, of_key),
        b"MSETEX" => {
            let pairs = parse_number::<u32>(args.get(1)?)? as usize;
            rewrite_expiry_option(args.get_mut(2 + 2 * pairs..)?, of_key)
        }
        b"RESTORE" | b"RESTORE-ASKING" => {
            args[0] = "RESTORE".into();
            args[2] = of_key(parse_number(args.get(2)?).filter(|ms| *ms > 0)?).to_string().into();
            Some(())
        }
        b"HEXPIRE" | b"HPEXPIRE" | b"HEXPIREAT" | b"HPEXPIREAT" => {
            move_fields_clause_to_end(args, 1)?;
            rewrite_expiry_time(args, 0, 2, of_field)
        }
        name @ (b"HSETEX" | b"HGETEX") => {
            let fields_at = move_fields_clause_to_end(args, if name == b"HSETEX" { 2 } else { 1 })?;
            rewrite_expiry_option(&mut args[2..fields_at], of_field)
        }
        b"XADD" | b"XTRIM" => rewrite_stream_options(args),
        _ => None,
    }
}

/// Finds the expiry option, such as PXAT, among `options`, and maps its time through `choose`.
fn rewrite_expiry_option(options: &mut [Bytes], choose: &dyn Fn(i64) -> i64) -> Option<()> {
    let at = options.iter().position(|option| equals_any_ignore_case(option, &["EX", "PX", "EXAT", "PXAT"]))?;
    rewrite_expiry_time(options, at, at + 1, choose)
}

/// Converts the expiry time at `args[time_at]` to milliseconds, and replaces it with the result of `choose`. `args[unit_at]` is the command
/// name or option that sets the unit, and is changed to its millisecond form, such as EX to PX.
fn rewrite_expiry_time(args: &mut [Bytes], unit_at: usize, time_at: usize, choose: &dyn Fn(i64) -> i64) -> Option<()> {
    const MILLISECOND_EXPIRY_KEYWORDS: [(&str, &str); 7] = [
        ("EX", "PX"),
        ("EXAT", "PXAT"),
        ("SETEX", "PSETEX"),
        ("EXPIRE", "PEXPIRE"),
        ("EXPIREAT", "PEXPIREAT"),
        ("HEXPIRE", "HPEXPIRE"),
        ("HEXPIREAT", "HPEXPIREAT"),
    ];
    let mut time: i64 = parse_number(args.get(time_at)?)?;
    if let Some((_, in_ms)) = MILLISECOND_EXPIRY_KEYWORDS
        .into_iter()
        .find(|(in_seconds, _)| equals_any_ignore_case(&args[unit_at], &[in_seconds]))
    {
        time = time.checked_mul(1000)?;
        args[unit_at] = in_ms.into();
    }
    args[time_at] = choose(time).to_string().into();
    Some(())
}

/// Moves the `FIELDS n ...` clause to the end of `args`, since Redis also accepts options after that clause. `each` is the number of
/// arguments per field. Returns the new index of `FIELDS`.
fn move_fields_clause_to_end(args: &mut [Bytes], each: usize) -> Option<usize> {
    let at = (2..args.len()).find(|at| equals_any_ignore_case(&args[*at], &["FIELDS"]))?;
    let length = 2 + each * parse_number::<u32>(args.get(at + 1)?)? as usize;
    let options = args.len().checked_sub(at + length)?;
    args[at..].rotate_left(length);
    Some(at + options)
}

/// Rewrites the options of stream commands that Redis accepts from a primary but not from a client. Drops LIMIT, which has no effect
/// without `~`. Adds `REPLAYED` to an XADD with IDMP or IDMPAUTO, so that the cluster accepts the explicit entry id with which that XADD is
/// replicated.
fn rewrite_stream_options(args: &mut Vec<Bytes>) -> Option<()> {
    let mut at = 2;
    loop {
        at += match &args.get(at)?.to_ascii_uppercase()[..] {
            b"MAXLEN" | b"MINID" => 2 + usize::from(equals_any_ignore_case(args.get(at + 1)?, &["=", "~"])),
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 1,
            b"LIMIT" if at + 1 < args.len() => {
                args.drain(at..at + 2);
                0
            }
            word @ (b"IDMP" | b"IDMPAUTO") => {
                args.insert(at, "REPLAYED".into());
                if word == b"IDMP" { 4 } else { 3 }
            }
            _ => return Some(()),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::deadlines::original_deadline_ms;
    use crate::progress::ImportEventObserver;
    use crate::report::ImportReport;
    use crate::tests::command;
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
            (1..args.len()).for_each(|length| _ = rewrite_command_args(&mut args[..length].to_vec(), &deadlines));
            rewrite_command_args(&mut args, &deadlines);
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
