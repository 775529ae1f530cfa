//! The commands that a source replicates: their forms that only a replica accepts, their deadlines, and what each tells about its key.

use bytes::Bytes;
use dstore_rdb::VectorSetReader;
use dstore_resp::{Categories, CommandFlags, CommandSpec, Group};
use dstore_resp_client::reply::parse_number;

use crate::command::{Command, equals_any_ignore_case};

/// What an import says if keys may have changed silently, and it cannot compare them.
pub const SILENT_CHANGES_MESSAGE: &str = "without a comparison, vectors that VADD has replaced may be outdated";

/// What is known of a write that INFO commandstats has counted.
pub struct CountedWrite {
    /// Whether each of its changes causes a keyspace event.
    pub has_events: bool,
    /// Whether it belongs to a module or is unknown. It may not even count as a change then.
    pub is_foreign: bool,
    /// Whether it changes [links](crate::links), which no comparison sees.
    pub changes_links: bool,
}

impl CountedWrite {
    /// Looks up a name such as `xgroup|create`. None if the command does not write.
    pub fn named(name: &str) -> Option<CountedWrite> {
        let container = name.split('|').next().unwrap_or_default();
        let spec = CommandSpec::lookup_full(name.as_bytes()).or_else(|| CommandSpec::lookup(container.as_bytes()));
        let writes = spec.is_none_or(|spec| spec.flags.has(CommandFlags::WRITE)) && name != "psync";
        let core = spec.filter(|spec| spec.module().is_none() && !spec.categories().has(Categories::ARRAY));
        let is_silent = |spec: &CommandSpec| {
            matches!(spec.group, Group::Stream | Group::Server | Group::Scripting | Group::Cluster)
        };
        // Before Redis 7, subcommands are counted under their container.
        (writes || name == "xgroup").then(|| CountedWrite {
            has_events: core.is_some_and(|spec| !is_silent(spec)) || ["xadd", "xdel", "xtrim"].contains(&name),
            is_foreign: core.is_none(),
            changes_links: ["ts.createrule", "ts.deleterule"].contains(&name),
        })
    }
}

impl Command {
    /// Whether it writes a key that Redis may also change without replicating that: a VADD that replaces an element is not replicated.
    pub fn writes_silently_changing_key(&self) -> bool {
        self.has_name_in(&["VADD"]) || self.args.get(3).is_some_and(|payload| VectorSetReader::recognizes(payload))
    }

    /// Whether a source also replicates an expiry as such a command.
    pub fn may_be_expiry(&self) -> bool {
        self.has_name_in(&["DEL", "UNLINK", "HDEL"])
    }

    /// If the command [may be an expiry](Self::may_be_expiry): the read that tells in how many milliseconds each thing expires that it deletes.
    pub fn read_of_times_left(&self) -> Option<Command> {
        let count = self.args.len().checked_sub(2).filter(|_| self.may_be_expiry())?;
        if !self.has_name_in(&["HDEL"]) {
            return (count == 0).then(|| Command::new(self.database, &[b"PTTL", &self.args[1]]));
        }
        let mut read = Command::new(self.database, &[b"HPTTL", &self.args[1], b"FIELDS", count.to_string().as_bytes()]);
        read.args.extend_from_slice(&self.args[2..]);
        Some(read)
    }

    /// Whether it makes one key fill another.
    pub fn links_keys(&self) -> bool {
        self.has_name_in(&["TS.CREATERULE"])
    }

    /// Whether it changes only keys, so that a copy of these makes up for it.
    pub fn changes_only_keys(&self) -> bool {
        // Commands of modules have a dot in their names, and may create more than keys, such as an index.
        let name = String::from_utf8_lossy(&self.args[0]).to_ascii_uppercase();
        let is_about_keys = match name.split_once('.') {
            None | Some(("JSON" | "TS", _)) => true,
            Some(("FT", verb)) => verb.starts_with("SUG"),
            Some(("KV", verb)) => verb.ends_with("RESTORE"),
            Some(_) => CommandSpec::find(&self.args).is_some(),
        };
        is_about_keys && self.written_keys().is_some_and(|keys| !keys.is_empty())
    }
}

/// Gives a replicated command a form that a client may send, and maps the deadlines of keys and of fields in it. None if the command needs
/// no change or is malformed.
pub fn rewrite_for_client(
    args: &mut Vec<Bytes>,
    of_key: &dyn Fn(i64) -> i64,
    of_field: &dyn Fn(i64) -> i64,
) -> Option<()> {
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
