//! Finds out whether the destination's own retention explains a message that it lacks.

use anyhow::Result;
use rhio_core::log::record::Position;
use rhio_core::messages::subscriber::backfill::Backfill;
use rhio_core::messages::verify::content::is_versioned;
use rhio_nats::jetstream::facts::StreamFacts;
use rhio_nats::read::Scanned;
use rhio_nats::source::SourceStream;

use super::source::Source;
use crate::messages::subscriber::resync::{retained, source_position};
use crate::messages::subscriber::superseded::{is_evicted, literal};
use crate::runtime::clock::now_nanos;

/// Re-reads the destination for each query, because it keeps evicting during a comparison.
pub struct Retention<'a> {
    source: &'a Source<'a>,
    limits: StreamFacts,
    /// No earlier local sequence holds a message of the source.
    first: u64,
}

impl<'a> Retention<'a> {
    pub fn new(source: &'a Source<'a>, destination: &SourceStream) -> Self {
        Self { source, limits: destination.info(), first: 1 }
    }

    /// The source timestamp before which the stream's age, count and byte limits have removed messages.
    pub async fn not_before(&mut self) -> Result<u64> {
        let source = self.source;
        let stream = SourceStream::open(&source.cx.client, &self.limits.name, &source.local_filter).await?;
        let mut walk = stream.walk(&source.local_filter, (self.first, stream.extent().last), true);
        let mut oldest = u64::MAX;
        while let Some(message) = walk.next().await? {
            self.first = message.seq;
            if source.is_origin_of(&message) {
                oldest = source_position(&message).time;
                break;
            }
        }
        Ok(Backfill::new(retained(&stream.info(), Some(oldest)), now_nanos()).not_before)
    }

    /// Whether later messages on the local subject have replaced the one at `position`.
    pub async fn is_superseded(&self, subject: &[u8], position: Position, is_tombstone: bool) -> Result<bool> {
        let client = &self.source.cx.client;
        let stream = &self.limits.name;
        let Some(filter) = literal(subject).filter(|_| self.limits.replaces) else { return Ok(false) };
        if is_versioned(subject) {
            // A key without messages is as deleted as one with a tombstone.
            let last = client.last_stored(stream, filter.as_str()).await?;
            return Ok(last.map_or(is_tombstone, |last| source_position(&last).time >= position.time));
        }
        let precedes = |first: &Scanned| self.source.is_origin_of(first) && source_position(first) < position;
        Ok(is_evicted(self.source.cx, &self.limits, &filter, &precedes).await?)
    }
}
