//! Why a peer or the local bucket did not deliver a range for a user's read, and the error that the user gets once all
//! of them have failed. Each message continues a sentence that names the source.

use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::fetch::FetchError;
use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use rhio_net::stream::StreamError;
use thiserror::Error;

use crate::transfer::error::TransferError;

#[derive(Debug, Error)]
pub enum Failure {
    #[error("is unusable ({0})")]
    Local(String),
    #[error("is not reachable")]
    Unreachable,
    #[error("lost the connection")]
    Disconnected,
    /// Peers do not distinguish content that they lack from content that this node may not read.
    #[error("does not have this version, or does not let this node read it")]
    NotFoundOrDenied,
    #[error("cannot serve it ({})", .0.reason())]
    Unavailable(CloseCode),
    #[error("timed out")]
    Timeout,
    #[error("sent invalid data ({0})")]
    Invalid(String),
}

impl From<CloseCode> for Failure {
    fn from(code: CloseCode) -> Self {
        if code == CloseCode::Refused { Self::NotFoundOrDenied } else { Self::Unavailable(code) }
    }
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Closed(code) | StreamError::Refused { code, .. } => code.into(),
            StreamError::Lost(_) => Self::Disconnected,
            StreamError::Timeout => Self::Timeout,
            // A provider that shuts down ends its streams early.
            StreamError::Truncated => CloseCode::Unavailable.into(),
            StreamError::Invalid(_) | StreamError::Unexpected => Self::Invalid(error.to_string()),
        }
    }
}

impl From<TransferError> for Failure {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Stream(error) => error.into(),
            TransferError::Fetch(FetchError::Reset { code }) => CloseCode::from_code(code).into(),
            TransferError::Fetch(FetchError::Lost { .. }) => Self::Disconnected,
            TransferError::Unreadable => CloseCode::Unread.into(),
            TransferError::Stalled => Self::Timeout,
            error if error.is_violation() => Self::Invalid(error.to_string()),
            _ => CloseCode::Unavailable.into(),
        }
    }
}

/// The error for an object that every source has failed to deliver. `None` stands for the local bucket.
pub fn summarize(
    key: &str,
    author: PublicKey,
    failures: &[(Option<PublicKey>, Failure)],
    name: impl Fn(&PublicKey) -> String,
) -> CommandError {
    // Most other peers are no replicas at all.
    let is_relevant = |(peer, failure): &&(Option<PublicKey>, Failure)| {
        peer.is_none_or(|peer| peer == author) || !matches!(failure, Failure::NotFoundOrDenied | Failure::Unreachable)
    };
    let (relevant, others): (Vec<_>, Vec<_>) = failures.iter().partition(is_relevant);
    let kind = match () {
        () if relevant.iter().any(|(_, failure)| matches!(failure, Failure::Invalid(_))) => ErrorKind::BadUpstream,
        () if relevant.iter().any(|(_, failure)| matches!(failure, Failure::NotFoundOrDenied)) => ErrorKind::NotFound,
        () if relevant.iter().any(|(_, failure)| matches!(failure, Failure::Timeout)) => ErrorKind::Timeout,
        () => ErrorKind::Unavailable,
    };
    let describe = |(peer, failure): &&(Option<PublicKey>, Failure)| match peer {
        None => format!("the local copy {failure}"),
        Some(peer) if *peer == author => format!("the author {} {failure}", name(peer)),
        Some(peer) => format!("peer {} {failure}", name(peer)),
    };
    let mut reasons: Vec<String> = relevant.iter().take(4).map(describe).collect();
    let unreachable = others.iter().filter(|(_, failure)| matches!(failure, Failure::Unreachable)).count();
    reasons.push(match unreachable {
        0 => "no other peer has it".to_owned(),
        _ => format!("no other connected peer has it (unreachable peers: {unreachable})"),
    });
    CommandError::new(kind, format!("no reachable provider has '{key}': {}", reasons.join("; ")))
}
