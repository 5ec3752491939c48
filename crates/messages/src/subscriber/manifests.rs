//! Reads a peer's signed log to compare it with the destination stream, without acknowledging anything.
//!
//! A manifest lists the source positions and digests of an operation's records. The pull's watermarks (`watermarks`) say up
//! to where no payloads are wanted. By default they cover the whole log.

use std::time::Duration;

use rhio_core::id::{OpSeq, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::violation::Violation;
use rhio_core::wire::{Batch, CloseCode, Frame, Pull, Slot, Want, Watermark};
use rhio_net::connection::Connection;
use rhio_net::stream::{FrameReader, FrameWriter, StreamError};
use rhio_replication::client;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, IdleTimeout};
use tokio::time::Instant;

use super::error::{ApplyError, STALL_TIMEOUT};

/// The bytes that are read per pull. The peer stops 6 MiB ahead of the last acknowledgement. None is sent here, because
/// a work queue would then delete its messages.
const PAGE_BYTES: u64 = 4 << 20;
/// The bytes of a batch that restart its timeout.
const MIN_PROGRESS: u64 = 16 * 1024;
/// How often the connection of a silent peer is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct ManifestReader<'a> {
    connection: &'a Connection,
    descriptor: LogDescriptor,
    filter: &'a Filter,
    watermarks: Vec<Watermark>,
    head: Option<Head>,
    /// The open pull.
    page: Option<(FrameWriter, FrameReader)>,
}

impl<'a> ManifestReader<'a> {
    /// Starts after the operation `head`.
    pub fn new(connection: &'a Connection, descriptor: &LogDescriptor, filter: &'a Filter, head: Option<Head>) -> Self {
        let everything = Position { seq: SourceSeq(u64::MAX), time: u64::MAX };
        let watermarks = vec![Watermark { filter: filter.clone(), through: everything }];
        Self { connection, descriptor: descriptor.clone(), filter, watermarks, head, page: None }
    }

    /// Also requests the payloads that these watermarks do not cover.
    pub fn with_payloads_above(self, watermarks: Vec<Watermark>) -> Self {
        Self { watermarks, ..self }
    }

    /// The next operation. With a `grace` period, `None` when none arrives within it; without, one is expected.
    pub async fn next(&mut self, grace: Option<Duration>) -> Result<Option<Operation>, ApplyError> {
        Ok(self.next_with_slots(grace).await?.map(|(operation, _)| operation))
    }

    /// Like [`next`](Self::next), with a slot per message that has its payload or marks it absent. Those are not verified.
    pub async fn next_with_slots(
        &mut self,
        grace: Option<Duration>,
    ) -> Result<Option<(Operation, Vec<Slot>)>, ApplyError> {
        let next = self.head.map_or(OpSeq(0), |head| head.seq.next());
        let (writer, mut reader) = match self.page.take().filter(|(_, reader)| reader.received() < PAGE_BYTES) {
            Some(page) => page,
            None => {
                let ack = None;
                client::pull::<ApplyError>(self.connection, self.pull(next), ack).await?
            }
        };
        let Some(batch) = next_batch(&mut reader, self.connection, grace).await? else { return Ok(None) };
        let operation = Operation::verify(batch.operation).map_err(Violation::from)?;
        if operation.author() != self.descriptor.author
            || operation.log() != self.descriptor.id()
            || operation.seq() < next
        {
            return Err(Violation::Frame("an operation that was not requested").into());
        }
        (self.head, self.page) = (Some(operation.head()), Some((writer, reader)));
        Ok(Some((operation, batch.slots)))
    }

    fn pull(&self, next: OpSeq) -> Pull {
        let want = Want::Messages { filter: self.filter.clone(), watermarks: self.watermarks.clone() };
        Pull { log: self.descriptor.id(), next, previous: self.head.map(|head| head.hash), want }
    }
}

/// The next batch of a pull, past a notice of pruned operations. With a `grace` period, `None` when none arrives within it.
pub async fn next_batch(
    reader: &mut FrameReader,
    connection: &Connection,
    grace: Option<Duration>,
) -> Result<Option<Batch>, ApplyError> {
    let mut idle = IdleTimeout::new(STALL_TIMEOUT, FRAME_TIMEOUT).with_poll_interval(POLL_INTERVAL);
    let mut is_pruned = false;
    loop {
        let received = reader.received();
        let frame = match grace {
            Some(grace) => match tokio::time::timeout(grace, reader.next()).await {
                Ok(frame) => frame,
                Err(_) => return Ok(None),
            },
            None => match idle.run(connection, reader.next()).await {
                Some(frame) => frame,
                // A large batch on a slow link.
                None if reader.received() - received >= MIN_PROGRESS => {
                    idle.restart(Instant::now());
                    continue;
                }
                None => return Err(ApplyError::Stalled),
            },
        };
        match frame? {
            Some(Frame::Batch(batch)) => return Ok(Some(batch)),
            Some(Frame::Pruned { .. }) if !is_pruned => is_pruned = true,
            Some(_) => return Err(StreamError::Unexpected.into()),
            None => return Err(StreamError::Closed(CloseCode::Done).into()),
        }
    }
}
