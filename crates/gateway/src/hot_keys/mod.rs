//! [`HotKeys`]: HOTKEYS, which finds the keys that take the most time and bytes.
//!
//! Each gateway counts the commands of its own clients, when a range answers them. `client_query` takes START, STOP, RESET and GET to
//! all nodes, and [`report()`] adds up their figures. Nothing is stored: a node that restarts or joins counts again from the next START.

mod census;
mod options;
mod report;
mod sketch;

use bytes::Bytes;
use dstore_resp::CommandId;
use dstore_wire::channels::ClientsTold;
use dstore_wire::{Done, Item};

use self::census::Census;
use self::options::Options;
pub(crate) use self::report::report;
use crate::env::Env;
use crate::reply::{OrError, fail};

/// The error of RESET while a node still counts.
pub(crate) const STOP_FIRST: &str = "ERR hotkey tracking session in progress, stop tracking first";

/// Whether this is a subcommand of HOTKEYS that goes to all nodes.
pub(crate) fn is_for_all_nodes(command: CommandId) -> bool {
    use CommandId::{HotKeysGet, HotKeysReset, HotKeysStart, HotKeysStop};
    matches!(command, HotKeysStart | HotKeysStop | HotKeysGet | HotKeysReset)
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct HotKeys {
    /// Whether there is a census that has not stopped.
    is_active: bool,
    census: Option<Box<Census>>,
}

impl HotKeys {
    /// Whether commands must be [recorded](HotKeys::record).
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Counts an item that a range has answered.
    #[cold]
    pub(crate) fn record(&mut self, env: Env<'_>, item: &Item, outcome: &Done) {
        self.handle_timeout(env);
        if let Some(census) = self.census.as_mut().filter(|_| self.is_active) {
            census.record(env.now.mono, item, outcome);
        }
    }

    /// Stops when the DURATION has passed.
    pub(crate) fn handle_timeout(&mut self, env: Env<'_>) {
        if self.census.as_ref().is_some_and(|census| census.is_due(env.now.mono)) {
            self.stop(env);
        }
    }

    fn start(&mut self, env: Env<'_>, options: Options, started_us: u64) {
        self.census = Some(Box::new(Census::new(env, options, started_us)));
        self.is_active = true;
    }

    fn stop(&mut self, env: Env<'_>) {
        self.is_active = false;
        if let Some(census) = &mut self.census {
            census.stop(env);
        }
    }

    fn started_us(&self) -> u64 {
        self.census.as_ref().map_or(0, |census| census.started_us())
    }

    /// This node's share of a subcommand. `count` is 1 if the node was counting. `is_asked_here`: the client is connected to this node.
    pub(crate) fn command(
        &mut self,
        env: Env<'_>,
        name: CommandId,
        args: &[Bytes],
        is_asked_here: bool,
    ) -> OrError<ClientsTold> {
        self.handle_timeout(env);
        let mut told = ClientsTold { count: self.is_active.into(), ..ClientsTold::default() };
        match name {
            CommandId::HotKeysStart if self.is_active => {
                return fail("ERR hotkey tracking session already in progress");
            }
            // The date must rise even if the clock does not.
            CommandId::HotKeysStart => {
                self.start(env, Options::parse(&args[2..])?, env.now.wall_us.max(self.started_us() + 1))
            }
            CommandId::HotKeysStop => self.stop(env),
            CommandId::HotKeysReset if self.is_active && is_asked_here => return fail(STOP_FIRST),
            CommandId::HotKeysReset if !self.is_active => self.census = None,
            _ => {}
        }
        if matches!(name, CommandId::HotKeysStart | CommandId::HotKeysGet) {
            told.hot_keys = self.census.as_ref().map(|census| census.tell(env));
        }
        Ok(told)
    }

    /// Takes part in a census that a client has started at another node. Of two that start at once, the later one wins everywhere.
    pub(crate) fn join(&mut self, env: Env<'_>, args: &[Bytes], started_us: u64) -> OrError<ClientsTold> {
        if !self.is_active || self.started_us() < started_us {
            self.start(env, Options::parse(&args[2..])?, started_us);
        }
        Ok(ClientsTold::default())
    }

    /// INFO's section `hotkeys`. The time that the tracking itself takes is not measured.
    pub(crate) fn info_lines(&self) -> Vec<String> {
        if self.census.is_none() {
            return Vec::new();
        }
        vec![format!("hotkeys-tracking-active:{}", u8::from(self.is_active)), "hotkeys-cmd-cpu-time:0".to_owned()]
    }
}
