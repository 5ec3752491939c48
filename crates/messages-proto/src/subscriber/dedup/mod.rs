//! Finds the part of a log that the destination already has from another origin: a backup or mirror of the source, the
//! same author under an earlier key, or a failback. See `docs/design/stream-identity.md`.
//!
//! Before a log is replicated, [`compare`] reads its manifests, and looks for their records among the destination's messages
//! and in [other logs](other_logs)' checkpoints. A match is an *existing copy*. The result is a set of watermarks, and a
//! [`DedupGuard`] for the operations that follow. The daemon and the simulation supply the [`io`].

mod comparison;
mod continuation;
mod copies_end;
mod error;
mod existing_copies;
mod guard;
mod holes;
pub mod io;
pub mod listing;
pub mod other_logs;
mod overtaken;
mod same_source;
mod target;
mod undecided;

pub use comparison::{compare, lost_copies};
pub use copies_end::CopiesEnd;
pub use error::{DedupError, Recheck};
pub use guard::{DedupGuard, GuardState};
pub use target::{Scopes, StoredScope, Target};
