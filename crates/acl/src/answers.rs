//! Answers of ACL subcommands that need no state: CAT, DRYRUN and GENPASS.

use bytes::Bytes;
use dstore_resp::{Categories, CommandSpec, Reply, Wrapped};

use crate::categories::readings;
use crate::user::User;

/// The most bits of ACL GENPASS.
const PASSWORD_BITS_MAX: i64 = 4096;
/// The bits if none are asked for.
const PASSWORD_BITS: i64 = 256;

/// `ACL CAT [category]`: the commands that `+@category` allows. `None` for the names of all categories.
pub fn categories(name: Option<&Bytes>) -> Reply {
    let Some(name) = name else {
        return Reply::Array(Categories::all_names().map(Reply::bulk_static).collect());
    };
    let Some(category) = Categories::named(name) else {
        let name = &name[..name.len().min(128)];
        return Reply::error(format!("ERR Unknown category '{}'", String::from_utf8_lossy(name)));
    };
    let commands = CommandSpec::all().iter().filter(|spec| readings(spec).iter().all(|it| it.has(category)));
    Reply::Array(commands.map(|spec| Reply::bulk_static(spec.full_name)).collect())
}

/// ACL DRYRUN user command [argument ...], behind the user's name. `user` is the one of that name, if there is one.
/// `db` is the database of the client that asks.
pub fn dry_run(name: &Bytes, user: Option<&User>, args: &[Bytes], db: u8) -> Reply {
    let shown = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    let Some(user) = user else {
        return Reply::error(format!("ERR User '{}' not found", shown(name)));
    };
    let spec = CommandSpec::lookup(&args[0]).and_then(|spec| match args.get(1) {
        Some(subcommand) if spec.is_container() => spec.subcommand(subcommand),
        _ => Some(spec),
    });
    let Some(spec) = spec else {
        return Reply::error(format!("ERR Command '{}' not found", shown(&args[0])));
    };
    if !spec.arity_allows(args.len()) {
        return Reply::error(format!("ERR wrong number of arguments for '{}' command", spec.full_name));
    }
    if spec.id.is_wrapper() {
        return Wrapped::split(args).command().map_or(Reply::OK, |inner| dry_run(name, Some(user), inner, db));
    }
    match user.check(spec, args, db) {
        Ok(()) => Reply::OK,
        Err(denied) => Reply::Bulk(denied.sentence(name, spec, args)),
    }
}

/// `ACL GENPASS [bits]`: a password of hexadecimal digits. `random` is called for each 32 bytes; they must be unpredictable.
pub fn password(bits: Option<&Bytes>, mut random: impl FnMut() -> [u8; 32]) -> Reply {
    let bits = match bits {
        None => PASSWORD_BITS,
        Some(text) => match std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()) {
            Some(bits) => bits,
            None => return Reply::error("ERR value is not an integer or out of range"),
        },
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Reply::error(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {PASSWORD_BITS_MAX}"
        ));
    }
    let digits = bits.unsigned_abs().div_ceil(4) as usize;
    let mut text = String::new();
    while text.len() < digits {
        text += &hex::encode(random());
    }
    text.truncate(digits);
    Reply::Bulk(text.into())
}
