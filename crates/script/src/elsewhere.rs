//! Tells whether Redis or Valkey would load a library. Both refuse to start on a file that has a library which they cannot load.

use bytes::Bytes;
use dstore_lua::Dialect;
use dstore_resp::Reply;

use crate::host::{Halt, Host, LogLevel};
use crate::interpreter::{Interpreter, Limits, Script};
use crate::source::sha1_hex;

/// Twice the work that FUNCTION LOAD allows. A stored library needs more only if the dialect changes what it does.
const WORK_MAX: u64 = 1 << 32;

/// A library as another server has loaded it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedElsewhere {
    /// The names of its functions, in lower case.
    pub functions: Vec<String>,
    /// Whether it has an escape such as `\x41`, so that a string has other bytes there.
    pub has_other_strings: bool,
}

/// Loads a library that this crate accepts as another server would.
///
/// # Errors
/// Why that server refuses it.
pub fn load_elsewhere(source: &[u8], dialect: Dialect) -> Result<LoadedElsewhere, String> {
    let header = source.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let ends_word = |byte: u8| byte.is_ascii_whitespace() || b"\"'".contains(&byte);
    if header.windows(2).any(|pair| pair[1] == b'\x0c' && !ends_word(pair[0])) {
        return Err("its first line has a form feed in place of a space".to_owned());
    }
    if dialect == Dialect::Valkey && source.contains(&0) {
        return Err("it contains a zero byte, at which Valkey stops reading".to_owned());
    }
    let library = Script { sha: &sha1_hex(source), source };
    let (loaded, has_other_strings) = dstore_lua::in_dialect(dialect, || {
        Interpreter::new(Limits::default()).load_library(library, &mut Loader { work: 0 })
    });
    match loaded {
        Ok(Ok(library)) => {
            let functions = library.functions.iter().map(|function| function.name.to_ascii_lowercase()).collect();
            Ok(LoadedElsewhere { functions, has_other_strings })
        }
        Ok(Err(Reply::Error(text))) => Err(String::from_utf8_lossy(&text).trim_start_matches("ERR ").to_owned()),
        Ok(Err(other)) => Err(format!("{other:?}")),
        Err(Halt) => Err("its code does not end".to_owned()),
    }
}

/// The host of a library that loads. Such a library cannot call commands.
struct Loader {
    work: u64,
}

impl Host for Loader {
    fn call(&mut self, _: Vec<Bytes>) -> Result<Reply, Halt> {
        Err(Halt)
    }

    fn spend(&mut self, ns: u64) -> Result<(), Halt> {
        self.work = self.work.saturating_add(ns);
        if self.work > WORK_MAX { Err(Halt) } else { Ok(()) }
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}
}
