//! The destination's and the provider's readers, in the form of [`rhio_messages_proto::subscriber::readers`].

use std::time::Duration;

use rhio_core::id::LocalSeq;
use rhio_messages_proto::subscriber::readers::{MessageReader, OperationReader, ReadOperation, StoredMessage};
use rhio_nats::read::ScannedMessage;
use rhio_nats::read::range::RangeReader;
use rhio_nats::sink::SinkError;

use crate::subscriber::error::ApplyError;
use crate::subscriber::manifests::ManifestReader;

pub struct Messages(pub RangeReader);

pub struct Operations<'a>(pub ManifestReader<'a>);

pub fn stored_message(message: ScannedMessage) -> StoredMessage {
    let ScannedMessage { seq, time, subject, headers, payload } = message;
    StoredMessage { local: LocalSeq(seq), time, subject, headers, payload }
}

impl MessageReader for Messages {
    type Error = ApplyError;

    async fn next(&mut self) -> Result<Option<StoredMessage>, ApplyError> {
        Ok(self.0.next().await.map_err(SinkError::from)?.map(stored_message))
    }
}

impl OperationReader for Operations<'_> {
    type Error = ApplyError;

    async fn next(&mut self, grace: Option<Duration>) -> Result<Option<ReadOperation>, ApplyError> {
        Ok(self.0.next_with_slots(grace).await?.map(|(operation, slots)| ReadOperation { operation, slots }))
    }
}
