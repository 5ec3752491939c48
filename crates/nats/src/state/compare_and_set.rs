//! The conditional write behind commits, notes and the lease.

use async_nats::HeaderMap;
use async_nats::jetstream::context::{PublishError, PublishErrorKind};
use bytes::Bytes;

use super::{StateError, StateStore};

impl StateStore {
    /// Appends `payload` if the subject's last message has the sequence number `expected`, which is 0 for an empty
    /// subject. Returns the new sequence number. Unless the server rejects the write, an error leaves its outcome unknown.
    ///
    /// `on_sent` runs before the acknowledgement is awaited, for a fail point.
    pub(super) async fn compare_and_set(
        &self,
        subject: String,
        expected: u64,
        payload: Bytes,
        on_sent: impl FnOnce(),
    ) -> Result<u64, PublishError> {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Expected-Last-Subject-Sequence", expected.to_string());
        let ack = self.context.publish_with_headers(subject, headers, payload).await?;
        on_sent();
        Ok(ack.await?.sequence)
    }

    /// Maps a write conflict to [`StateError::Refused`].
    pub(super) fn write_failed(&self, error: PublishError) -> StateError {
        match error.kind() {
            PublishErrorKind::WrongLastSequence => StateError::Refused { stream: self.name.clone() },
            _ => self.failed(error),
        }
    }
}
