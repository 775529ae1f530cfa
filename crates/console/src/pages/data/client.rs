//! [`Client`]: runs commands at this node as a user of the console. It blocks, so it is not for the admin thread.

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use dstore_driver::{Visit, Visited};
use dstore_node::{KeyLocation, TurnedAway, Viewer, Visitor};
use dstore_resp::Reply;

use super::excerpt::{Excerpt, Limits};

/// Passes a visit to the node's loop, or drops it if the node does not serve.
pub(crate) type SendVisit = Arc<dyn Fn(Visit) + Send + Sync>;

/// The failure if no thread is free.
pub(super) const BUSY: &str = "This console is busy with other requests.";

/// Why a request gets no data: a status of HTTP, and a sentence for the page.
#[derive(Clone, Debug)]
pub(super) struct Failure(pub(super) u16, pub(super) String);

impl Failure {
    pub(super) fn new(status: u16, text: &str) -> Failure {
        Failure(status, text.to_owned())
    }
}

/// Turns the error of a command into a failure.
pub(super) fn checked(reply: Excerpt) -> Result<Excerpt, Failure> {
    let Excerpt::Error(text) = reply else { return Ok(reply) };
    let status = match text.split(' ').next() {
        Some("NOPERM") => 403,
        Some("NOQUORUM" | "UNCERTAIN" | "LOADING" | "TRYAGAIN") => 503,
        _ => 400,
    };
    Err(Failure(status, dstore_config::terminal::printable(&text).into_owned()))
}

/// A request with these words.
pub(super) fn command(words: &[&[u8]]) -> Vec<Bytes> {
    words.iter().copied().map(Bytes::copy_from_slice).collect()
}

/// See the [module](self). The node checks the user again for each call.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) send: SendVisit,
    pub(super) visitor: Visitor,
}

impl Client {
    pub(super) fn in_database(&self, db: u8) -> Client {
        Client { send: self.send.clone(), visitor: Visitor { db, ..self.visitor.clone() } }
    }

    /// The user, if it is still admitted.
    pub(super) fn viewer(&self) -> Result<Viewer, Failure> {
        Ok(self.visit(b"", Vec::new())?.viewer)
    }

    pub(super) fn locate(&self, key: &[u8]) -> Result<KeyLocation, Failure> {
        Ok(self.visit(key, Vec::new())?.location)
    }

    /// Runs a pipeline. The replies are the items of the result, and may be errors.
    pub(super) fn call_all(&self, commands: Vec<Vec<Bytes>>, mut limits: Limits) -> Result<Excerpt, Failure> {
        let (len, replies) = (commands.len(), self.visit(b"", commands)?.replies);
        Ok(Excerpt::Array(replies.into_iter().map(|reply| Excerpt::of(reply, &mut limits)).collect(), len))
    }

    /// Runs a command that must succeed.
    pub(super) fn call(&self, words: &[&[u8]], mut limits: Limits) -> Result<Excerpt, Failure> {
        let reply = self.visit(b"", vec![command(words)])?.replies.pop();
        checked(reply.map_or(Excerpt::Null, |reply| Excerpt::of(reply, &mut limits)))
    }

    /// Runs a command on a key outside of the leader's loop. The reply may be an error.
    ///
    /// The loop learns the size of a record only by reading it, and one member may have many megabytes. So the command shares a MULTI with a
    /// KV.SIZES of no keys, which always moves to another thread. That also keeps its records out of the record cache.
    pub(super) fn read(&self, key: &[u8], request: Vec<Bytes>, mut limits: Limits) -> Result<Excerpt, Failure> {
        let bound = [key, b"\0"].concat();
        let block =
            vec![command(&[b"MULTI"]), command(&[b"KV.SIZES", &bound, &bound]), request.clone(), command(&[b"EXEC"])];
        let reply = match <[Reply; 4]>::try_from(self.visit(b"", block)?.replies) {
            Ok([_, _, refusal @ Reply::Error(_), _]) => Some(refusal),
            // Some node is too old for KV.SIZES.
            Ok([_, Reply::Error(_), _, _]) | Err(_) => self.visit(b"", vec![request])?.replies.pop(),
            Ok([.., executed]) => return Ok(Excerpt::of_second(executed, &mut limits)),
        };
        Ok(reply.map_or(Excerpt::Null, |reply| Excerpt::of(reply, &mut limits)))
    }

    fn visit(&self, key: &[u8], commands: Vec<Vec<Bytes>>) -> Result<Visited, Failure> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let done = Box::new(move |visited| drop(sender.send(visited)));
        (self.send)(Visit { visitor: self.visitor.clone(), key: Bytes::copy_from_slice(key), commands, done });
        let visited = receiver.recv().map_err(|_| Failure::new(503, "This node is starting or stopping."))?;
        visited.map_err(|why| match why {
            TurnedAway::MustLogIn => Failure::new(401, ""),
            TurnedAway::UsersInDoubt => {
                Failure::new(503, "This node shows no data until a leader has confirmed its users.")
            }
            TurnedAway::Closed => Failure::new(503, "This node has ended the request."),
        })
    }
}
