//! Passes the messages that a publication's NATS consumer (the [`Follower`]) delivers to
//! [`Ingest`](rhio_core::messages::publisher::ingest::Ingest), which decides whether to sign, skip or reject each.
//!
//! A message with rhio's headers (`stamped`) is not signed: it was replicated here, or an application copied those headers.
//! The reads that some decisions need are rare and have large futures. They are boxed to keep the per-message future small.

use futures_util::FutureExt;
use rhio_core::log::record::Position;
use rhio_core::messages::headers::{self, PUBLIC_KEY};
use rhio_core::messages::publisher::ingest::UnsignedLoss;
use rhio_core::messages::publisher::ingest::admission::MessageClass;
use rhio_core::messages::signed::Signatures;
use rhio_core::messages::subscriber::applier::Lost;
use rhio_nats::source::{Delivered, Follower};

use super::Session;
use crate::messages::publisher::error::PublishError;
use crate::messages::publisher::failback;
use crate::status::Absence;

/// The maximum number of buffered messages that are processed before the event loop runs again.
const MAX_BURST: usize = 512;

impl Session {
    /// Processes the follower's delivery, and the messages that are buffered after it.
    pub(super) async fn take_burst(
        &mut self,
        first: Option<Delivered>,
        follower: &mut Follower,
    ) -> Result<(), PublishError> {
        let signatures = self.publication.signatures();
        let limit = self.memory.limit();
        let now = self.now();
        let mut next = first;
        let mut taken = 0;
        let mut last = None;
        while let Some(delivered) = next.take() {
            last = Some(delivered.position.seq);
            self.take(delivered, signatures, now).await?;
            taken += 1;
            if taken <= MAX_BURST && self.ingest.signer.has_capacity_within(limit) {
                next = follower.next_update().now_or_never().transpose()?.flatten();
            }
        }
        self.live.set_pending(follower.pending, !self.ingest.signer.is_idle());
        if let Some(last) = last.filter(|_| !self.skips_unsigned()) {
            self.live.set_read_through(last);
        }
        Ok(())
    }

    async fn take(&mut self, delivered: Delivered, signatures: Signatures, now: u64) -> Result<(), PublishError> {
        let Delivered { position, record, stamped, is_signed, lost_before: gone, ack, .. } = delivered;
        // Earlier logs may have signed more than this one.
        let is_signed_earlier = self.release.as_ref().is_some_and(|release| position.seq <= release.signed);
        if self.skips_unsigned() && position.seq > self.ingest.signer.durable().through.seq && !is_signed_earlier {
            return Ok(());
        }
        let is_new = self.ingest.arrived(position)?;
        if gone > 0 {
            if self.ingest.needs_attribution(self.now()) {
                let bounds = Box::pin(self.live.source.bounds()).await?;
                self.ingest.attribute(&bounds, self.now());
            }
            self.report_gap(position, gone);
        }
        let source = &self.live.source;
        let is_copied = match &stamped {
            Some(message) => {
                Box::pin(self.copied_headers.is_copied(&self.cx, &self.publication, source, message)).await?
            }
            None => false,
        };
        if let Some(message) = stamped.as_ref().filter(|_| !is_copied) {
            self.publication.foreign_authors.record(headers::get(&message.headers, PUBLIC_KEY).unwrap_or_default());
        }
        let content = match record {
            _ if is_copied => MessageClass::CopiedHeaders,
            Ok(Some(record)) => {
                let is_superseded = position.seq < self.last_returned
                    && Box::pin(failback::is_superseded(source, record.subject(), self.cx.me)).await?;
                if is_superseded { MessageClass::Foreign } else { MessageClass::Record { record, is_signed } }
            }
            Ok(None) => MessageClass::Foreign,
            Err(error) => MessageClass::Malformed(error),
        };
        if let Some(rejection) = self.ingest.admit(position, content, ack, signatures, now).filter(|_| is_new) {
            self.reject(position.seq, &rejection);
        }
        Ok(())
    }

    /// Reports that `gone` messages left the stream unread before `next`, if they were the publication's.
    pub(super) fn report_gap(&mut self, next: Position, gone: u64) {
        if let Some(UnsignedLoss { count, is_history }) = self.ingest.gap(next, gone) {
            let absence = if is_history { Absence::History } else { Absence::Loss };
            self.publication.status.count_absent(Lost { unsealed: count, ..Lost::default() }, absence);
        }
    }
}
