//! The result of one periodic update (a *round*) for one consumer, and the advice for conflicts between the two sites.
//!
//! A standby site keeps a paused copy of each source consumer, and scans its own stream to translate the source's ack
//! floor into a local position. A *drill* is a forced promotion of the copy while the source is still active.

use anyhow::{Context as _, Result};
use rhio_api::model::ConsumerRole;
use rhio_messages_proto::consumers::cursor::ConsumerCursor;
use rhio_messages_proto::consumers::promotion::PromotionCandidate;
use rhio_messages_proto::consumers::roles::{ConsumerAtSite, SiteRelation};
use rhio_nats::consumers::ConsumerSnapshot;

use crate::consumer_state::{BackwardScan, RoundCache};
use crate::description::DescribedStream;

#[derive(Clone)]
pub struct SourceConsumer {
    /// Its stream's index in the snapshot: the source's description of its streams and consumers at one time.
    pub stream: usize,
    pub consumer: ConsumerSnapshot,
    pub site: ConsumerAtSite,
}

impl SourceConsumer {
    /// Its stream in the snapshot that it was taken from.
    pub fn stream<'a>(&self, cache: &'a RoundCache) -> Result<&'a DescribedStream> {
        cache.streams().get(self.stream).context("the snapshot has changed")
    }
}

/// The sequence up to which a source consumer delivers nothing more. Its ack floor can lie before the stream's start.
pub fn effective_floor(stream: &DescribedStream, consumer: &ConsumerSnapshot) -> u64 {
    consumer.floor().max(stream.first_seq.saturating_sub(1))
}

#[derive(Default)]
pub struct Outcome {
    pub name: String,
    pub role: ConsumerRole,
    pub reason: Option<String>,
    /// Another subscription manages the consumer.
    pub has_other_owner: bool,
    /// The other subscription reads another source, so it does not move this source's consumer.
    pub has_name_clash: bool,
    /// A setting of the source's consumer that it would not have after a promotion.
    pub differing_setting: Option<String>,
    /// It is paused at a position that rhio took from the other site, not where a local application left it.
    pub is_copy: bool,
    /// Its deliver policy is `new`, so it cannot be kept as a copy. A promotion can create it at the end of the stream.
    pub starts_at_end: bool,
    pub source: Option<SourceConsumer>,
    /// Its role at each site after the round, if it exists at both.
    pub candidate: Option<PromotionCandidate>,
    /// The forward scan, if the copy was moved to its position.
    pub cursor: Option<ConsumerCursor>,
    /// The backward scan from the copy's position, for messages that the source holds unacknowledged.
    pub backward: Option<BackwardScan>,
}

impl Outcome {
    /// The forward scan, if it has passed everything that the source has acknowledged.
    pub fn completed(&self) -> Option<&ConsumerCursor> {
        self.cursor.as_ref().filter(|cursor| cursor.is_complete())
    }

    pub fn relation(&self) -> Option<SiteRelation> {
        self.candidate.map(|candidate| candidate.relation())
    }
}

/// How to end a conflict in which rhio cannot tell whose position is right.
pub const CONFLICT_REMEDY: &str =
    "run 'rhio demote NAME' at the site whose position is wrong, then 'rhio promote NAME --force' at the other";

/// How to end the state in which both sites are active. A consumer `succeeds` another if its position prevails.
pub fn both_active_remedy(PromotionCandidate { local, source, .. }: &PromotionCandidate) -> &'static str {
    if local.is_drill() && !source.is_drill() {
        "to end this site's drill, run 'rhio demote NAME' here"
    } else if source.is_drill() && !local.is_drill() {
        "to end the other site's drill, run 'rhio demote NAME' there"
    } else if source.succeeds(*local) && !local.succeeds(*source) {
        "the other site has the newer position, so run 'rhio demote NAME' here"
    } else if local.succeeds(*source) && !source.succeeds(*local) {
        "this site has the newer position, so run 'rhio demote NAME' at the other"
    } else {
        "run 'rhio demote NAME' at the standby"
    }
}
