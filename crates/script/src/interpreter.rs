//! [`Interpreter`]: runs scripts and functions, one at a time.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use dstore_lua::{Dialect, End, Entry, Returned, Stage};
use dstore_resp::Reply;
use mlua::chunk::ChunkMode;
use mlua::{Lua, RegistryKey, Table, Value};

use crate::header::{Flags, Header, LibraryHeader};
use crate::host::{Halt, Host, lend, report_compiling, report_running};
use crate::natives::Natives;
use crate::prelude;
use crate::refusal::Refusal;
use crate::reply::Answer;
use crate::source::SOURCE_BYTES_MAX;
use crate::state::{Registered, State};

/// Maximum bytes of source whose compiled code is kept.
const COMPILED_BYTES_MAX: usize = 4 << 20;

/// Maximum number of compiled scripts that are kept.
const COMPILED_MAX: usize = 2000;

/// When scripts leave behind more memory than this, it is collected at once.
const LITTER_BYTES_MAX: usize = 8 << 20;

/// The work of starting a script, however short it is.
const START_NS: u64 = 2000;

/// The work of creating an interpreter.
const WORLD_NS: u64 = 500_000;

/// Limits of scripts, and the version they see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Memory limit of one interpreter, including everything a script keeps in it. A command, reply or string built by
    /// a script may use at most as much again outside it.
    pub memory_bytes_max: usize,
    /// `redis.REDIS_VERSION`, such as `8.8.0`.
    pub version: [u8; 3],
}

impl Default for Limits {
    fn default() -> Limits {
        let mut parts = dstore_resp::REDIS_VERSION.split('.').flat_map(str::parse);
        Limits { memory_bytes_max: 64 << 20, version: std::array::from_fn(|_| parts.next().unwrap_or(0)) }
    }
}

/// The source of a script or library.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// [`sha1_hex`](crate::sha1_hex) of the source.
    pub sha: &'a str,
    /// The source.
    pub source: &'a [u8],
}

/// A loaded library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// Its name.
    pub name: String,
    /// Its functions, sorted by name.
    pub functions: Vec<Function>,
}

/// One function of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// Its name.
    pub name: String,
    /// The description given by its author.
    pub description: Option<String>,
    /// The flags it declares.
    pub flags: Flags,
}

/// Compiled code of a script or library. Its source is not parsed again.
struct Code {
    chunk: Rc<RegistryKey>,
    /// For another interpreter, if this one runs out of memory.
    source: Bytes,
    /// The header, for a script.
    header: Header,
    /// The functions of a library, by name, while its variables are as its code has left them.
    functions: Option<Callbacks>,
}

/// The functions of a library, by their names in lower case.
type Callbacks = Rc<BTreeMap<String, RegistryKey>>;

/// Compiled code, by the SHA-1 of its source.
#[derive(Default)]
struct Compiled {
    by_sha: BTreeMap<String, Code>,
    source_bytes: usize,
}

impl Compiled {
    fn keep(&mut self, script: Script<'_>, header: Header, chunk: Rc<RegistryKey>) {
        if self.source_bytes + script.source.len() > COMPILED_BYTES_MAX || self.by_sha.len() >= COMPILED_MAX {
            // Happens rarely; needed code is compiled again.
            *self = Compiled::default();
        }
        self.source_bytes += script.source.len();
        let code = Code { chunk, source: Bytes::copy_from_slice(script.source), header, functions: None };
        self.by_sha.insert(script.sha.to_string(), code);
    }

    fn set_functions(&mut self, sha: &str, functions: Option<Callbacks>) {
        if let Some(code) = self.by_sha.get_mut(sha) {
            code.functions = functions;
        }
    }
}

/// Why an operation has no result: the error for the client.
struct Failure(Reply);

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Failure {
        Failure(Reply::error(format!("ERR Error running script: {}", text_of(&error))))
    }
}

/// Runs scripts, one at a time. Each thread has its own interpreter.
pub struct Interpreter {
    limits: Limits,
    world: Option<World>,
}

/// The state of an interpreter. It is rebuilt after a script has used up the memory.
struct World {
    lua: Lua,
    state: Rc<State>,
    environment_of_functions: Table,
    /// Resets the state left by the last run.
    begin: mlua::Function,
    run: Entry,
    load_library: mlua::Function,
    run_function: Entry,
    scripts: Compiled,
    libraries: Compiled,
    /// Memory use above which garbage is collected.
    tidy_bytes_max: usize,
}

impl World {
    fn new(limits: &Limits) -> mlua::Result<World> {
        let (lua, tools) = dstore_lua::open()?;
        let state = Rc::new(State { bytes_max: limits.memory_bytes_max, ..State::default() });
        let natives = Natives { lua: &lua, state: &state, table: lua.create_table()? };
        let [major, minor, patch] = limits.version;
        let number = u32::from(major) << 16 | u32::from(minor) << 8 | u32::from(patch);
        prelude::give(&natives, (&format!("{major}.{minor}.{patch}"), number))?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude").set_mode(ChunkMode::Text);
        let (environment_of_functions, begin, run, load_library, run_function) =
            prelude.call((natives.table, tools))?;
        let (run, run_function) = (Entry::new(&lua, run)?, Entry::new(&lua, run_function)?);
        let (scripts, libraries) = Default::default();
        Ok(World {
            lua,
            state,
            environment_of_functions,
            begin,
            run,
            load_library,
            run_function,
            scripts,
            libraries,
            tidy_bytes_max: LITTER_BYTES_MAX,
        })
    }

    /// Compiles code, before anything runs. Errors call it `name`.
    fn compile(&self, code: &[u8], name: &str, environment: Table) -> Result<Rc<RegistryKey>, String> {
        if code.len() > SOURCE_BYTES_MAX {
            return Err(format!("{name}:1: code is longer than {SOURCE_BYTES_MAX} bytes"));
        }
        dstore_lua::begin(self.state.bytes_max, report_compiling);
        let chunk = self.lua.load(code).set_name(format!("@{name}")).set_mode(ChunkMode::Text);
        let chunk = chunk.set_environment(environment).into_function().map_err(|error| text_of(&error))?;
        self.lua.expire_registry_values();
        let chunk = Rc::new(self.lua.create_registry_value(chunk).map_err(|error| text_of(&error))?);
        dstore_lua::report();
        if dstore_lua::ended().is_some() {
            return Err("the script was ended".to_string());
        }
        dstore_lua::begin(self.state.bytes_max, report_running);
        Ok(chunk)
    }

    /// The compiled code of a script.
    fn script(&mut self, script: Script<'_>) -> Result<(Rc<RegistryKey>, Header), Failure> {
        if let Some(code) = self.scripts.by_sha.get(script.sha) {
            return Ok((code.chunk.clone(), code.header));
        }
        let header = Header::of(script.source).map_err(Failure)?;
        let chunk = self
            .compile(&script.source[header.code_at..], "user_script", self.lua.globals())
            .map_err(|why| Failure(Reply::error(format!("ERR Error compiling script (new function): {why}"))))?;
        self.scripts.keep(script, header, chunk.clone());
        Ok((chunk, header))
    }

    /// The compiled code of a library.
    fn library(&mut self, library: Script<'_>) -> Result<Rc<RegistryKey>, Failure> {
        if let Some(code) = self.libraries.by_sha.get(library.sha) {
            return Ok(code.chunk.clone());
        }
        let header = LibraryHeader::of(library.source).map_err(Failure)?;
        let chunk = self
            .compile(&library.source[header.code_at..], "user_function", self.environment_of_functions.clone())
            .map_err(|why| Failure(Reply::error(format!("ERR Error compiling function: {why}"))))?;
        self.libraries.keep(library, Header::default(), chunk.clone());
        Ok(chunk)
    }

    /// Runs code with its keys and arguments. `name` is the script or function, for errors.
    fn enter(&self, entry: &Entry, name: &str, code: &RegistryKey, given: [&[Bytes]; 2]) -> Result<Reply, Failure> {
        const VALUE_BYTES: usize = 64;
        self.state.spend(START_NS)?;
        self.state.reserve(&self.lua, given.into_iter().flatten().map(|text| VALUE_BYTES + text.len()).sum())?;
        entry.call(code, given, |returned| self.answer(name, returned))?
    }

    /// Collects the garbage of earlier scripts if there is much. Returns false if too much memory remains in use.
    fn tidy(&mut self) -> bool {
        if self.lua.used_memory() <= self.tidy_bytes_max {
            return true;
        }
        dstore_lua::begin(self.state.bytes_max, report_running);
        self.lua.expire_registry_values();
        let is_collected = self.begin.call::<()>(()).is_ok() && self.lua.gc_collect().is_ok();
        self.tidy_bytes_max = self.lua.used_memory() + LITTER_BYTES_MAX;
        is_collected && self.lua.used_memory() <= self.state.bytes_max / 2
    }

    /// Converts the result of a run to a reply.
    fn answer(&self, name: &str, returned: Returned<'_>) -> Result<Reply, Failure> {
        let mut answer = Answer::new(&self.state);
        let converted = match returned {
            Returned::One(value) => answer.plain(value),
            Returned::List(items) => {
                items.into_iter().map(|item| answer.plain(item)).collect::<Result<_, _>>().map(Reply::Array)
            }
            Returned::Status(text) => answer.status(text),
            Returned::Other(value) => answer.value(&value, 0),
            Returned::Error(error) => {
                let line = error_line(&error, Some(name));
                self.state.spend(line.len() as u64)?;
                Ok(Reply::Error(line))
            }
        };
        match converted {
            Ok(reply) => Ok(reply),
            Err(Refusal::Text(why)) => Ok(Reply::error(format!("{why} script: {name}"))),
            Err(Refusal::Lua(error)) => Err(error.into()),
        }
    }

    fn run_script(&mut self, script: Script<'_>, keys: &[Bytes], args: &[Bytes]) -> Result<Reply, Failure> {
        let (chunk, _) = self.script(script)?;
        self.enter(&self.run, script.sha, &chunk, [keys, args])
    }

    /// Runs a library's code, which registers its functions. Returns them, and what it has said about them.
    fn load(&mut self, library: Script<'_>) -> Result<(Callbacks, Vec<Function>), Failure> {
        let chunk = self.library(library)?;
        self.lua.expire_registry_values();
        self.state.spend(START_NS)?;
        dstore_lua::enter(Stage::Library);
        let loaded = self.load_library.call((&*chunk, dstore_lua::dialect() == Some(Dialect::Redis)));
        let registered = self.state.registered.take();
        let callbacks = match loaded? {
            (true, _) if registered.is_empty() => return Err(Failure(Reply::error("ERR No functions registered"))),
            (true, Value::Table(callbacks)) => callbacks,
            (_, error) => {
                let text = [b"ERR Error registering functions: ", &error_line(&error, None)[..]].concat();
                return Err(Failure(Reply::Error(text.into())));
            }
        };
        let callbacks: Callbacks = Rc::new(callbacks.pairs::<String, RegistryKey>().collect::<Result<_, _>>()?);
        dstore_lua::enter(Stage::Run);
        self.libraries.set_functions(library.sha, Some(callbacks.clone()));
        let function = |Registered { name, description, flags }| Function { name, description, flags };
        Ok((callbacks, registered.into_values().map(function).collect()))
    }

    fn describe(&mut self, library: Script<'_>) -> Result<Library, Failure> {
        let name = LibraryHeader::of(library.source).map_err(Failure)?.name;
        let (_, mut functions) = self.load(library)?;
        functions.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Library { name, functions })
    }

    fn run_function(
        &mut self,
        library: Script<'_>,
        name: &str,
        keys: &[Bytes],
        args: &[Bytes],
    ) -> Result<Reply, Failure> {
        let callbacks = match self.libraries.by_sha.get(library.sha).and_then(|code| code.functions.clone()) {
            Some(callbacks) => callbacks,
            None => self.load(library)?.0,
        };
        let Some(callback) = callbacks.get(&name.to_ascii_lowercase()) else {
            return Ok(Reply::error("ERR Function not found"));
        };
        let reply = self.enter(&self.run_function, name, callback, [keys, args]);
        // Other threads and nodes do not have the change, and this run may be dropped. So the next call loads the library again.
        if dstore_lua::has_changed_library() {
            self.libraries.set_functions(library.sha, None);
        }
        reply
    }
}

/// The text of an error, without the additions of the Lua bindings.
fn text_of(error: &mlua::Error) -> String {
    match error {
        mlua::Error::SyntaxError { message, .. } => message.clone(),
        mlua::Error::MemoryError(_) => "not enough memory".to_string(),
        error => error.to_string(),
    }
}

/// Formats an error with the name of the script and the position.
fn error_line(error: &Value, name: Option<&str>) -> Bytes {
    let field = |name: &str| match error.as_table()?.raw_get::<Value>(name) {
        Ok(Value::String(text)) => Some(text.as_bytes().to_vec()),
        Ok(Value::Integer(line)) => Some(line.to_string().into_bytes()),
        _ => None,
    };
    let mut line = field("err").unwrap_or_else(|| b"ERR unknown error".to_vec());
    if let Some(name) = name {
        line.extend_from_slice(format!(" script: {name}").as_bytes());
        if let (Some(source), Some(number)) = (field("source"), field("line")) {
            line.extend_from_slice(&[b", on ", &source[..], b":", &number[..], b"."].concat());
        }
    }
    line.iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')).for_each(|byte| *byte = b' ');
    line.into()
}

impl Interpreter {
    /// Creates an interpreter. It allocates memory when first used.
    pub fn new(limits: Limits) -> Interpreter {
        Interpreter { limits, world: None }
    }

    /// Changes the memory limit. The compiled code of scripts is lost.
    pub fn set_memory_bytes_max(&mut self, bytes_max: usize) {
        if self.limits.memory_bytes_max != bytes_max {
            self.limits.memory_bytes_max = bytes_max;
            self.world = None;
        }
    }

    /// Runs an operation on a script or library for a host.
    fn using<R>(
        &mut self,
        script: Script<'_>,
        host: &mut dyn Host,
        operation: impl Fn(&mut World, Script<'_>) -> Result<R, Failure>,
    ) -> Result<Result<R, Reply>, Halt> {
        let mut done = self.attempt(host, |world| operation(world, script));
        if matches!(done, Err(End::OutOfMemory)) {
            let usual_bytes_max = self.limits.memory_bytes_max;
            let retried = self.retry_with_more_memory(script, host, operation);
            self.set_memory_bytes_max(usual_bytes_max);
            done = retried?;
        }
        // The next script must start with most of the memory free.
        self.world.take_if(|world| matches!(done, Err(End::OutOfMemory)) || !world.tidy());
        match done {
            Ok(done) => Ok(done.map_err(|Failure(reply)| reply)),
            Err(End::OutOfMemory) => {
                host.run_out_of_memory().map(|()| Err(Reply::error("ERR Error running script: not enough memory")))
            }
            Err(End::Halted) => Err(Halt),
        }
    }

    /// Runs an operation in new interpreters, until it has enough memory or the host grants no more. There is at least one such run,
    /// because earlier scripts have left code and garbage, which must not make this one fail.
    #[cold]
    fn retry_with_more_memory<R>(
        &mut self,
        script: Script<'_>,
        host: &mut dyn Host,
        operation: impl Fn(&mut World, Script<'_>) -> Result<R, Failure>,
    ) -> Result<Result<Result<R, Failure>, End>, Halt> {
        let kept = self.world.take().and_then(|mut world| {
            let code = world.scripts.by_sha.remove(script.sha).or(world.libraries.by_sha.remove(script.sha));
            code.map(|code| code.source)
        });
        let script = Script { source: kept.as_deref().unwrap_or(script.source), ..script };
        let mut bytes_max = host.grow_memory(self.limits.memory_bytes_max)?;
        loop {
            self.set_memory_bytes_max(bytes_max);
            host.spend(WORLD_NS)?;
            host.restart();
            let done = self.attempt(host, |world| operation(world, script));
            if !matches!(done, Err(End::OutOfMemory)) {
                return Ok(done);
            }
            self.world = None;
            bytes_max = host.grow_memory(bytes_max)?;
            if bytes_max == self.limits.memory_bytes_max {
                return Ok(done);
            }
        }
    }

    fn attempt<R>(&mut self, host: &mut dyn Host, operation: impl FnOnce(&mut World) -> R) -> Result<R, End> {
        let fresh = || World::new(&self.limits).expect("the prelude runs");
        let world = self.world.get_or_insert_with(fresh);
        world.state.begin();
        dstore_lua::begin(self.limits.memory_bytes_max, report_running);
        lend(host, || {
            let done = operation(world);
            world.state.reply.take();
            dstore_lua::report();
            dstore_lua::ended().map_or(Ok(done), Err)
        })
    }

    /// Compiles a script. Returns its header, or Redis's error reply.
    ///
    /// # Errors
    /// If the host ended the compilation.
    pub fn compile(&mut self, script: Script<'_>, host: &mut dyn Host) -> Result<Result<Header, Reply>, Halt> {
        self.using(script, host, |world, script| Ok(world.script(script)?.1))
    }

    /// The header of a script, if it is already compiled. Its source is then not needed to run it.
    pub fn header(&self, sha: &str) -> Option<Header> {
        self.world.as_ref()?.scripts.by_sha.get(sha).map(|code| code.header)
    }

    /// Whether a library is compiled.
    pub fn knows_library(&self, sha: &str) -> bool {
        self.world.as_ref().is_some_and(|world| world.libraries.by_sha.contains_key(sha))
    }

    /// Runs a script.
    ///
    /// # Errors
    /// If the host ended the script.
    pub fn run(
        &mut self,
        script: Script<'_>,
        (keys, args): (&[Bytes], &[Bytes]),
        host: &mut dyn Host,
    ) -> Result<Reply, Halt> {
        let done = self.using(script, host, |world, script| world.run_script(script, keys, args))?;
        Ok(done.unwrap_or_else(|error| error))
    }

    /// Loads a library by running its code, which registers the functions.
    ///
    /// # Errors
    /// If the host ended the script.
    pub fn load_library(&mut self, library: Script<'_>, host: &mut dyn Host) -> Result<Result<Library, Reply>, Halt> {
        self.using(library, host, World::describe)
    }

    /// Runs a function of a library.
    ///
    /// # Errors
    /// If the host ended the script.
    pub fn run_function(
        &mut self,
        (library, function): (Script<'_>, &str),
        (keys, args): (&[Bytes], &[Bytes]),
        host: &mut dyn Host,
    ) -> Result<Reply, Halt> {
        let done = self.using(library, host, |world, library| world.run_function(library, function, keys, args))?;
        Ok(done.unwrap_or_else(|error| error))
    }
}

impl std::fmt::Debug for Interpreter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Interpreter").field("limits", &self.limits).finish_non_exhaustive()
    }
}
