//! The write task of a raw connection (rhio's own NATS connection): sends queued operations, with a timeout per write.

#![expect(clippy::indexing_slicing, reason = "a write returns at most the length of its input")]

use std::sync::Arc;

use rhio_core::budget::Allotment;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::{Lost, Shared, WRITE_DEADLINE};
use crate::connection::protocol::encode::WriteBuffer;

/// Writes until the connection is `lost`. A failed write only marks it `broken`, so that the read task can still
/// receive the server's error before it closes the connection.
pub(super) async fn run<S: AsyncWrite + Unpin>(mut socket: S, shared: Arc<Shared>) {
    tokio::select! {
        Err(reason) = write(&mut socket, &shared) => {
            let _ = shared.write_error.set(reason);
            shared.broken.cancel();
        }
        () = shared.lost.cancelled() => {}
    }
    // Best effort: a sender that needs confirmation makes a round trip.
    let _ = timeout(WRITE_DEADLINE, socket.shutdown()).await;
}

async fn write<S: AsyncWrite + Unpin>(socket: &mut S, shared: &Shared) -> Result<!, Lost> {
    let mut buffer = WriteBuffer::default();
    let mut memory = shared.servers.write_buffers.join();
    let mut is_flushed = true;
    loop {
        let flushes = shared.take(&mut buffer);
        if !buffer.is_empty() {
            // `take` has moved the whole queue into `buffer`, so this wakes the senders that wait for queue space.
            shared.written.notify_waiters();
            write_all(socket, &buffer).await?;
            let queue_capacity = shared.queue.lock().buffer.capacity();
            recycle(&mut buffer, queue_capacity, &mut memory);
            is_flushed = false;
        } else if !is_flushed {
            with_deadline(socket.flush()).await?;
            is_flushed = true;
        } else if flushes.is_empty() {
            shared.work.notified().await;
        }
        if !flushes.is_empty() {
            with_deadline(socket.flush()).await?;
            is_flushed = true;
            for flushed in flushes {
                let _ = flushed.send(());
            }
        }
    }
}

/// Clears a written buffer. It keeps its capacity if that and the queue's, with which it is swapped, fit the budget.
fn recycle(buffer: &mut WriteBuffer, queue_capacity: usize, memory: &mut Allotment) {
    buffer.clear();
    if buffer.capacity() + queue_capacity > memory.limit() {
        *buffer = WriteBuffer::default();
    }
    memory.hold(buffer.capacity() + queue_capacity);
}

async fn write_all<S: AsyncWrite + Unpin>(socket: &mut S, buffer: &WriteBuffer) -> Result<(), Lost> {
    for mut piece in buffer.chunks() {
        while !piece.is_empty() {
            match with_deadline(socket.write(piece)).await? {
                0 => return Err(Lost::Closed),
                written => piece = &piece[written..],
            }
        }
    }
    Ok(())
}

async fn with_deadline<T>(write: impl Future<Output = std::io::Result<T>>) -> Result<T, Lost> {
    let written = timeout(WRITE_DEADLINE, write).await.map_err(|_| Lost::WriteTimeout)?;
    written.map_err(|error| Lost::Io(error.to_string()))
}

#[cfg(test)]
mod tests {
    use rhio_core::budget::Budget;

    use super::*;

    #[test]
    fn written_buffers_keep_their_capacity_only_within_the_budget() {
        const TOTAL: usize = 1 << 20;
        let budget = Budget::new(TOTAL);
        let mut connections: Vec<_> = (0..100).map(|_| budget.join()).collect();
        let written = |memory| {
            let mut buffer = WriteBuffer::default();
            buffer.noop_line(100_000);
            recycle(&mut buffer, 0, memory);
            assert!(buffer.is_empty());
            buffer.capacity()
        };
        let kept: Vec<_> = connections.iter_mut().map(written).collect();
        assert!(kept[0] > 100_000, "one busy connection reuses its buffer");
        assert!(kept.iter().sum::<usize>() <= TOTAL, "{kept:?}");
    }
}
