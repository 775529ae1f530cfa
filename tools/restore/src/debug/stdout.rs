//! [`BufferedStdout`]: buffered standard output for long listings. A pipe that is closed early, as by `head`, must not cause an error.

use std::io::{self, BufWriter, ErrorKind, StdoutLock, Write};

use dstore_client::outcome::Outcome;

/// Buffered standard output.
pub(crate) type BufferedStdout = BufWriter<StdoutLock<'static>>;

/// Calls `text` with a buffered standard output, and then flushes the buffer. A pipe that is closed early, as by `| head`, is not an error,
/// and does not change what `text` has recorded in the outcome until then.
///
/// # Errors
///
/// The errors of `text`.
pub(crate) fn print_ignoring_broken_pipe(
    text: impl FnOnce(&mut BufferedStdout, &mut Outcome) -> anyhow::Result<()>,
) -> anyhow::Result<Outcome> {
    let mut page = BufWriter::with_capacity(1 << 16, io::stdout().lock());
    let mut outcome = Outcome::complete();
    let result = text(&mut page, &mut outcome).and_then(|()| Ok(page.flush()?));
    match result {
        Err(error) if error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe) => {
            // The pipe is closed, so discard the buffered output without flushing it.
            let _unwritten = page.into_parts();
            Ok(outcome)
        }
        result => result.map(|()| outcome),
    }
}
