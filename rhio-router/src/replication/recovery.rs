//! Gives an author back what this node holds of its log. The author pulls it, to settle, when its JetStream may have
//! lost the end. Nothing of the author's moves here until it has asked all its readers.

use std::time::Duration;

use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::seal::{self, Given, HELD, Holder};
use rhio_core::wire::{Batch, Frame, Pull};
use rhio_net::connection::Connection;
use rhio_net::links::Incoming;
use rhio_net::stream::{self, FrameReader, FrameWriter, StreamError};
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::Instant;

use super::context::Context;
use super::session_error::SessionError;
use crate::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT, within};

use rhio_nats::state::LogSubject;

/// Holds still whatever applies an author's logs, so that nothing is stored any more that it is not told of. `None` when
/// something does not come to rest in time; the author then counts this node among those that did not answer.
pub async fn hold(cx: &Context, author: PublicKey) -> Option<OwnedRwLockWriteGuard<()>> {
    tokio::time::timeout(RESPONSE_TIMEOUT, cx.recovery.hold(author)).await.ok()
}

/// Sends every operation of the peer's own log from `next` on, from these copies of it. They must be [held](hold) still.
///
/// # Errors
/// When the stream breaks or the state can't be read.
pub async fn serve(
    cx: &Context,
    incoming: &mut Incoming,
    copies: &[LogSubject],
    mut next: OpSeq,
) -> Result<(), SessionError> {
    // Several subscriptions may each have a copy, and each may have got further than the others.
    for subject in copies {
        next = serve_copy(cx, incoming, subject, next).await?;
    }
    within(RESPONSE_TIMEOUT, incoming.writer.send(&Frame::End)).await
}

/// Waits until the author has asked everybody, which it says by leaving, or until it must not count on this node any more.
pub async fn wait(incoming: &mut Incoming, asked: Instant) {
    let _ = tokio::time::timeout_at(asked + HELD, incoming.reader.next()).await;
    failpoint::hit("recall-over");
}

/// Sends what one copy has from `next` on, and says what comes then. Commits that were taken back count too: their
/// operations were signed and seen. That leaves operations twice, and not in order, so the whole copy is read.
async fn serve_copy(
    cx: &Context,
    incoming: &mut Incoming,
    subject: &LogSubject,
    mut next: OpSeq,
) -> Result<OpSeq, SessionError> {
    let mut reader = cx.state.read(subject, 1).await?;
    let mut begun = false;
    while let Some(stored) = reader.next().await? {
        for operation in stored.operations(&cx.state)? {
            // Where the beginning was pruned, the author must learn that there is more than it can be given.
            let follows = operation.seq() == next || (!begun && operation.seq() > next);
            if follows {
                let frame = Frame::Batch(Batch::bare(operation.raw().clone()));
                within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&frame)).await?;
                next = operation.seq().next();
            }
            begun = true;
        }
    }
    Ok(next)
}

/// Has a reader show an operation of an own log that it says to hold: see [`seal::shown`].
pub async fn shown(cx: &Context, connection: &Connection, log: LogId, seq: OpSeq) -> Option<Head> {
    let mut reader = RecoverySource { connection: connection.clone(), stream: None, timeout: FRAME_TIMEOUT };
    seal::shown(cx.me, log, seq, &mut reader).await
}

/// A reader that is asked what it holds.
pub struct RecoverySource {
    connection: Connection,
    stream: Option<(FrameWriter, FrameReader)>,
    /// How long it may take for each answer.
    timeout: Duration,
}

impl RecoverySource {
    pub fn new(connection: Connection) -> Self {
        Self { connection, stream: None, timeout: RESPONSE_TIMEOUT }
    }
}

impl Holder for RecoverySource {
    async fn ask(&mut self, pull: Pull) -> bool {
        let asking = async {
            let (mut writer, reader) = stream::open(&self.connection).await?;
            writer.send(&Frame::Pull(pull)).await?;
            Ok::<_, StreamError>((writer, reader))
        };
        self.stream = tokio::time::timeout(RESPONSE_TIMEOUT, asking).await.ok().and_then(Result::ok);
        self.stream.is_some()
    }

    async fn next(&mut self) -> Option<Given> {
        let (_, reader) = self.stream.as_mut()?;
        match tokio::time::timeout(self.timeout, reader.next()).await {
            Ok(Ok(Some(Frame::Batch(batch)))) => Some(Given::Operation(batch.operation)),
            Ok(Ok(Some(Frame::End))) => Some(Given::End),
            _ => None,
        }
    }
}
