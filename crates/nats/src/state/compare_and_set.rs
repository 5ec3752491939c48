//! The conditional write behind commits, notes and the lease.

use std::time::Duration;

use async_nats::HeaderMap;
use async_nats::jetstream::ErrorCode;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{StateError, StateStore};
use crate::fault::ServerFault;

/// A replicated stream's response while another write to the subject is not committed yet.
const WRITE_IN_FLIGHT: ServerFault = ServerFault::Refused(ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT.0);
/// How long that write is awaited before it counts as a conflict.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl StateStore {
    /// Appends `payload` if the subject's last message has the sequence number `expected`, which is 0 for an empty
    /// subject. Returns the new sequence number. Unless the server rejects the write, an error leaves its outcome unknown.
    ///
    /// A conflict is [`StateError::Refused`]. A competing write is awaited first, so that the caller's next read finds it.
    /// A deposed leader reports false conflicts, unless the caller has [awaited a sole leader](Self::await_leader).
    ///
    /// `on_sent` runs before the acknowledgement is awaited, for a fail point.
    pub(super) async fn compare_and_set(
        &self,
        subject: &str,
        expected: u64,
        mut headers: HeaderMap,
        payload: Bytes,
        on_sent: impl Fn(),
    ) -> Result<u64, StateError> {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        headers.insert("Nats-Expected-Last-Subject-Sequence", expected.to_string());
        loop {
            let sent = self.context.publish_with_headers(subject.to_owned(), headers.clone(), payload.clone()).await;
            let ack = sent.map_err(|error| self.failed(error))?;
            on_sent();
            let error: async_nats::Error = match ack.await {
                Ok(ack) => return Ok(ack.sequence),
                Err(error) => error.into(),
            };
            match ServerFault::of(&error) {
                WRITE_IN_FLIGHT if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                fault if fault.is_outdated() => return Err(StateError::Refused { stream: self.name.clone() }),
                _ => return Err(self.failed(error)),
            }
        }
    }
}
