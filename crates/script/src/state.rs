//! [`State`]: what the native functions of an interpreter share, and how they count work and memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use dstore_lua::End;
use dstore_resp::Reply;
use mlua::{Lua, Value};

use crate::header::Flags;
use crate::json_config::JsonConfig;
use crate::random::Random;
use crate::refusal::Refusal;

/// Values up to this size are created without a look at the memory in use, which would cost more than they do.
const UNRESERVED_BYTES_MAX: usize = 1 << 10;

thread_local! {
    /// The state of the script that runs on this thread, for functions that cannot capture it.
    pub(crate) static RUNNING: RefCell<Rc<State>> = RefCell::default();
}

/// State shared by the functions of one interpreter.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// None until the script seeds or draws.
    pub(crate) random: Cell<Option<Random>>,
    /// Whether `redis.setresp(3)` was called.
    pub(crate) resp3: Cell<bool>,
    pub(crate) json: Cell<JsonConfig>,
    /// A command's reply, until it is converted.
    pub(crate) reply: RefCell<Option<Reply>>,
    /// The functions registered by the library being loaded, by their names in lower case.
    pub(crate) registered: RefCell<BTreeMap<String, Registered>>,
    /// Memory limit of the interpreter, and maximum size of a string, request or reply built outside it.
    pub(crate) bytes_max: usize,
}

/// A registered function of a library.
#[derive(Clone, Debug)]
pub(crate) struct Registered {
    pub(crate) name: String,
    pub(crate) description: Option<String>,
    pub(crate) flags: Flags,
}

/// Ends the script, unless it has ended already. The error only leads out of the native function.
pub(crate) fn end(why: End) -> mlua::Error {
    dstore_lua::end(why);
    mlua::Error::runtime("the script was ended")
}

impl State {
    /// Resets the state for another script.
    pub(crate) fn begin(self: &Rc<State>) {
        RUNNING.set(self.clone());
        self.resp3.set(false);
        self.json.set(JsonConfig::default());
        self.random.set(None);
    }

    /// Makes room for values of about `bytes` bytes. The interpreter would notice its limit only after they are created.
    pub(crate) fn reserve(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        let has_room = || lua.used_memory().saturating_add(bytes) <= self.bytes_max;
        if bytes > UNRESERVED_BYTES_MAX && !has_room() {
            self.spend(lua.used_memory() as u64 / 4)?;
            lua.gc_collect()?;
            if !has_room() {
                return Err(end(End::OutOfMemory));
            }
        }
        self.spend(bytes as u64 / 4)
    }

    /// Creates a string that may be long.
    pub(crate) fn string(&self, lua: &Lua, text: &[u8]) -> mlua::Result<Value> {
        self.reserve(lua, text.len())?;
        lua.create_string(text).map(Value::String)
    }

    /// Checks the length of a string built outside the interpreter's own memory.
    pub(crate) fn bounded(&self, len: usize) -> Result<(), Refusal> {
        if len > self.bytes_max { Err(end(End::OutOfMemory).into()) } else { Ok(()) }
    }

    /// Counts work. Fails if the script has ended.
    pub(crate) fn spend(&self, ns: u64) -> mlua::Result<()> {
        if dstore_lua::spend(ns) { Ok(()) } else { Err(end(End::Halted)) }
    }
}
