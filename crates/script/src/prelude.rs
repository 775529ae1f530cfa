//! Everything that `prelude.lua` gets: all native functions, and the version.

use mlua::{Lua, Value};

use crate::natives::Natives;
use crate::{json, math, msgpack, packing, redis};

/// Registers all native functions in a new interpreter.
pub(crate) fn give(natives: &Natives<'_>, version: (&str, u32)) -> mlua::Result<()> {
    let Natives { lua, table, .. } = natives;
    table.raw_set("version", version.0)?;
    table.raw_set("version_number", version.1)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("where", lua.create_function(|lua, ()| Ok(place(lua).unzip()))?)?;
    redis::give(natives)?;
    math::give(natives)?;
    json::give(natives)?;
    msgpack::give(natives)?;
    packing::give(natives)
}

/// The source and line at which the script is running, in the innermost function.
fn place(lua: &Lua) -> Option<(String, usize)> {
    let at = |level| {
        lua.inspect_stack(level, |frame| {
            let source = frame.source().source.filter(|source| source.starts_with("@user_"));
            source.map(|source| source.into_owned()).zip(frame.current_line())
        })
    };
    (1..64).map_while(at).flatten().next()
}
