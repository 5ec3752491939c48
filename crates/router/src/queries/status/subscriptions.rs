//! Builds the API's status of each subscription, and collects the errors by which it degrades the node's health.
//!
//! Notices (`Obstacle` in the API) are warnings that are only shown. Some come from the author, for example that its
//! publication is blocked, or skips items that were replicated from a third node. `via_replica` says that the author's
//! heartbeats arrive through another node. `discards` reports that the destination drops messages which a work-queue or
//! interest source has already deleted.

use std::time::SystemTime;

use rhio_api::model::{self, Kind, Obstacle};
use rhio_core::id::PublicKey;
use rhio_core::wire::Interest;
use rhio_messages::consumer_state::ConsumerState;
use rhio_messages::subscription::Subscription;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::handover::HandoverStatus;
use rhio_replication::selection::Selection;
use rhio_replication::status::text::with_stream;
use rhio_replication::status::{Lag, Report, State, api};

use super::{BucketStats, Builder, Detail, MAX_FAILURES, add_failures, expiry, non_empty, obstacles};
use crate::notices::{bucket_scope, stream_scope};
use crate::reconcile::names::BlockedSubscription;
use crate::reconcile::placeholder::Placeholder;

pub(super) fn add_stream(builder: &mut Builder, subscription: &Subscription) {
    let status = &subscription.status;
    let contexts = builder.contexts;
    let consumers = &contexts.messages.consumers;
    builder.degrade(status, status.conditions());
    let named = |text: &str| with_stream(text, &subscription.stream);
    builder.degrade(status, consumers.condition(status.id()).map(|it| it.clone().with_message(named(&it.to_string()))));
    let discards = subscription.discards().filter(|discards| discards.degrades_health);
    builder.degrade(status, discards.map(|discards| discards.diagnostic));

    let mut notices = stream_notices(subscription, consumers);
    let skipped = builder.notices.of_subscription(subscription.author, &stream_scope(subscription));
    notices.extend(builder.add_skip_warnings(status, skipped.as_slice()));
    let mut report = status.report();
    if let Some(waiting) = builder.notices.waiting_publication(subscription) {
        builder.degrade(status, [waiting]);
        clear_lag(&mut report);
    }
    let mut described = model::Subscription {
        stream: Some(subscription.stream.clone()),
        local_subject: (!subscription.subjects.is_identity()).then(|| subscription.local_filter.to_string()),
        via_replica: subscription.replicas.reaches_author(),
        consumers: if builder.detail == Detail::Full { consumers.status(status.id()) } else { Vec::new() },
        standby_ready: consumers.is_ready(status.id()),
        readers: builder.readers(&subscription.access_list),
        forwardable_until: grant_expiry(builder, subscription.author, &subscription.selection()),
        notices,
        ..api::subscription(status, &report, Kind::Subject, subscription.filter.to_string())
    };
    described.consumers.iter_mut().for_each(|consumer| consumer.reason = consumer.reason.as_deref().map(named));
    set_peers(builder, &mut described, subscription.author, subscription.provider());
    builder.status.subscriptions.push(described);
}

pub(super) fn add_bucket(builder: &mut Builder, subscription: &BucketSubscription) {
    let BucketSubscription { status, failures, keys, remote, .. } = subscription;
    builder.degrade(status, [status.conditions(), failures.conditions()].concat());
    builder.degrade(status, [subscription.handover.status().conditions(), subscription.notices.conditions()].concat());

    let mut notices = obstacles(subscription.notices.list(None, MAX_FAILURES));
    let skipped = builder.notices.of_subscription(subscription.author, &bucket_scope(subscription));
    notices.extend(builder.add_skip_warnings(status, skipped.as_slice()));
    notices.extend(api::index_notice(status));
    let mut report = status.report();
    if let Some(waiting) = builder.notices.waiting_bucket(subscription).filter(|_| report.state == State::Active) {
        report.state = State::Waiting(waiting);
        clear_lag(&mut report);
    }
    let write_strategy = || format!("{}; {}", subscription.strategy(), subscription.capabilities());
    let mut described = model::Subscription {
        bucket: non_empty(subscription.bucket.name()),
        prefix: non_empty(&keys.prefix),
        local_prefix: non_empty(&keys.local_prefix),
        fetch: Some(subscription.fetch.name().to_owned()),
        pins: subscription.pins.list().into_iter().collect(),
        via_replica: subscription.catalog_copies.reaches_author(),
        readers: builder.readers(&subscription.access_list),
        forwardable_until: grant_expiry(builder, subscription.author, &Interest::Bucket(remote.clone()).into()),
        mirror: subscription.mirror.is_some(),
        held_deletes: subscription.holds_deletes(),
        notices,
        write_strategy: subscription.has_bucket().then(write_strategy),
        handover: subscription.shard().map(|_| handover(subscription.handover.status())),
        held_back: subscription.held_back(),
        ..api::subscription(status, &report, Kind::Bucket, remote.clone())
    };
    set_peers(builder, &mut described, subscription.author, subscription.provider());
    add_failures(&mut described.errors, failures);
    let Report { announced, writes, failed_writes, caught_up_at, .. } = report;
    let stats = BucketStats { objects: subscription.stored(), announced, writes, failed_writes, caught_up_at };
    builder.status.buckets.insert(described.id.clone(), stats);
    builder.status.subscriptions.push(described);
}

/// A subscription without a worker. It has the author's name as configured, and no key.
pub(super) fn blocked(Placeholder { entry, status }: &Placeholder) -> model::Subscription {
    let report = status.report();
    match entry {
        BlockedSubscription::Subject(entry) => model::Subscription {
            stream: Some(entry.stream.clone()),
            local_subject: (!entry.subjects.is_identity()).then(|| entry.local_subject().to_string()),
            author_name: Some(entry.author.to_string()),
            ..api::subscription(status, &report, Kind::Subject, entry.subject.as_str().to_owned())
        },
        BlockedSubscription::Bucket(entry) => model::Subscription {
            bucket: entry.local_bucket.as_deref().and_then(non_empty),
            prefix: non_empty(&entry.prefix),
            local_prefix: non_empty(&entry.local_prefix),
            fetch: Some(entry.fetch.name().to_owned()),
            author_name: Some(entry.author.to_string()),
            ..api::subscription(status, &report, Kind::Bucket, entry.remote_bucket.clone())
        },
    }
}

pub(super) fn set_peers(
    builder: &Builder,
    entry: &mut model::Subscription,
    author: PublicKey,
    provider: Option<PublicKey>,
) {
    let links = &builder.contexts.replication.links;
    entry.author = author.to_string();
    entry.author_name = links.name(&author);
    entry.provider = provider.map(|provider| provider.to_string());
    entry.provider_name = provider.and_then(|provider| links.name(&provider));
}

fn grant_expiry(builder: &Builder, author: PublicKey, selection: &Selection) -> Option<String> {
    match builder.detail {
        Detail::Full => expiry(builder.contexts.replication.grants.until(author, selection)?),
        Detail::Progress => None,
    }
}

/// While the author's publication is waiting, the lag is unknown.
fn clear_lag(report: &mut Report) {
    report.lag = Lag::default();
    report.lag_age = None;
    report.caught_up_at = None;
}

fn stream_notices(subscription: &Subscription, consumers: &ConsumerState) -> Vec<Obstacle> {
    let last_progress = || subscription.status.report().last_progress.unwrap_or_else(SystemTime::now);
    let presumed = subscription.history.notice(&subscription.display_name());
    let notices = [
        subscription.discards().map(|discards| api::obstacle("stream", &discards.diagnostic, discards.since)),
        subscription.unmatched().map(|(diagnostic, since)| api::obstacle("subject", &diagnostic, since)),
        presumed.map(|(diagnostic, since)| api::obstacle("history", &diagnostic, since)),
        subscription.unbatched().map(|(diagnostic, since)| api::obstacle("allow_batched", &diagnostic, since)),
        consumers.notice(subscription.status.id()).map(|notice| api::obstacle("consumers", &notice, last_progress())),
    ];
    notices.into_iter().flatten().collect()
}

/// The objects that a member of a sharded bucket still stores although other members own them, and why.
fn handover(status: HandoverStatus) -> model::Handover {
    let reasons = status.reasons.into_iter().map(|(diagnostic, count)| model::HandoverReason {
        count,
        problem: diagnostic.to_string(),
        code: diagnostic.code().to_owned(),
        remedy: diagnostic.remedy().to_owned(),
    });
    model::Handover { pending: status.pending, reasons: reasons.collect() }
}
