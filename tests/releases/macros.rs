//! Uses the libraries' macros and what they generate. Only add to this file.

use dstore_rpc::service::{CallMethod, Caller, Incoming, MessageMethod, Origin, Outcome, Reply};
use dstore_rpc::{Answer, CallOptions, StreamId, TraceId};

dstore_rpc::service! {
    /// One method of each kind.
    pub mod sample {
        calls {
            /// A call.
            LENGTH = 1: length(String) -> u64;
        }
        messages {
            NOTE = 2: note(String);
        }
        streams {
            UPLOAD = 3: upload(String);
        }
    }
}

const _: CallMethod<String, u64> = sample::LENGTH;
const _: [MessageMethod<String>; 2] = [sample::NOTE, sample::UPLOAD];

struct Server;

impl sample::Service<()> for Server {
    fn length(&mut self, _: &mut (), _: &Origin, text: String, reply: Reply<u64>) -> Option<Answer> {
        Some(reply.ok(&(text.len() as u64)))
    }

    fn note(&mut self, _: &mut (), _: &Origin, _: String) {}

    fn upload(&mut self, _: &mut (), _: &Origin, _: StreamId, _: String) {}
}

fn serve(origin: &Origin, incoming: Incoming) -> Result<Option<Outcome>, Incoming> {
    sample::dispatch(&mut Server, &mut (), origin, incoming)
}

fn call<C: Caller>(caller: C, text: &String, options: CallOptions, trace: TraceId) -> (C::Pending<u64>, bool) {
    let mut client = sample::Client(caller);
    (client.length(text, options), client.note(text, trace))
}
