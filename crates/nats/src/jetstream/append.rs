//! Publishes to a stream through async-nats, and waits for the acknowledgement. rhio writes its own logs and
//! checkpoints this way, but not replicated messages.

use std::error::Error as _;

use async_nats::HeaderMap;
use async_nats::jetstream::Context;
use async_nats::jetstream::context::{PublishError, PublishErrorKind};
use bytes::Bytes;

use super::types::ApiError;
use super::{Error, JetStream};
use crate::fault::{Limit, ServerFault};

/// Appends messages. Clones share a limit of 5,000 messages in flight.
#[derive(Clone, Debug)]
pub(crate) struct Appender {
    jetstream: JetStream,
    context: Context,
}

impl Appender {
    /// Each call starts a background task in async-nats, so reuse the appender instead of creating one per message.
    pub fn new(jetstream: JetStream) -> Self {
        // The domain only affects API requests, which this context never sends.
        Self { context: async_nats::jetstream::new(jetstream.connection.client.clone()), jetstream }
    }

    /// Appends a message, and returns its sequence. Queueing it and waiting for its acknowledgement each time out after
    /// 5 s. `on_sent` runs between the two.
    pub async fn append(
        &self,
        subject: String,
        headers: &[(&str, &str)],
        payload: Bytes,
        on_sent: impl FnOnce(),
    ) -> Result<u64, Error> {
        let sent = if headers.is_empty() {
            self.context.publish(subject, payload).await
        } else {
            let mut map = HeaderMap::new();
            headers.iter().for_each(|header| map.insert(header.0, header.1));
            self.context.publish_with_headers(subject, map, payload).await
        };
        let ack = sent.map_err(|error| self.classify(&error))?;
        on_sent();
        ack.await.map(|ack| ack.sequence).map_err(|error| self.classify(&error))
    }

    fn classify(&self, error: &PublishError) -> Error {
        let fault = match error.kind() {
            PublishErrorKind::StreamNotFound => ServerFault::Missing,
            PublishErrorKind::TimedOut => ServerFault::NoResponse,
            PublishErrorKind::BrokenPipe => ServerFault::Lost,
            PublishErrorKind::MaxPayloadExceeded => ServerFault::Full(Limit::MessageSize),
            _ => match error.source().and_then(|source| source.downcast_ref::<ApiError>()) {
                Some(rejection) => return Error::rejected(rejection.clone(), error.to_string()),
                None => ServerFault::Other,
            },
        };
        self.jetstream.explain(Error::new(fault, error.to_string()))
    }
}
