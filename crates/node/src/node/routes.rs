//! Keeps the range cache current: which range has which keys, who leads it, and where its changed keys come from.
//!
//! The cache has three sources: this node's replicas, the leaders' reports, and the descriptors. Only this file passes them on. No request
//! of a client is routed by a source itself.

use dstore_dispatch::Route;
use dstore_range::{LocalDescriptor, METADATA_RANGE, RangeCommand, SYSTEM_RANGE};
use dstore_rpc::Identity;
use dstore_storage::{Engine, Position, RangeId};
use dstore_wire::messages::Descriptor;
use dstore_wire::placement::{Invalidation, Writers};
use dstore_wire::{AppliedChanges, Now, Told, Touched};

use super::Node;
use crate::NodeError;
use crate::cluster::store::Store;
use crate::invalidations::with_writer;
use crate::ranges::{metadata_replicas, reporting};

impl<E: Engine> Node<E> {
    /// Takes in the state of a range after its turn, or its report.
    pub(super) fn update_route(&mut self, now: Now, range: RangeId) {
        if range == SYSTEM_RANGE {
            return;
        }
        let local = self.ranges.local(range);
        let leader = local.map_or_else(|| self.ranges.leadership(range), |replica| replica.leader());
        let is_served_here = local.is_some_and(|it| it.serving_term().is_some());
        if self.ranges.key_space().has_bare_routes() {
            return self.set_route(now, range, Route { leader, is_served_here, ..Route::default() });
        }
        self.subscribers.begin_sending();
        if let Some(LocalDescriptor { span, generation, .. }) = self.ranges.shape(range) {
            self.gateway.dispatcher.sender.ranges_mut().update_span(range, (&span.start, &span.end), *generation);
        }
        let generation = self.gateway.dispatcher.ranges().generation(range);
        let remote = if local.is_none() { self.gateway.dispatcher.ranges().span(range) } else { None };
        if dstore_wire::planted!(self.ranges, NeverForgetLeader)
            && leader.is_none()
            && self.gateway.dispatcher.ranges().leader(range).is_some()
        {
            return;
        }
        let is_known = local.is_some() || remote.is_some();
        let is_down = is_known && leader.is_none() && self.ranges.is_down(range);

        if is_known {
            let is_served_here = is_served_here && local.is_some_and(|replica| replica.generation() >= generation);
            let route = Route { leader, is_served_here, is_remote: local.is_none(), is_down };
            self.set_route(now, range, route);
        }
        match (self.ranges.local(range), &remote) {
            (Some(replica), _) => {
                if let Some(span) = replica.span() {
                    self.gateway.dispatcher.set_range_read_state(
                        now.mono,
                        range,
                        span,
                        Some(replica.applied_state().stamp),
                    );
                }
                if reporting::is_report_due(replica, &self.ranges) {
                    self.cluster.gossip.hurry(range);
                }
            }
            (None, Some(span)) => self.gateway.dispatcher.set_range_read_state(now.mono, range, span, None),
            (None, None) => self.gateway.dispatcher.forget_range(now.mono, range),
        }
        let all = range != METADATA_RANGE && self.streams.set_source(now.mono, range, remote.map(|_| leader));
        self.drop_caches_if(all);
    }

    /// Once a second: passes on which ranges are down, and hands over those that this node cannot serve.
    pub(super) fn tick_outages(&mut self, now: Now) {
        let hears_majority = metadata_replicas::hears_majority(now.mono, &self.ranges);
        self.gateway.dispatcher.set_hears_majority(hears_majority);
        self.ranges.leaderless().into_iter().for_each(|range| self.update_route(now, range));
        if let Err(error) = metadata_replicas::use_unfinished_change(now, &mut self.ranges) {
            self.process.fail(error);
        }
        metadata_replicas::tick(now, &mut self.ranges);
    }

    fn set_route(&mut self, now: Now, range: RangeId, route: Route) {
        let before = self.gateway.dispatcher.set_route(now.mono, range, route).leader;
        match route.leader {
            _ if route.leader == before => {}
            Some((leader, _)) if leader == self.ranges.me() => self.subscribers.note_office(now.mono),
            Some(_) => {}
            // Without a leader, a replica may miss changes.
            None => {
                let all = self.streams.change_way(now.mono);
                self.drop_caches_if(all);
            }
        }
    }

    /// Tells the clients that any key may have changed.
    pub(super) fn drop_caches_if(&mut self, all: bool) {
        if all {
            self.gateway.hear_changes(Touched { all, ..Touched::default() });
        }
    }

    /// Takes in splits, merges and assignments that the turn has applied, and goes on with the running plan.
    #[inline]
    pub(super) fn follow_ranges(&mut self, now: Now) -> Result<(), NodeError> {
        if self.ranges.refresh_descriptors()? {
            self.ranges.follow_archives(now);
            self.repeat_saves(now);
            self.cluster.handle_descriptors(now, &mut self.ranges, &mut self.outputs)?;
            for (range, Descriptor { start, end, generation, .. }) in &self.ranges.descriptors().ranges {
                self.gateway.dispatcher.sender.ranges_mut().update_span(*range, (start, end), *generation);
            }
        }
        while let Some(changed) = self.gateway.dispatcher.sender.ranges_mut().take_changed_ranges() {
            // The generations first: a batch must not reach a range that lacks the records of one that it has absorbed.
            changed.into_iter().for_each(|range| self.update_route(now, range));
            self.gateway.dispatcher.sender.reroute_removed_ranges(now.mono);
        }
        self.cluster.follow_plan(now, &mut self.ranges)
    }

    /// Has replicas and leaders report changed keys, as far as anybody needs them.
    pub(super) fn follow_changes(&mut self, now: Now, renews: bool) {
        self.streams.subscribe(now.mono, self.cluster.registry().peers(), renews, &mut self.outputs);
        self.ranges.report_changes(now, self.streams.is_wanted() || self.subscribers.need_changes());
    }

    /// Once a second: keeps the streams of changed keys alive, and looks for silent ones.
    pub(super) fn tick_invalidations(&mut self, now: Now) {
        self.subscribers.tick(now.mono, &mut self.outputs);
        self.follow_changes(now, true);
        let all = self.streams.lose_silent(now.mono);
        self.drop_caches_if(all);
    }

    /// Passes on what a range tells: to the gateway, or to those of other nodes.
    pub(super) fn tell(&mut self, now: Now, range: RangeId, told: Told) {
        match told {
            Told::Applied(changes) => self.tell_changes(now, range, changes),
            Told::Proposed(entry, ref writers) => {
                self.subscribers.publish_writers(range, entry, writers, &mut self.outputs)
            }
            _ => self.tell_clients(now, told),
        }
    }

    /// Passes on what a range or the dispatcher tells the clients.
    pub(super) fn tell_clients(&mut self, now: Now, told: Told) {
        if let Told::FlushedNothing = told {
            self.subscribers.publish_flush(&mut self.outputs);
        }
        self.gateway.hear_range(at!(self, now), told);
    }

    /// Takes in a leader's message about changed keys.
    pub(super) fn handle_invalidation(&mut self, now: Now, from: Identity, mut message: Invalidation) {
        let me = self.ranges.me();
        if let Some(Writers { range, term, index, keys }) = message.writers.take() {
            let writers =
                keys.into_iter().map(|key| with_writer(me, key)).filter_map(|(key, writer)| Some((key, writer?)));
            self.ranges.send(
                now,
                RangeId(range),
                RangeCommand::RecordWriters(Position::new(index, term), writers.collect()),
            );
        }
        self.gateway.hear_changes(self.streams.receive(now.mono, me, from, message));
        self.drain_gateway(now);
    }

    /// Passes on the keys that a replica has changed.
    fn tell_changes(&mut self, now: Now, range: RangeId, changes: AppliedChanges) {
        if changes.are_led && !self.ranges.is_everywhere(range) {
            self.subscribers.publish(range, &changes, &mut self.outputs);
        }
        self.gateway.hear_changes(self.streams.take_own(now.mono, range, changes));
    }
}
