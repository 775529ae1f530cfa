//! What INFO and MEMORY tell about clients.

use dstore_resp::CommandSpec;
use dstore_wire::SessionId;

use super::state::Gateway;
use crate::at::Figures;
use crate::calls::Row;

impl Gateway {
    /// Figures about clients for INFO and MEMORY.
    pub(super) fn figures(&self, id: SessionId) -> Figures<'_> {
        Figures {
            facts: &self.facts,
            on_tls_port: self.is_on_tls_port(id),
            slow_log_slower_us: self.settings.slow_log_slower_us,
            clients: self.sessions.len(),
            blocked: self.sessions.iter().filter(|session| session.is_blocked()).count(),
            listeners: self.sessions.iter().filter(|session| session.listening.is_any()).count(),
            channels: self.channels.counts(),
            tracking: self.tracking_figures(),
            client_bytes: self.sessions.iter().map(|session| session.bytes + size_of_val(session)).sum(),
            waiting_bytes: self.waiting_bytes,
            counts: self.counts,
            per_second: self.pace.per_second,
            hits: self.calls.hits,
            misses: self.calls.misses,
            command_lines: self.command_lines(),
            latency_lines: self.latency_lines(),
            error_lines: self.calls.errors().map(|(code, count)| format!("errorstat_{code}:count={count}")).collect(),
        }
    }

    fn command_lines(&self) -> Vec<String> {
        let line = |(spec, row): (&CommandSpec, &Row)| {
            let per_call = if row.calls == 0 { 0.0 } else { row.usec as f64 / row.calls as f64 };
            format!(
                "cmdstat_{}:calls={},usec={},usec_per_call={per_call:.2},rejected_calls={},failed_calls={}",
                spec.full_name, row.calls, row.usec, row.rejected, row.failed
            )
        };
        self.calls.rows().map(line).collect()
    }

    fn latency_lines(&self) -> Vec<String> {
        let rows = self.calls.rows().filter(|(_, row)| self.settings.latency_tracking && row.is_timed());
        let line = |(spec, row): (&CommandSpec, &Row)| {
            let figure = |percent: &f64| format!("p{percent}={:.3}", row.percentile(*percent) as f64);
            let figures: Vec<String> = self.settings.percentiles.iter().map(figure).collect();
            format!("latency_percentiles_usec_{}:{}", spec.full_name, figures.join(","))
        };
        rows.map(line).collect()
    }
}
