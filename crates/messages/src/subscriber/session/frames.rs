//! Handles the frames that a log's provider sends.
//!
//! Most frames are batches, each an operation with its records, which the applier verifies. The writer may collect
//! small ones in a group, which is written as soon as no further frame has arrived.

use futures_util::FutureExt;
use rhio_core::sources::providers::Gap;
use rhio_core::wire::violation::Violation;
use rhio_core::wire::{CloseCode, Frame};
use rhio_net::stream::{FrameReader, StreamError};
use tokio_util::sync::CancellationToken;

use super::{FLUSH_TIMEOUT, GATHER_TIMEOUT, Session};
use crate::subscriber::error::ApplyError;

impl Session<'_> {
    /// Whether another batch may be accepted. `max_bytes` limits the records that are not checkpointed yet.
    pub(super) fn has_capacity(&self, max_bytes: usize) -> bool {
        self.applier.has_capacity() && self.writer.state().has_capacity() && self.applier.staged_bytes() < max_bytes
    }

    /// Handles a frame. With a reader and its `max_bytes`, it also handles the frames that have arrived and can join the
    /// group. No operation is left in the group. Returns the operations that a replica lacks, if any.
    pub(super) async fn on_frames(
        &mut self,
        first: Option<Frame>,
        mut more: Option<(&mut FrameReader, usize)>,
        halt: &CancellationToken,
    ) -> Result<Option<Gap>, ApplyError> {
        let handling = async {
            let mut next = Some(Ok(first));
            let mut outcome = Ok(());
            while let Some(frame) = next.take() {
                outcome = self.on_frame(frame).await;
                if let Some((reader, max_bytes)) = &mut more
                    && outcome.is_ok()
                    && !halt.is_cancelled()
                    && self.writer.group().wants_more()
                    && self.has_capacity(*max_bytes)
                {
                    next = reader.next().now_or_never();
                }
            }
            // The operations before a failure are valid, and a provider may fail at the same place each time.
            self.writer.write_group().await?;
            self.collect_stored();
            outcome
        };
        // A stream without a leader may block a write for a while.
        let outcome = tokio::select! {
            biased;
            outcome = handling => outcome,
            () = async { halt.cancelled().await; tokio::time::sleep(FLUSH_TIMEOUT).await } => Err(ApplyError::Halted),
        };
        match outcome {
            Err(ApplyError::Violation(Violation::Lacking { from, until })) => {
                Ok(Some(Gap { log: self.log, from, until }))
            }
            outcome => outcome.map(|()| None),
        }
    }

    async fn on_frame(&mut self, frame: Result<Option<Frame>, StreamError>) -> Result<(), ApplyError> {
        if self.skips_missing && self.cx.replication.links.get(&self.subscription.author).is_some() {
            // The author has returned since this session began, and may have what the replica lacks.
            return Err(ApplyError::Halted);
        }
        match frame? {
            Some(Frame::Batch(batch)) => self.write(batch).await,
            Some(Frame::Pruned { first }) => Ok(self.applier.pruned(first)?),
            Some(_) => Err(StreamError::Unexpected.into()),
            None => Err(StreamError::Closed(CloseCode::Done).into()),
        }
    }

    /// Keeps a replica's batches after an incomplete operation, so that the next replica can complete several at once.
    pub(super) async fn gather(
        &mut self,
        reader: &mut FrameReader,
        halt: &CancellationToken,
    ) -> Result<(), ApplyError> {
        let gathering = async {
            while self.applier.gathers()
                && let Ok(Some(Frame::Batch(batch))) = reader.next().await
            {
                self.applier.gather(batch)?;
            }
            Ok::<_, Violation>(())
        };
        tokio::select! {
            gathered = tokio::time::timeout(GATHER_TIMEOUT, gathering) => Ok(gathered.unwrap_or(Ok(()))?),
            () = halt.cancelled() => Err(ApplyError::Halted),
        }
    }
}
