//! Passes plain values between Rust and Lua without the bindings, which take longer than a simple command does.
//!
//! A script calls Rust through a [`Shortcut`]; the tool `with_shortcut` of `c/library.c` is the other half. Rust calls a script through an [`Entry`].

use std::ffi::c_int;

use mlua::{Function, Lua, RegistryKey, Value, ffi, lua_State};

/// Longer lists that a script returns are read through the bindings.
const RETURNED_LEN_MAX: usize = 256;

/// A value, borrowed from the interpreter.
#[derive(Clone, Copy, Debug)]
pub enum Argument<'a> {
    /// A string.
    Text(&'a [u8]),
    /// A number.
    Number(f64),
    /// `nil`
    Nil,
    /// Any other value.
    Other,
}

impl<'a> Argument<'a> {
    /// # Safety
    /// The stack has this index, and its value is reachable during `'a`.
    unsafe fn at(state: *mut lua_State, at: c_int) -> Argument<'a> {
        // SAFETY: as the caller promises. No value is converted.
        unsafe {
            match ffi::lua_type(state, at) {
                ffi::LUA_TNUMBER => Argument::Number(ffi::lua_tonumber(state, at)),
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let text = ffi::lua_tolstring(state, at, &mut len);
                    Argument::Text(std::slice::from_raw_parts(text.cast::<u8>(), len))
                }
                ffi::LUA_TNIL => Argument::Nil,
                _ => Argument::Other,
            }
        }
    }
}

/// The place for one new value.
///
/// The stack has room for three. Nothing here raises an error: allocations of Rust succeed, and new tables have no metatable.
#[derive(Debug)]
pub struct Slot<'a>(&'a mut *mut lua_State);

impl Slot<'_> {
    /// A string.
    pub fn text(self, text: &[u8]) {
        // SAFETY: see the type.
        unsafe { ffi::lua_pushlstring(*self.0, text.as_ptr().cast(), text.len()) };
    }

    /// A number.
    pub fn number(self, number: f64) {
        // SAFETY: see the type.
        unsafe { ffi::lua_pushnumber(*self.0, number) };
    }

    /// A boolean.
    pub fn boolean(self, is: bool) {
        // SAFETY: see the type.
        unsafe { ffi::lua_pushboolean(*self.0, is.into()) };
    }

    /// `{ok = text}`
    pub fn status(self, text: &[u8]) {
        // SAFETY: see the type.
        unsafe {
            ffi::lua_createtable(*self.0, 0, 1);
            Slot(self.0).text(b"ok");
            Slot(self.0).text(text);
            ffi::lua_rawset(*self.0, -3);
        }
    }

    /// A list. `fill` gets each index from 0. If it leaves an element empty, this slot stays empty too.
    pub fn list(self, len: usize, mut fill: impl FnMut(usize, Slot<'_>)) {
        let (state, Ok(len)) = (*self.0, c_int::try_from(len)) else { return };
        // SAFETY: see the type. There is room for the table and for the slot of an element.
        unsafe {
            let below = ffi::lua_gettop(state);
            if ffi::lua_checkstack(state, 4) == 0 {
                return;
            }
            ffi::lua_createtable(state, len, 0);
            for at in 0..len {
                fill(at as usize, Slot(self.0));
                if ffi::lua_gettop(state) != below + 2 {
                    return ffi::lua_settop(state, below);
                }
                ffi::lua_rawseti(state, -2, (at + 1).into());
            }
        }
    }
}

/// A function for scripts.
pub trait Shortcut {
    /// Fills `result`, or keeps its result for the function that finishes the call. It must neither panic nor use the interpreter.
    fn call<'a>(arguments: impl ExactSizeIterator<Item = Argument<'a>>, result: Slot<'_>);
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
    // SAFETY: the arguments stay on the stack until this returns, and the stack has room for 20 more values.
    unsafe {
        let count = ffi::lua_gettop(state);
        S::call((1..count + 1).map(|at| Argument::at(state, at)), Slot(&mut { state }));
        ffi::lua_gettop(state) - count
    }
}

/// What a call through an [`Entry`] has returned.
#[derive(Debug)]
pub enum Returned<'a> {
    /// A string, a number or `nil`.
    One(Argument<'a>),
    /// A table with nothing but a sequence of strings and numbers.
    List(Vec<Argument<'a>>),
    /// `{ok = text}`
    Status(&'a [u8]),
    /// Any other value.
    Other(Value),
    /// An error.
    Error(Value),
}

/// A Lua function that takes a value and two lists of strings, and answers like `pcall`.
#[derive(Debug)]
pub struct Entry {
    /// Keeps `state` alive.
    lua: Lua,
    state: *mut lua_State,
    function: RegistryKey,
    /// Hands a result over to the bindings.
    result: RegistryKey,
}

impl Entry {
    /// Wraps a function. No script may be running.
    ///
    /// # Errors
    /// If the bindings fail.
    pub fn new(lua: &Lua, function: Function) -> mlua::Result<Entry> {
        let mut state = std::ptr::null_mut();
        // SAFETY: the stack is not touched.
        unsafe { lua.exec_raw::<()>((), |main| state = main) }?;
        let (function, result) = (lua.create_registry_value(function)?, lua.create_registry_value(false)?);
        Ok(Entry { lua: lua.clone(), state, function, result })
    }

    /// Calls the function, and lends its result to `read`, which must not run Lua code.
    ///
    /// # Errors
    /// If the script has ended early.
    pub fn call<R>(
        &self,
        value: &RegistryKey,
        lists: [&[impl AsRef<[u8]>]; 2],
        read: impl FnOnce(Returned<'_>) -> R,
    ) -> mlua::Result<R> {
        let state = self.state;
        // SAFETY: the stack has room, the call is protected, and the result stays on the stack while it is read.
        unsafe {
            let below = ffi::lua_gettop(state);
            if ffi::lua_checkstack(state, 8) == 0 {
                return Err(mlua::Error::StackError);
            }
            for key in [&self.function, value] {
                ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, key.id().into());
            }
            for list in lists {
                Slot(&mut { state }).list(list.len(), |at, slot| slot.text(list[at].as_ref()));
            }
            let done = match ffi::lua_pcall(state, ffi::lua_gettop(state) - below - 1, 2, 0) {
                0 => self.returned(below + 2).map(read),
                _ => Err(mlua::Error::runtime("the script was ended")),
            };
            ffi::lua_settop(state, below);
            done
        }
    }

    /// # Safety
    /// The two results end at this index and stay there during `'a`. The stack has room for four more values.
    unsafe fn returned<'a>(&self, at: c_int) -> mlua::Result<Returned<'a>> {
        let (state, place) = (self.state, self.result.id().into());
        // SAFETY: as the caller promises. The registry has the place already.
        unsafe {
            let is_done = ffi::lua_toboolean(state, at - 1) != 0;
            if is_done && let Some(plain) = plain(state, at) {
                return Ok(plain);
            }
            ffi::lua_pushvalue(state, at);
            ffi::lua_rawseti(state, ffi::LUA_REGISTRYINDEX, place);
            let value = self.lua.registry_value(&self.result);
            ffi::lua_pushboolean(state, 0);
            ffi::lua_rawseti(state, ffi::LUA_REGISTRYINDEX, place);
            value.map(if is_done { Returned::Other } else { Returned::Error })
        }
    }
}

/// Reads a value if it is plain. May leave two more on the stack.
///
/// # Safety
/// As [`Entry::returned`].
unsafe fn plain<'a>(state: *mut lua_State, at: c_int) -> Option<Returned<'a>> {
    // SAFETY: as the caller promises. The table keeps its strings alive.
    unsafe {
        if ffi::lua_type(state, at) != ffi::LUA_TTABLE {
            return Some(Argument::at(state, at)).filter(|one| !matches!(one, Argument::Other)).map(Returned::One);
        }
        let mut items = Vec::new();
        ffi::lua_pushnil(state);
        while ffi::lua_next(state, at) != 0 {
            let pair = (Argument::at(state, -2), Argument::at(state, -1));
            ffi::lua_pop(state, 1);
            match pair {
                (Argument::Number(key), item @ (Argument::Text(_) | Argument::Number(_)))
                    if key == (items.len() + 1) as f64 && items.len() < RETURNED_LEN_MAX =>
                {
                    items.push(item)
                }
                (Argument::Text(b"ok"), Argument::Text(text)) => {
                    return (ffi::lua_next(state, at) == 0).then_some(Returned::Status(text));
                }
                _ => return None,
            }
        }
        Some(Returned::List(items))
    }
}
