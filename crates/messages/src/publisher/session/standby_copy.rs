//! Withholds what a copy captures at this site. Its author has chosen its subjects, which may be those of a local Core
//! NATS service. Nothing is skipped: signing stops at the first such message, and continues there after a promotion.

use rhio_nats::state::StateError;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

use crate::{Context, Publication};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LocalWrites {
    /// None has been read or signed yet.
    Unseen,
    /// Since the message on this subject.
    Withheld(String),
    Published,
}

impl LocalWrites {
    pub fn is_withheld(&self) -> bool {
        matches!(self, Self::Withheld(_))
    }

    pub fn diagnose(&self) -> Option<Diagnostic> {
        let Self::Withheld(subject) = self else { return None };
        let message =
            format!("local messages in this copy are not published before a promotion; the first is on '{subject}'");
        Some(Diagnostic::new(ErrorCode::CopyWritesWithheld, message))
    }
}

pub(super) async fn withholds(cx: &Context, publication: &Publication) -> Result<bool, StateError> {
    if !publication.is_standby_copy() {
        return Ok(false);
    }
    Ok(!cx.consumers.record(&publication.stream).latest(&cx.state).await?.has_promotion())
}
