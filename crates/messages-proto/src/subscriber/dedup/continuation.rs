//! Waits for what follows an operation. A source stream's history can span several logs, and the provider may not have
//! all of it yet.

use std::time::Duration;

use rhio_core::id::OpSeq;
use rhio_core::log::descriptor::LogDescriptor;

use super::error::DedupError;
use super::io::Io;
use super::listing::{Next, state_of};
use super::target::Target;

/// How long to wait for more manifests while the author may still be signing history.
pub(super) const SIGNING_GRACE: Duration = Duration::from_secs(1);
/// The same wait while the author reports a backlog. A queue that waits for acknowledgements never clears it.
pub(super) const BACKLOG_GRACE: Duration = Duration::from_secs(5);

pub(super) struct Continuation<'a, I> {
    pub target: &'a Target<'a, I>,
    /// An operation of the target's log that the provider is known to have.
    pub seen: Option<OpSeq>,
}

impl<I: Io> Continuation<'_, I> {
    /// What is at operation `next` of a log. Fails if the provider has nothing there, although the author may have more.
    pub async fn at(&self, log: &LogDescriptor, next: OpSeq) -> Result<Next, I::Error> {
        let io = self.target.io;
        if log == self.target.log && self.seen >= Some(next) {
            return Ok(Next::Operation);
        }
        if let Some(found) = io.await_announced(log, next, BACKLOG_GRACE).await? {
            return Ok(found);
        }
        if self.is_paused(log, next).await {
            return Ok(Next::Paused);
        }
        Err(io.replica().map_or(DedupError::NothingPublished, DedupError::ReplicaExhausted).into())
    }

    async fn is_paused(&self, log: &LogDescriptor, next: OpSeq) -> bool {
        let io = self.target.io;
        if io.replica().is_none() {
            // The author of a queue may sign no more until this subscriber acknowledges.
            return io.with_logs(|logs| state_of(logs, log)).is_some_and(|state| !state.closed && state.consumed);
        }
        // Another origin's message may be in no log of this author.
        match io.first_unsigned(log).await {
            Some(unsigned) => unsigned <= next,
            None => io.skips_absent_author(),
        }
    }
}
