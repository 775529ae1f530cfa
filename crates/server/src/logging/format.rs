//! The node's log lines: their format. [`crate::logging::rate_limit`] limits their number.
//!
//! Many values in log lines come from outside: from peers and clients. So every value is made [`printable`] here, where
//! all lines pass: whatever it contains, a line stays one line.

use std::fmt::{self, Write as _};
use std::io::IsTerminal;
use std::time::Instant;

use dstore_config::LogLevel;
use dstore_config::terminal::printable;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::FilterFn;
use tracing_subscriber::fmt::format::{self, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::audit::{self, Audit};
use crate::logging::output::{Lines, wake_lines};
use crate::logging::rate_limit::{Verdict, quotas};

/// Longer values in a line are truncated.
const VALUE_BYTES_MAX: usize = 4096;

/// Starts logging to standard error, and to the audit log if there is one.
pub fn begin(level: LogLevel, audit: Option<Audit>) {
    let level = Level::from(level);
    let is_shown = FilterFn::new(move |place| *place.level() <= level && place.target() != audit::TARGET);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| Lines)
        .with_target(false)
        .with_ansi(std::io::stderr().is_terminal())
        .fmt_fields(format::debug_fn(write_field).delimited(" "))
        .with_filter(is_shown.with_max_level_hint(level));
    let is_audited = FilterFn::new(|place| place.target() == audit::TARGET).with_max_level_hint(Level::INFO);
    let audited = audit.map(|audit| audit.with_filter(is_audited));
    tracing_subscriber::registry().with(lines).with(audited).with(Bounded).init();
}

fn write_field(line: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let mut text = format!("{value:?}");
    if text.len() > VALUE_BYTES_MAX {
        let left_out = text.len() - text.floor_char_boundary(VALUE_BYTES_MAX);
        text.truncate(text.len() - left_out);
        write!(text, "... ({left_out} more bytes)")?;
    }
    match field.name() {
        "message" => write!(line, "{}", printable(&text)),
        name => write!(line, "{name}={}", printable(&text)),
    }
}

/// Drops lines that exceed the limit.
struct Bounded;

impl<S: Subscriber> Layer<S> for Bounded {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let place = event.metadata();
        if *place.level() > Level::INFO || place.target() == audit::TARGET {
            return true;
        }
        let verdict = quotas().admit(place.callsite(), Instant::now());
        match verdict {
            Verdict::First => {
                // Not under the lock: formatting a value may log something itself.
                let mut message = Message::default();
                event.record(&mut message);
                quotas().name(&place.callsite(), message.0);
                true
            }
            Verdict::Said => true,
            Verdict::FirstLeftOut => {
                wake_lines();
                false
            }
            Verdict::LeftOut => false,
        }
    }
}

/// The text of an event.
#[derive(Default)]
struct Message(String);

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}
