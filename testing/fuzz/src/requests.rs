//! What a client sends: decoded whole and byte by byte, then executed.

use dstore_kv::evaluates;
use dstore_resp::{encode_request, resolve};

use crate::feed::decode_hostile;
use crate::store::Store;

/// More would say nothing new, and take long.
const REQUESTS_MAX: usize = 200;

pub(crate) fn run(input: &[u8]) {
    let outcome = decode_hostile(input, std::iter::repeat_n(1, input.len()));
    let mut store = Store::new(1_000_000);
    store.limits.value_bytes_max = 64 << 10;
    store.limits.reply_bytes_max = 1 << 20;
    for request in outcome.requests.iter().take(REQUESTS_MAX) {
        store.now_ms += 1;
        // The rest is answered by the gateway.
        if resolve(request).is_ok_and(|spec| evaluates(spec.id)) {
            store.run(request);
        }
    }
    store.data.check(false);
}

/// The lines of a text, without comments and what is printed.
pub(crate) fn lines(text: &str) -> Vec<Vec<u8>> {
    let is_input = |line: &&str| !line.is_empty() && !line.starts_with(['#', ' ', '=']);
    text.lines().filter(is_input).map(|line| line.trim_start_matches("> ").into()).collect()
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let mut generator = dstore_testkit::requests::Generator::new(1);
    let conversation = |_| {
        let mut requests = Vec::new();
        (0..6).for_each(|_| encode_request(&generator.request(), &mut requests));
        requests
    };
    (0..200).map(conversation).collect()
}
