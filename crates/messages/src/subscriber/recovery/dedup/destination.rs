//! A comparison's requests to the destination stream.

use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::subscriber::dedup::io::{Destination, StreamSettings, StreamState};
use rhio_messages_proto::subscriber::readers::StoredMessage;
use rhio_nats::sink::{PolledState, Presence};

use super::DedupIo;
use crate::subscriber::error::ApplyError;
use crate::subscriber::recovery::readers::{Messages, stored_message};

impl Destination for DedupIo<'_> {
    type Messages = Messages;

    fn settings(&self) -> StreamSettings {
        StreamSettings {
            capabilities: self.sink.capabilities(),
            first_ever: self.sink.configured_first_seq(),
            replaces: self.sink.info().replaces,
        }
    }

    async fn last_seq(&self) -> Result<LocalSeq, ApplyError> {
        Ok(self.sink.last_seq().await?)
    }

    async fn stream_state(&self) -> Result<StreamState, ApplyError> {
        let PolledState { first, last, messages, .. } = self.sink.poll_state().await?;
        Ok(StreamState { first, last, messages })
    }

    fn read_headers(&self, first: LocalSeq, last: LocalSeq) -> Messages {
        Messages(self.sink.read_headers(&self.subscription.local_filter, first, last))
    }

    fn read_headers_of_all_subjects(&self, first: LocalSeq, last: LocalSeq) -> Messages {
        Messages(self.sink.read_headers(&Filter::all(), first, last))
    }

    async fn message(&self, local: LocalSeq) -> Result<Option<StoredMessage>, ApplyError> {
        Ok(self.sink.message(local).await?.map(stored_message))
    }

    async fn confirms(&self, log: &LogDescriptor, local: LocalSeq, committed: u64) -> Result<bool, ApplyError> {
        let any = Position { seq: SourceSeq(u64::MAX), time: u64::MAX };
        Ok(self.sink.check_presence(local, &log.incarnation(), any, committed).await? == Presence::Present)
    }

    fn fits(&self, operation: &Operation, record: &Outgoing) -> bool {
        let sink = self.sink;
        let stamp = sink.stamp(&self.descriptor.incarnation(), operation.hash());
        sink.headers_fit(&stamp, record, true)
            && sink.oversized_control_line(&stamp, record).is_none()
            && sink.oversized_len(&stamp, record, true, sink.max_message_size()).is_none()
    }
}
