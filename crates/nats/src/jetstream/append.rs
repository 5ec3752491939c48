//! Publishes to a stream on the reconnecting connection, and waits for the acknowledgement. rhio writes its own logs
//! and checkpoints this way, but not replicated messages.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::types::{ApiError, ErrorCode};
use super::wire::{PubAck, ResponseError};
use super::{Error, JetStream};
use crate::connection::reconnecting::Outbound;
use crate::connection::{AskError, WriteError};
use crate::fault::{Limit, ServerFault};

/// The timeout for queueing a message, and again for its acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(5);

impl JetStream {
    /// Appends a message, and returns its sequence. `on_sent` runs when it is queued.
    pub async fn append(
        &self,
        subject: String,
        headers: &[(&str, &str)],
        payload: Bytes,
        on_sent: impl FnOnce(),
    ) -> Result<u64, Error> {
        let message = Outbound::new(subject, payload).with_headers(headers.iter().copied());
        let mut requester = self.connection.requester();
        let exchange = async {
            timeout(TIMEOUT, requester.send(message)).await.map_err(|_| AskError::TimedOut(TIMEOUT))??;
            on_sent();
            let response = timeout(TIMEOUT, requester.receive()).await.map_err(|_| AskError::TimedOut(TIMEOUT))??;
            Ok::<_, AskError>(response)
        };
        let response = exchange.await.map_err(|error| self.explain(unanswered(&error)))?;
        PubAck::read(&response).map(|ack| ack.seq).map_err(not_stored)
    }
}

fn unanswered(error: &AskError) -> Error {
    match error {
        AskError::TimedOut(_) => Error::new(ServerFault::NoResponse, "timed out: didn't receive ack in time"),
        AskError::Write(WriteError::TooLarge { .. }) => {
            Error::new(ServerFault::Full(Limit::MessageSize), error.to_string())
        }
        AskError::Lost(_) => Error::new(ServerFault::Lost, error.to_string()),
        _ => Error::other(format_args!("publish failed: {error}")),
    }
}

fn not_stored(error: ResponseError) -> Error {
    match error {
        ResponseError::NoResponders => Error::new(ServerFault::Missing, "no stream found for given subject"),
        ResponseError::Unreadable => Error::other(format_args!("publish failed: {error}")),
        ResponseError::Server { code, err_code, description } => {
            let rejection = ApiError { code, err_code, description };
            let is_conflict = rejection.error_code() == ErrorCode::STREAM_WRONG_LAST_SEQUENCE;
            let summary = if is_conflict { "wrong last sequence" } else { "publish failed" };
            let message = format!("{summary}: {rejection}");
            Error::rejected(rejection, message)
        }
    }
}
