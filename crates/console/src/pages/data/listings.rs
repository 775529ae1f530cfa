//! [`Listings`]: the listings of all users, and the work on them.
//!
//! A listing advances on a thread of its own, which holds no lock while it waits for the node. So an unavailable range stops only the
//! listings that have reached it, and their requests are answered with what there is.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dstore_node::{Viewer, shares};

use super::client::{BUSY, Client, Failure};
use super::listing::{Listed, Listing, Scope};
use super::threads::{Threads, Turns, lock};

/// Listings that are kept, and threads that work on them. Beyond it, the user with the most loses the one that was unused for longest.
const LISTINGS_MAX: usize = 32;
/// How long a listing advances after a request.
const STRETCH: Duration = Duration::from_millis(200);

/// A listing is only found by the very rights that it was made with.
struct Entry {
    viewer: Viewer,
    scope: Scope,
    state: Mutex<State>,
    stretch_ended: Condvar,
}

struct State {
    listing: Listing,
    is_advancing: bool,
    /// Why the latest step has failed.
    failure: Option<Failure>,
}

impl Entry {
    fn new(viewer: Viewer, scope: Scope) -> Entry {
        let state = State { listing: Listing::new(&viewer, scope.clone()), is_advancing: false, failure: None };
        Entry { viewer, scope, state: Mutex::new(state), stretch_ended: Condvar::new() }
    }

    fn is_outdated(&self) -> bool {
        let state = lock(&self.state);
        !state.is_advancing && state.listing.is_outdated()
    }

    fn run_stretch(&self, client: &Client, turns: &Turns) {
        let begun = Instant::now();
        loop {
            let mut listing = lock(&self.state).listing.clone();
            let failure = turns.take(|| listing.step(client)).err();
            let is_advancing = failure.is_none() && !listing.is_counted() && begun.elapsed() < STRETCH;
            *lock(&self.state) = State { listing, is_advancing, failure };
            if !is_advancing {
                break;
            }
        }
        self.stretch_ended.notify_all();
    }
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Listings {
    /// The most recently used entry comes last.
    entries: Mutex<Vec<Arc<Entry>>>,
    threads: Threads,
    /// The steps of all listings take turns, so more people who browse do not make more load.
    turns: Arc<Turns>,
}

impl Listings {
    /// Lets a listing advance for a stretch, unless it does already. Returns it at the end of the stretch, or after `wait_max`.
    pub(super) fn advance(&self, client: &Client, scope: Scope, wait_max: Duration) -> Result<Listed, Failure> {
        let entry = self.entry(client.viewer()?, scope);
        let mut state = lock(&entry.state);
        if !state.is_advancing && !state.listing.is_counted() {
            let (entry, client, turns) = (entry.clone(), client.clone(), self.turns.clone());
            if !self
                .threads
                .spawn(entry.viewer.name().clone(), LISTINGS_MAX, move || entry.run_stretch(&client, &turns))
            {
                return Err(Failure::new(503, BUSY));
            }
            state.is_advancing = true;
        }
        let waited = entry.stretch_ended.wait_timeout_while(state, wait_max, |state| state.is_advancing);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.failure.clone().map_or_else(|| Ok(state.listing.deliver()), Err)
    }

    fn entry(&self, viewer: Viewer, scope: Scope) -> Arc<Entry> {
        let mut entries = lock(&self.entries);
        entries.retain(|entry| !entry.is_outdated());
        let known = entries.iter().position(|entry| entry.scope == scope && entry.viewer == viewer);
        let entry = known.map_or_else(|| Arc::new(Entry::new(viewer, scope)), |at| entries.remove(at));
        entries.push(entry.clone());
        let users = Vec::from_iter(entries.iter().map(|entry| &entry.viewer.name()[..]));
        if users.len() > LISTINGS_MAX
            && let Some(at) = shares::first_to_evict(&users)
        {
            entries.remove(at);
        }
        entry
    }

    /// Makes a user's listings begin again.
    pub(super) fn forget(&self, viewer: &Viewer) {
        lock(&self.entries).retain(|entry| entry.viewer != *viewer);
    }
}
