//! The rows of the command table, in groups. Each group is one file.
//!
//! A row consists of:
//!
//! * id, name, arity, command flags, and the categories that do not follow from the flags;
//! * `keys(first, last, step: key flags)`; `then` a second group of keys that are used differently; `counted` keys that follow
//!   their number;
//! * `needs`: for a command that Redis lacks, the Redis commands whose job it does. A user needs the rights to all of them;
//! * `does`: traits that Redis has no flag for (see `Traits`); `by`: the component that answers it, if not the one of its group;
//! * documentation (group, since, complexity, summary); `instead`: since when it is deprecated, and its replacement;
//! * arguments (in the notation of the module `arguments`) and tips.
//!
//! A subcommand stands anywhere after its container. The id, the lookup and `COMMAND` follow from a row, and tests then name what must
//! answer it.

#[macro_use]
mod macros;

use super::flags::{Categories, CommandFlags, KeyFlags, Traits};
use super::group::{Answerer, Group};
use super::key_positions::KeyPositions;
use super::table::{CommandSpec, PARENTS};

groups! {
    basic,
    server,
    collections,
    scripts,
    streams,
    redis_8,
    hot_keys,
    json,
    search,
    search_extras,
    vector_sets,
    hybrid,
    sizes,
    backups,
    stream_merge,
    sync,
    wrappers,
    sketches,
    arrays,
    time_series,
    moving,
}
