//! The log level.

use serde::Deserialize;

/// The minimum severity of log lines on stderr.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Errors that stop the node.
    Error,
    /// Problems that an operator should look at.
    #[serde(alias = "warning")]
    #[value(alias = "warning")]
    Warn,
    /// Events that an operator wants to know about.
    Info,
    /// Details of single connections and entries.
    Debug,
    /// Everything.
    Trace,
}

impl From<LogLevel> for tracing::Level {
    fn from(level: LogLevel) -> tracing::Level {
        match level {
            LogLevel::Error => tracing::Level::ERROR,
            LogLevel::Warn => tracing::Level::WARN,
            LogLevel::Info => tracing::Level::INFO,
            LogLevel::Debug => tracing::Level::DEBUG,
            LogLevel::Trace => tracing::Level::TRACE,
        }
    }
}
