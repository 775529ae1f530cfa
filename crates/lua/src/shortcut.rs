//! [`Shortcut`]: calls Rust with strings and numbers, without the bindings, which take longer than a simple command does.
//!
//! The tool `with_shortcut` of `c/library.c` is the other half.

use std::ffi::c_int;

use mlua::{Function, Lua, ffi, lua_State};

/// An argument, borrowed from the interpreter.
#[derive(Clone, Copy, Debug)]
pub enum Argument<'a> {
    /// A string.
    Text(&'a [u8]),
    /// A number.
    Number(f64),
    /// Any other value.
    Other,
}

/// A result that needs no bindings.
#[derive(Clone, Copy, Debug)]
pub enum Plain<'a> {
    /// A string.
    Text(&'a [u8]),
    /// A number.
    Number(f64),
    /// `false`
    False,
    /// `{ok = text}`
    Status(&'a [u8]),
}

/// A function for scripts.
pub trait Shortcut {
    /// Passes its result to `give`, or keeps it for the function that finishes the call. It must neither panic nor use the interpreter.
    fn call<'a>(arguments: impl ExactSizeIterator<Item = Argument<'a>>, give: impl FnOnce(Plain<'_>));
}

/// Creates the function. It returns one value or none.
///
/// # Errors
/// If the bindings fail.
pub fn shortcut<S: Shortcut>(lua: &Lua) -> mlua::Result<Function> {
    // SAFETY: the function follows Lua's protocol for C functions.
    unsafe { lua.create_c_function(call::<S>) }
}

unsafe extern "C-unwind" fn call<S: Shortcut>(state: *mut lua_State) -> c_int {
    // SAFETY: the arguments stay on the stack until this returns, and the stack has room for 20 more values. Nothing here raises an error:
    // allocations of a Rust function succeed, and the new table has no metatable.
    unsafe {
        let count = ffi::lua_gettop(state);
        let argument = |at: c_int| match ffi::lua_type(state, at) {
            ffi::LUA_TNUMBER => Argument::Number(ffi::lua_tonumber(state, at)),
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let text = ffi::lua_tolstring(state, at, &mut len);
                Argument::Text(std::slice::from_raw_parts(text.cast::<u8>(), len))
            }
            _ => Argument::Other,
        };
        let push_text = |text: &[u8]| {
            ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len());
        };
        S::call((1..count + 1).map(argument), |result| match result {
            Plain::Text(text) => push_text(text),
            Plain::Number(number) => ffi::lua_pushnumber(state, number),
            Plain::False => ffi::lua_pushboolean(state, 0),
            Plain::Status(text) => {
                ffi::lua_createtable(state, 0, 1);
                push_text(b"ok");
                push_text(text);
                ffi::lua_rawset(state, -3);
            }
        });
        ffi::lua_gettop(state) - count
    }
}
