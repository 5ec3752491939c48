//! Logs, and the export of traces.

pub mod logging;
pub mod otlp;
