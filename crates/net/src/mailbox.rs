//! The mailbox: sends messages into a loop from other threads.
//!
//! There is one wake-up per batch. The loop records under the queue's lock that it is about to sleep, and only a message that finds
//! this flag set wakes it. A running loop collects messages without any system call.
//!
//! Results of blocking work in the thread pool arrive the same way, but do not count against the mailbox limit: the pool has its own.
//!
//! Invariant: if the queue is not empty, the loop is awake and will check it before it sleeps, or a wake-up is in progress.

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use thiserror::Error;

use crate::sys::Wake;

/// Posts messages into a loop. It can be cloned and sent to any thread.
pub struct Mailbox<M> {
    shared: Arc<Shared<M>>,
}

impl<M> Clone for Mailbox<M> {
    fn clone(&self) -> Self {
        Mailbox { shared: self.shared.clone() }
    }
}

/// Why a message was refused; it contains the message.
#[derive(Error)]
pub enum PostError<M> {
    /// The mailbox holds [`LoopConfig::mail_max`](crate::LoopConfig) messages.
    #[error("the mailbox is full")]
    Full(M),
    /// The loop has ended.
    #[error("the loop has ended")]
    Ended(M),
}

impl<M> std::fmt::Debug for PostError<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PostError::Full(_) => "Full",
            PostError::Ended(_) => "Ended",
        })
    }
}

impl<M> Mailbox<M> {
    /// Posts a message to the loop. Never blocks on the loop.
    pub fn post(&self, message: M) -> Result<(), PostError<M>> {
        let mut state = self.shared.lock();
        if state.ended {
            return Err(PostError::Ended(message));
        }
        if state.queue.len() >= self.shared.mail_max {
            return Err(PostError::Full(message));
        }
        state.queue.push(message);
        self.shared.ring(state);
        Ok(())
    }

    /// Asks the loop to stop gracefully and gives its connections `drain` to finish; see [`Net::stop`](crate::Net::stop).
    pub fn stop(&self, drain: Duration) {
        let mut state = self.shared.lock();
        state.stop = Some(drain);
        self.shared.ring(state);
    }
}

/// The contents of the mailbox.
pub(crate) struct Collected {
    pub(crate) stop: Option<Duration>,
    pub(crate) answers: Vec<Answer>,
}

/// Result of a job in the thread pool: the number of its callback, and its value (an error text if it panicked).
pub(crate) struct Answer {
    pub(crate) number: u64,
    pub(crate) result: Result<Box<dyn Any + Send>, String>,
}

pub(crate) struct Shared<M> {
    state: Mutex<State<M>>,
    waker: Arc<dyn Wake>,
    mail_max: usize,
}

struct State<M> {
    queue: Vec<M>,
    answers: Vec<Answer>,
    stop: Option<Duration>,
    /// The loop sleeps or is about to: the next message must wake it.
    asleep: bool,
    ended: bool,
}

impl<M> State<M> {
    fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.answers.is_empty() && self.stop.is_none()
    }
}

impl<M> Shared<M> {
    pub(crate) fn new(waker: Arc<dyn Wake>, mail_max: usize) -> Arc<Self> {
        let state = State { queue: Vec::new(), answers: Vec::new(), stop: None, asleep: false, ended: false };
        Arc::new(Shared { state: Mutex::new(state), waker, mail_max })
    }

    pub(crate) fn mailbox(self: &Arc<Self>) -> Mailbox<M> {
        Mailbox { shared: self.clone() }
    }

    /// No code under the lock can panic half-way, so a poisoned lock still holds consistent state.
    fn lock(&self) -> MutexGuard<'_, State<M>> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn ring(&self, mut state: MutexGuard<'_, State<M>>) {
        if std::mem::take(&mut state.asleep) {
            drop(state);
            if let Err(error) = self.waker.wake() {
                tracing::error!(%error, "cannot wake the loop");
            }
        }
    }

    /// Marks the loop as about to sleep. Returns `false` if something has arrived, so that it must not sleep.
    pub(crate) fn fall_asleep(&self) -> bool {
        let mut state = self.lock();
        state.asleep = state.is_empty();
        state.asleep
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Swaps the waiting messages into `batch`, which must be empty.
    pub(crate) fn collect(&self, batch: &mut Vec<M>) -> Collected {
        let mut state = self.lock();
        state.asleep = false;
        std::mem::swap(&mut state.queue, batch);
        Collected { stop: state.stop.take(), answers: std::mem::take(&mut state.answers) }
    }

    /// Delivers a result from a thread of the pool.
    pub(crate) fn answer(&self, answer: Answer) {
        let mut state = self.lock();
        if !state.ended {
            state.answers.push(answer);
            self.ring(state);
        }
    }

    /// Refuses all further messages and drops the waiting ones.
    pub(crate) fn end(&self) {
        let mut state = self.lock();
        state.ended = true;
        let waiting = std::mem::take(&mut state.queue);
        drop(state);
        drop(waiting);
    }
}
