//! [`Driver`]: one turn of the event loop.
//!
//! Input is passed to the core as it is read. At the end of the turn the core processes all of it, and its outputs are
//! carried out until there are none. See the [crate](crate) for the overview.

use std::time::Duration;

use dstore_net::{Application, ConnectionId, Net, TimerId};
use dstore_node::{Node, NodeError, Output, SessionId};
use dstore_resp::encode;
use dstore_rpc::driver::{end_of_turn, on_timer};
use dstore_rpc::service::Answer;
use dstore_rpc::{CallOptions, TraceId};
use dstore_storage::{LogOp, RangeId};

use super::Driver;
use super::clients::Sink;
use crate::job::Job;
use crate::mail::{Mail, Timer};
use crate::platform::Platform;

/// Maximum rounds of follow-up work in one turn. The rest is done in the next turn, without delay.
const ROUNDS_MAX: usize = 16;

impl<P: Platform> Driver<P> {
    /// Calls the core and carries out its immediate outputs. The rest follows at the end of the turn.
    pub(crate) fn drive(
        &mut self,
        net: &mut Net<Self>,
        call: impl FnOnce(&mut Node<P::Engine>) -> Result<(), NodeError>,
    ) {
        if self.fatal.is_some() {
            return;
        }
        self.pending = true;
        match call(&mut self.node) {
            Ok(()) => self.carry_out(net),
            Err(error) => self.fail(net, error),
        }
    }

    /// The same for calls outside of a turn: makes sure that a turn follows.
    pub(crate) fn drive_soon(
        &mut self,
        net: &mut Net<Self>,
        call: impl FnOnce(&mut Node<P::Engine>) -> Result<(), NodeError>,
    ) {
        self.drive(net, call);
        if let Some(timer) = self.timer {
            net.update_timer(timer, net.now());
        }
    }

    /// Carries out the core's outputs.
    pub(crate) fn carry_out(&mut self, net: &mut Net<Self>) {
        while let Some(mut output) = self.node.poll_output() {
            self.platform.see(&mut output);
            match output {
                Output::Reply { session, reply, version } => {
                    let Some(id) = self.connection(session) else { continue };
                    #[cfg(feature = "planted")]
                    if self.spoils_reply(net, id, (&reply, version)) {
                        continue;
                    }
                    if let Some(output) = net.output(id) {
                        encode(&reply, version, &mut Sink(output));
                    }
                    if net.output_len(id) > self.output_high_bytes {
                        // Until the client has caught up: see `RedisConnection::on_output_low`.
                        self.node.stall(session);
                    }
                }
                Output::Close { session } => self.with_connection(session, |id| net.close(id)),
                Output::Shutdown => {
                    tracing::info!("stopping on request of a client (SHUTDOWN)");
                    self.begin_to_stop(net);
                }
                Output::Pause { session } => self.with_connection(session, |id| net.pause(id)),
                Output::Resume { session } => self.resume(net, session),
                Output::Write { range, ticket, ops } => self.write(net, (range, ticket), ops),
                Output::Send { to, method, body } => {
                    // Dropped if the peer is away or slow; consensus resends what is still needed.
                    self.rpc.send_raw(net.now(), to, method, body, TraceId(0));
                }
                Output::Call { to, token, method, body, timeout } => {
                    let called_at = net.now();
                    let options = CallOptions::deadline(called_at + timeout);
                    let done = move |driver: &mut Driver<P>, net: &mut Net<Driver<P>>, result| {
                        let now = driver.platform.now();
                        driver.drive_soon(net, |node| node.handle_reply(now, token, result));
                    };
                    self.rpc.call_raw(called_at, to, method, body, options, done);
                }
                Output::Answer { request, result } => {
                    self.rpc.answer(net.now(), Answer { request, result });
                }
                Output::SendSnapshot { to, transfer, body, export } => {
                    self.send_snapshot(net, to, transfer, body, export);
                }
                Output::BackUp(read) => self.start(net, Job::BackUp(read)),
                Output::Install { range, install, ops } => self.install_snapshot(net, range, *install, ops),
                Output::Checksum { range, checksum } => self.start(net, Job::Sum { range, checksum }),
                Output::WriteBack(write_back) => self.start(net, Job::WriteBack(write_back)),
                Output::Read(reading) => self.start(net, Job::Read(reading)),
                Output::Peer { node, address } => self.set_peer(net, node, address.as_deref()),
                Output::Key { node, key } => self.rpc.set_key(net.now(), node, key),
                Output::Invitations(secrets) => self.rpc.set_invitations(secrets),
                Output::Removed => self.leave(net),
            }
        }
    }

    fn write(&mut self, net: &mut Net<Self>, (range, ticket): (RangeId, u64), ops: Vec<LogOp>) {
        for op in &ops {
            if let LogOp::Append { entries, .. } = op {
                self.unflushed_bytes += entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
            }
        }
        let mailbox = self.mailbox.get_or_insert_with(|| net.mailbox()).clone();
        let done = move |result| {
            // Fails only if the loop has ended, and then nothing is acknowledged any more.
            let _ = mailbox.post(Mail::Durable(range, ticket, result));
        };
        if let Err(error) = self.log.submit(ops, Box::new(done)) {
            self.fail(net, error);
        }
    }

    fn with_connection(&self, session: SessionId, then: impl FnOnce(ConnectionId)) {
        if let Some(id) = self.connection(session) {
            then(id);
        }
    }

    /// Resumes clients that were paused because too many writes were in flight.
    fn relieve(&mut self, net: &mut Net<Self>) {
        if !self.stalled.is_empty() && !self.node.is_congested() {
            for (id, session) in self.stalled.drain(..) {
                if !self.node.is_paused(session) {
                    net.resume(id);
                }
            }
            #[cfg(feature = "planted")]
            self.spoil_relief(net);
        }
    }

    /// Starts a flush of the engine if the log has grown enough.
    fn maybe_flush(&mut self, net: &mut Net<Self>) {
        if self.flushing.is_none() && self.unflushed_bytes >= self.unflushed_bytes_max {
            (self.flushing, self.unflushed_bytes) = (Some(net.now()), 0);
            self.start(net, Job::Flush(self.node.engine().clone()));
        }
    }

    /// Logs the progress of the replay after a start.
    fn watch_replay(&mut self, net: &Net<Self>) {
        let Some(replay) = &mut self.replay else { return };
        let (line, is_done) = replay.look(net.now(), |range| self.node.reach(range));
        if let Some(line) = line {
            tracing::info!("{line}");
        }
        if is_done {
            self.replay = None;
        }
    }

    fn arm_timer(&mut self, net: &mut Net<Self>) {
        let has_more = self.pending && self.fatal.is_none();
        let wait = if has_more { Duration::ZERO } else { self.node.poll_timeout(self.platform.now()) };
        let deadline = net.now() + wait;
        let moved = self.timer.is_some_and(|timer| net.update_timer(timer, deadline));
        if !moved {
            self.timer = Some(net.insert_timer(deadline, Timer::Node));
        }
    }
}

impl<P: Platform> Application for Driver<P> {
    type Mail = Mail;
    type Timer = Timer;

    fn on_start(&mut self, net: &mut Net<Self>) {
        end_of_turn(self, net);
        self.arm_timer(net);
    }

    fn on_mail(&mut self, net: &mut Net<Self>, mail: Mail) {
        let now = self.platform.now();
        #[cfg(feature = "planted")]
        let mail = self.spoil_mail(mail);
        match mail {
            Mail::Durable(range, ticket, Ok(())) => self.drive(net, |node| {
                node.handle_durable(now, range, ticket);
                Ok(())
            }),
            Mail::Durable(_, _, Err(error)) => self.fail(net, error),
            Mail::Stop => {
                self.begin_to_stop(net);
                self.drive(net, |_| Ok(()));
            }
            Mail::Flushed(Ok(persisted)) => {
                if let Some(begun) = self.flushing.take() {
                    let millis = net.now().saturating_duration_since(begun).as_millis();
                    tracing::debug!("flushed the data in {millis} ms: {persisted:?}");
                }
                self.drive(net, |node| {
                    node.handle_flushed(now, &persisted);
                    Ok(())
                });
            }
            Mail::Flushed(Err(error)) => self.fail(net, error),
            Mail::Snapshot(news) => self.on_snapshot_news(net, *news),
            Mail::BackedUp(done) => self.drive(net, |node| node.handle_backed_up(now, *done)),
            Mail::Look(look) => look(self.standing(net)),
            Mail::Survey(survey) => self.survey(net, *survey),
            Mail::LogIn(attempt, tell) => tell(self.node.log_in(now, &attempt)),
            Mail::Read(done) => self.drive(net, |node| node.handle_read(now, done)),
            Mail::WrittenBack(result) => self.drive(net, |node| node.handle_written_back(now, result)),
            Mail::Summed(range, result) => self.drive(net, |node| node.handle_checksum(now, range, result)),
            Mail::SpaceHeld => tracing::warn!("the space of removed data is held by {}", self.node.frozen_for()),
            Mail::Space(level, free_bytes) => self.drive(net, |node| {
                node.set_space(now, level, free_bytes);
                Ok(())
            }),
        }
    }

    fn on_timer(&mut self, net: &mut Net<Self>, _: TimerId, timer: Timer) {
        match timer {
            Timer::Node => {
                self.timer = None;
                let now = self.platform.now();
                self.drive(net, |node| node.handle_timeout(now));
            }
            Timer::Rpc(_) => on_timer(self, net),
            Timer::Transfer(transfer) => self.rested(net, transfer),
        }
    }

    fn turn_is_full(&self) -> bool {
        self.node.is_turn_full(self.requests)
    }

    fn end_of_turn(&mut self, net: &mut Net<Self>) {
        let requests = std::mem::take(&mut self.requests);
        for _ in 0..ROUNDS_MAX {
            if self.pending && self.fatal.is_none() {
                self.pending = false;
                match self.node.end_turn(self.platform.now()) {
                    Ok(()) => self.carry_out(net),
                    Err(error) => self.fail(net, error),
                }
            }
            end_of_turn(self, net);
            if !self.pending {
                break;
            }
        }
        self.relieve(net);
        self.bound_clients(net, requests);
        self.maybe_flush(net);
        self.watch_replay(net);
        self.arm_timer(net);
        self.go_on_stopping(net);
    }
}
