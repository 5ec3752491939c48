//! What operators see: the state of each publication and subscription, diagnostics with error codes, metrics and
//! traces.

pub mod api;
mod conditions;
pub mod diagnostic;
mod entry;
mod losses;
pub mod metrics;
mod report;
pub mod text;
pub mod traces;

pub use conditions::{RecentLosses, summarize};
pub use diagnostic::{Diagnostic, ErrorCode};
pub use entry::EntryStatus;
pub use entry::PATTERN_GRACE;
pub use losses::{Absence, AbsenceRule};
pub use report::{Count, Lag, LastError, LogEnd, Rejection, Report, State};
