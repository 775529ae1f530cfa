//! [`ThreadReader`]: the part of a node that runs on an I/O thread, and the calls that keep it informed.

use bytes::Bytes;
use dstore_gateway::{Permit, ThreadGate, Traffic};
use dstore_range::{LeaseReader, is_lease_readable};
use dstore_resp::{Reply, resolve};
use dstore_storage::{Engine, RangeId};
use dstore_wire::{Command, Now, SessionId, bytes_of};

use super::Node;

/// Longer requests go to the loop. This bounds the memory of samples.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Answers simple reads without the loop. The gateway's permit stands for the session, and a range's lease for the data.
pub struct ThreadReader<E> {
    gate: ThreadGate,
    data: LeaseReader<E>,
}

/// One of the reads by which a range estimates its load, for [`Node::count_read`].
pub struct SampledRead(Box<(RangeId, Command)>);

impl<E: Engine> ThreadReader<E> {
    /// Answers a request that arrived before `now`.
    ///
    /// # Errors
    ///
    /// Returns the request if it must wait for a round of heartbeats, or go to the loop. The latter ends the permit.
    #[inline]
    pub fn read(
        &mut self,
        now: Now,
        permit: &mut Permit,
        args: Vec<Bytes>,
    ) -> Result<(Reply, Option<SampledRead>), Vec<Bytes>> {
        self.read_after_round(now, permit, args, None)
    }

    /// The range for which the thread should hold a request that [`ThreadReader::read`] has returned, and call [`Node::request_round`].
    /// None if the request must go to the loop.
    pub fn range_to_confirm(&self, permit: &Permit, args: &[Bytes]) -> Option<RangeId> {
        let spec = resolve(args).ok().filter(|spec| is_lease_readable(spec) && bytes_of(args) <= REQUEST_BYTES_MAX)?;
        self.data.range_to_confirm(spec, args, permit.db())
    }

    /// As [`ThreadReader::read`]. A round that was requested after the request's arrival has confirmed the range `confirmed`.
    ///
    /// # Errors
    ///
    /// Returns the request if it must go to the loop. That ends the permit.
    #[inline]
    pub fn read_after_round(
        &mut self,
        now: Now,
        permit: &mut Permit,
        args: Vec<Bytes>,
        confirmed: Option<RangeId>,
    ) -> Result<(Reply, Option<SampledRead>), Vec<Bytes>> {
        let spec = match resolve(&args) {
            Ok(spec)
                if is_lease_readable(spec) && bytes_of(&args) <= REQUEST_BYTES_MAX && permit.allows(spec, &args) =>
            {
                spec
            }
            _ => return Err(args),
        };
        self.data.set_users_version(permit.users_version());
        let command = Command::new(spec, args, permit.db());
        match self.data.read(now, &command, confirmed) {
            Some((reply, sampled_by)) if self.gate.confirm(now, permit, &command, &reply) => {
                Ok((reply, sampled_by.map(|range| SampledRead(Box::new((range, command))))))
            }
            _ => Err(command.args),
        }
    }

    /// Counts bytes of the thread's clients.
    pub fn count_traffic(&self, traffic: Traffic) {
        self.gate.count_traffic(traffic);
    }
}

impl<E: Engine> Node<E> {
    /// Creates the reader for another I/O thread.
    pub fn add_thread(&mut self) -> ThreadReader<E> {
        ThreadReader { gate: self.gateway.add_thread(), data: self.ranges.lease_reader(self.now) }
    }

    /// Voids the permits if they are outdated. With I/O threads, this must come between any input and its outputs.
    pub fn review_permits(&mut self) {
        self.gateway.review_permits(self.now);
    }

    /// A permit for the simple reads that follow a session's requests so far. Their replies must have been passed on.
    pub fn permit(&self, id: SessionId) -> Option<Permit> {
        self.gateway.permit(id)
    }

    /// Counts a read of an I/O thread.
    pub fn count_read(&mut self, now: Now, read: SampledRead) {
        let (range, command) = *read.0;
        if let Some(replica) = self.ranges.get_mut(range) {
            replica.record_lease_read(now, command);
        }
    }

    /// Counts bytes of the clients that the loop serves itself.
    pub fn count_traffic(&mut self, traffic: Traffic) {
        self.gateway.count_traffic(traffic);
    }
}
