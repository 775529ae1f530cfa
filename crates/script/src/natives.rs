//! [`Natives`]: how native functions are registered, read their arguments and answer.
//!
//! A function that can fail returns `true` and its results, or `false` and the error text, so that the prelude can add the position in the script.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use crate::refusal::Refusal;
use crate::state::State;

/// Maximum number of values returned at once: the interpreter's stack has room for a few thousand.
pub(crate) const VALUES_MAX: usize = 7000;

/// The work of calling a native function. Each counts the strings that it reads by itself: some read only a part.
const CALL_NS: u64 = 100;

/// What a native function returns.
pub(crate) type Answer = Result<MultiValue, Refusal>;

/// Registers native functions.
pub(crate) struct Natives<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) state: &'a Rc<State>,
    pub(crate) table: Table,
}

impl Natives<'_> {
    /// Adds a function that can fail.
    pub(crate) fn add(
        &self,
        name: &str,
        function: impl Fn(&Lua, &State, &[Value]) -> Answer + 'static,
    ) -> mlua::Result<()> {
        let state = self.state.clone();
        let function = self.lua.create_function(move |lua, args: MultiValue| {
            let args = args.into_vec();
            state.spend(CALL_NS)?;
            // These functions get arbitrary input from scripts. A bug in one of them must not crash the node, nor the
            // next node that runs the script.
            let answer = catch_unwind(AssertUnwindSafe(|| function(lua, &state, &args)));
            match answer.unwrap_or_else(|_| Err("internal error".into())) {
                Ok(mut values) => {
                    values.push_front(Value::Boolean(true));
                    Ok(values)
                }
                Err(Refusal::Text(why)) => {
                    Ok(MultiValue::from_iter([Value::Boolean(false), Value::String(lua.create_string(why)?)]))
                }
                Err(Refusal::Lua(error)) => Ok(MultiValue::from_iter([
                    Value::Boolean(false),
                    Value::String(lua.create_string(error.to_string())?),
                ])),
            }
        })?;
        self.table.raw_set(name, function)
    }
}

/// Returns a single value.
pub(crate) fn one(value: Value) -> MultiValue {
    MultiValue::from_iter([value])
}

/// The name that Lua has for the type of an argument.
pub(crate) fn kind(value: Option<&Value>) -> &'static str {
    match value {
        None => "no value",
        Some(Value::LightUserData(_)) => "userdata",
        Some(Value::Integer(_)) => "number",
        Some(value) => value.type_name(),
    }
}

/// Reads argument number `at`: a string, or a number as Lua formats it.
pub(crate) fn text(lua: &Lua, value: Option<&Value>, at: usize, function: &str) -> Result<mlua::LuaString, Refusal> {
    let text = lua.coerce_string(value.cloned().unwrap_or(Value::Nil))?;
    text.ok_or_else(|| Refusal::argument(at, function, format!("string expected, got {}", kind(value))))
}

/// A string as C reads it: up to its first zero byte.
pub(crate) fn until_zero(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or(text)
}

/// Converts a number, or a string that contains one.
pub(crate) fn number(lua: &Lua, value: Option<&Value>) -> Option<f64> {
    match value? {
        Value::Integer(number) => Some(*number as f64),
        value => lua.coerce_number(value.clone()).ok()?,
    }
}

/// Reads argument number `at` as a number.
pub(crate) fn float(lua: &Lua, value: Option<&Value>, at: usize, function: &str) -> Result<f64, Refusal> {
    number(lua, value).ok_or_else(|| Refusal::argument(at, function, format!("number expected, got {}", kind(value))))
}

/// Truncates a number as C does on x86-64.
pub(crate) fn truncated(number: f64) -> i64 {
    if number.abs() < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Reads argument number `at` as an integer.
pub(crate) fn integer(lua: &Lua, args: &[Value], at: usize, function: &str) -> Result<i64, Refusal> {
    float(lua, args.get(at - 1), at, function).map(truncated)
}

/// The same for an argument that may be missing or `nil`.
pub(crate) fn optional(lua: &Lua, args: &[Value], at: usize, function: &str) -> Result<Option<i64>, Refusal> {
    args.get(at - 1).filter(|value| !value.is_nil()).map(|_| integer(lua, args, at, function)).transpose()
}
