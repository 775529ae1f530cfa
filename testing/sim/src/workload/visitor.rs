//! [`Visitor`]: a program that connects to nodes and uses them, as a pure state machine. [`ClientAction`] is its output.

use bytes::Bytes;

use super::recorder::Recorder;
use crate::network::Machine;
use crate::time::Moment;

/// A requested action, to be carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// Connect to a node.
    Connect(Machine),
    /// Send bytes.
    Send(Bytes),
    /// Read nothing from the connection until this time.
    PauseUntil(Moment),
    /// Close the connection.
    Close,
}

/// A program that connects to nodes and uses them.
pub trait Visitor {
    /// Updates the nodes to connect to. A connection to any other node is closed before the next command.
    fn set_nodes(&mut self, nodes: &[Machine]);

    /// The faults are over: from now on it must succeed, and then it rests.
    fn recover(&mut self, now: Moment);

    /// Whether its task is done.
    fn is_done(&self) -> bool;

    /// The time of the next [`Visitor::handle_timeout`].
    fn due(&self) -> Moment;

    /// The next action.
    fn poll_action(&mut self) -> Option<ClientAction>;

    /// The node that it is connected to, for reports.
    fn machine(&self) -> Option<Machine>;

    /// The number of its connection in the history, if it has one there.
    fn connection(&self) -> Option<u64> {
        None
    }

    /// Runs what is due: the next command, or a timeout.
    fn handle_timeout(&mut self, now: Moment, recorder: &mut Recorder);

    /// Handles received data.
    fn handle_bytes(&mut self, now: Moment, bytes: &[u8], recorder: &mut Recorder);

    /// The connection has ended. Pending replies will never arrive.
    fn handle_closed(&mut self, now: Moment);
}
