//! [`Caller`]: what a script knows of its client and of that client's node, wherever it runs.
//!
//! Only the client's node can answer commands such as INFO. A script that calls one ends without changes, and its *question* goes back to that node.
//! The node sends the script again, with the answer.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dstore_resp::Reply;

use crate::paused_keys::PausedKeys;
use crate::subscribers::Subscribers;

/// What the client's node sends along with a script.
#[derive(Clone, Debug, Default)]
pub struct ScriptOptions {
    /// Whether the arguments of its calls are wanted, for MONITOR.
    pub shows_calls: bool,
    /// Whether the keys that it reads are wanted, for CLIENT TRACKING.
    pub tracks_reads: bool,
    /// Whether that node answers questions at all. One of an older version does not.
    pub takes_questions: bool,
    /// Whether it may ask another question.
    pub may_ask: bool,
    /// Its questions so far, with their answers.
    pub answers: Vec<(Vec<Bytes>, Reply)>,
    /// The keys that it must not write, because KV.PAUSE holds their writes back.
    pub paused: Vec<PausedKeys>,
}

/// The caller of one script. All runs of that script at a node share it.
#[derive(Debug, Default)]
pub struct Caller {
    options: ScriptOptions,
    subscribers: Subscribers,
    is_killed: AtomicBool,
}

impl Caller {
    /// The subscribers are those that this node knows.
    pub fn new(options: ScriptOptions, subscribers: &Subscribers) -> Caller {
        Caller { options, subscribers: subscribers.clone(), is_killed: AtomicBool::new(false) }
    }

    /// What the client's node has sent.
    pub fn options(&self) -> &ScriptOptions {
        &self.options
    }

    /// The subscribers that the script's PUBLISH counts.
    pub fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    /// Ends the script's current run, and every later one, without changes.
    pub fn kill(&self) {
        self.is_killed.store(true, Ordering::Relaxed);
    }

    /// Whether [`Caller::kill`] was called.
    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Relaxed)
    }
}
