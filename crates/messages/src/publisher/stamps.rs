//! Distinguishes replicated messages in a source stream from an application's own messages with copied `X-Rhio-` headers.
//!
//! rhio stamps what it replicates with those headers, and never publishes a stamped message, or messages could loop. An
//! application that forwards the headers that it received does not expect that, so its messages are reported.

use std::collections::HashMap;

use rhio_core::headers;
use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::subscriber::original;
use rhio_nats::read::{Content, ScannedMessage};
use rhio_nats::source::{SourceError, SourceStream};

use super::error::PublishError;
use crate::{Context, Publication};

/// The capacity of each of the two generations of the cache of recent messages.
const GENERATION_LEN: usize = 2048;

#[derive(Debug, Default)]
pub struct CopiedHeaderDetector {
    /// The filters under which subscriptions have written to the stream, once they are needed.
    subscribed: Option<Vec<Filter>>,
    /// The sequences of recent replicated messages, by source position.
    recent: [HashMap<(SourceSeq, u64), u64>; 2],
}

impl CopiedHeaderDetector {
    /// Whether an application has published this message with headers that it copied from a replicated one.
    pub async fn is_copied(
        &mut self,
        cx: &Context,
        publication: &Publication,
        source: &SourceStream,
        message: &ScannedMessage,
    ) -> Result<bool, PublishError> {
        // Restores, mirrors and NATS sources bring messages that were replicated elsewhere.
        if message.time < source.created() || source.is_derived() {
            return Ok(false);
        }
        let Some((_, stamped)) = headers::restore(&message.headers) else {
            // An incomplete stamp was copied, unless it is from the earlier rhio implementation.
            return Ok(original::author(&message.headers).is_none());
        };
        if !self.is_subscribed(cx, &publication.stream, &message.subject).await? {
            // An author that this node does not know is replicated by another rhio beside the same NATS.
            let subscriptions = cx.registry.subscriptions();
            return Ok(subscriptions.iter().any(|known| known.author.to_string().as_bytes() == stamped.author));
        }
        let Some(earlier) = self.remember(stamped.position, message.seq) else { return Ok(false) };
        // rhio writes a message again when it was out of order, but with the same content.
        let earlier = source.read_range(&publication.filter, earlier..=earlier, Content::WithPayloads).next().await;
        let earlier = earlier.map_err(SourceError::from)?;
        Ok(earlier.is_some_and(|earlier| earlier.subject != message.subject || earlier.payload != message.payload))
    }

    /// Whether a present or former subscription of this node has written this subject to a stream of this name.
    async fn is_subscribed(&mut self, cx: &Context, stream: &str, subject: &[u8]) -> Result<bool, PublishError> {
        let subscribed = match &mut self.subscribed {
            Some(subscribed) => subscribed,
            None => {
                let mut ids: Vec<u64> = cx.state.destinations(stream).await?.into_iter().map(|(id, _)| id).collect();
                ids.sort_unstable();
                ids.dedup();
                let mut filters = Vec::new();
                for id in ids {
                    filters.extend(cx.state.filters(stream, id).await?.into_iter().map(|scope| scope.filter));
                }
                self.subscribed.insert(filters)
            }
        };
        if subscribed.iter().any(|filter| filter.matches(subject)) {
            return Ok(true);
        }
        let subscriptions = cx.registry.subscriptions();
        let added = subscriptions.iter().find(|added| added.stream == stream && added.local_filter.matches(subject));
        subscribed.extend(added.map(|added| added.local_filter.clone()));
        Ok(added.is_some())
    }

    /// Records a message. Returns the sequence of an earlier one with the same source position.
    fn remember(&mut self, position: Position, seq: u64) -> Option<u64> {
        let key = (position.seq, position.time);
        let [current, previous] = &mut self.recent;
        if let Some(earlier) = current.get(&key).or_else(|| previous.get(&key)) {
            return Some(*earlier).filter(|earlier| *earlier < seq);
        }
        if current.len() == GENERATION_LEN {
            std::mem::swap(current, previous);
            current.clear();
        }
        current.insert(key, seq);
        None
    }
}
