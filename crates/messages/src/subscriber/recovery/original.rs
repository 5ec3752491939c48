//! The IO of [`deliveries`], which skips the messages that the original rhio delivered before a migration.

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_core::wire::Watermark;
use rhio_messages_proto::subscriber::applier::Write;
use rhio_messages_proto::subscriber::original::Counts;
use rhio_messages_proto::subscriber::original::deliveries;
use rhio_messages_proto::subscriber::original::deliveries::{Deliveries, Retention};
use rhio_nats::sink::Sink;
use rhio_net::connection::Connection;
use tracing::{info, warn};

use super::readers::{Messages, Operations};
use crate::subscriber::error::ApplyError;
use crate::subscriber::manifests::ManifestReader;
use crate::{Context, Subscription, records};

/// One log, and the destination that it is compared with.
pub struct Target<'a> {
    pub cx: &'a Context,
    pub subscription: &'a Subscription,
    pub log: &'a LogDescriptor,
    /// The source is a work-queue or interest stream, which no longer has what was checkpointed.
    pub is_from_queue: bool,
    pub connection: &'a Connection,
    /// The destination stream's id, which is the first `Created` time under which rhio saw it.
    pub destination: u64,
    /// The source positions up to which the subscription wants no messages.
    pub watermarks: Vec<Watermark>,
    /// Messages that the destination has dropped from its start are wanted again.
    pub is_resync: bool,
}

/// The state of the comparison. It outlives sessions.
#[derive(Debug, Default)]
pub struct OriginalDeliveries(Deliveries);

impl OriginalDeliveries {
    /// Removes the records that the original has delivered. They have their local subjects.
    pub async fn remove_from(&mut self, write: &mut Write, target: &Target<'_>, sink: &Sink) -> Result<(), ApplyError> {
        let Target { subscription, log, is_from_queue, is_resync, .. } = *target;
        let io = &Io { target, sink };
        let author = subscription.author;
        let target = deliveries::Target { io, log, author, created: sink.created(), is_from_queue, is_resync };
        self.0.remove_from(write, &target).await
    }

    /// Reports the outcome and frees the window, once the log has caught up or is committed past the last copy.
    /// `committed` is the source timestamp of the checkpoint, in nanoseconds.
    pub fn finish(&mut self, subscription: &Subscription, committed: u64, has_caught_up: bool) {
        let counts = if has_caught_up { self.0.finish() } else { self.0.finish_if_passed(committed) };
        let Some(Counts { recognized, expired, missing, unverified }) = counts else { return };
        info!(
            parent: subscription.status.span(),
            code = "original_messages_recognized",
            messages = recognized,
            expired,
            missing,
            "skipped the messages that the original rhio has delivered, and replicated those that were missing"
        );
        if unverified > 0 {
            warn!(
                parent: subscription.status.span(),
                code = "original_messages_unverified",
                at_most = unverified,
                "replicated messages that the original rhio may have delivered too far out of order to be recognized; \
                 none is lost, but consumers may see these twice"
            );
        }
    }
}

struct Io<'a> {
    target: &'a Target<'a>,
    sink: &'a Sink,
}

impl<'a> deliveries::Io for Io<'a> {
    type Error = ApplyError;
    type Messages = Messages;
    type Operations = Operations<'a>;

    fn first_epoch(&self) -> Option<u64> {
        self.target.subscription.replicas.all().iter().map(|copy| copy.descriptor.epoch).min()
    }

    async fn is_marked(&self) -> Result<bool, ApplyError> {
        let Target { cx, subscription, destination, .. } = *self.target;
        let marker = records::original(&subscription.stream, destination, subscription.author);
        Ok(cx.state.inherited_record::<bool>(&marker).await?.is_some())
    }

    fn retention(&self) -> Retention {
        Retention {
            oldest: self.sink.oldest(),
            first_ever: self.sink.configured_first_seq(),
            max_messages_per_subject: self.sink.info().max_messages_per_subject,
        }
    }

    fn window(&self) -> usize {
        let share = deliveries::window_share(self.target.cx.registry.subscriptions().len());
        failpoint::setting("RHIO_TEST_ORIGINAL_WINDOW").map_or(share, |window| window as usize)
    }

    fn read_all_headers(&self) -> Messages {
        let filter = self.target.subscription.local_filter_of(self.target.log);
        Messages(self.sink.read_headers(&filter, LocalSeq(1), self.sink.last_seq_at_open()))
    }

    fn read(&self, first: LocalSeq, last: LocalSeq) -> Messages {
        Messages(self.sink.read(&self.target.subscription.local_filter_of(self.target.log), first, last))
    }

    fn read_log(&self, after: Option<Head>) -> Operations<'a> {
        let Target { subscription, log, connection, .. } = *self.target;
        let reader = ManifestReader::new(connection, log, &subscription.filter, after);
        Operations(reader.with_payloads_above(self.target.watermarks.clone()))
    }

    fn map_subjects(&self, records: &mut [Outgoing]) {
        self.target.subscription.map_records(records);
    }

    fn report_found(&self, copies: u64) {
        info!(
            parent: self.target.subscription.status.span(),
            code = "original_messages_found",
            messages = copies,
            "destination stream contains messages that the original rhio delivered; comparing them with the author's"
        );
    }
}
