//! Builds the API's status of each publication, and collects the errors by which it degrades the node's health.
//!
//! A publication signs its source's items into a log. Its position is the end of that log, and its lag is what is not
//! signed yet. Its grant states until when subscribers may forward the log. A bucket's inventory has its objects:
//! `unread` ones cannot be read, and `foreign` ones were replicated from other nodes and are skipped.

use std::time::{Duration, UNIX_EPOCH};

use rhio_api::model::{self, Kind, Lag, Obstacle, Totals};
use rhio_core::peers::grant::Offer;
use rhio_messages::publication::Publication;
use rhio_objects::inventory_counts::Snapshot;
use rhio_objects::publication::BucketPublication;
use rhio_replication::status::{Diagnostic, ErrorCode, LogEnd, api};

use super::{BucketStats, Builder, add_failures, expiry, non_empty};

pub(super) fn add_stream(builder: &mut Builder, publication: &Publication) {
    let Publication { status, access_list, .. } = publication;
    builder.degrade(status, status.conditions());
    // Messages that were replicated from other nodes are not published again. Warns of subscribers that lack them.
    let skipped = builder.notices.of_publication(status.id(), access_list);
    let notices = builder.add_skip_warnings(status, &skipped);
    let live = publication.logs().borrow().live.clone();
    // The `consumers` setting (consumer failover) is an error on a work queue or a stream with interest retention.
    builder.degrade(status, live.as_ref().and_then(|live| publication.consumers_conflict(&live.source)));

    let progress = live.map(|live| (live.log, *live.progress().borrow()));
    let end = progress.map(|(log, progress)| LogEnd {
        log,
        head: progress.tail.head,
        total: Totals { messages: progress.tail.total.items, bytes: progress.tail.total.bytes },
        source: progress.tail.head.map(|_| progress.tail.through.seq.0),
    });
    let pending = progress.and_then(|(_, progress)| progress.unsigned());
    let described = model::Publication {
        stream: Some(publication.stream.clone()),
        position: end.map(api::position),
        lag: Lag { messages: pending, ..size_and_age(pending) },
        readers: builder.readers(access_list),
        forwardable_until: publication.grant().and_then(|grant| expiry(grant.statement().until)),
        notices,
        ..api::publication(status, Kind::Subject, publication.filter.to_string())
    };
    builder.status.publications.push(described);
}

pub(super) fn add_bucket(builder: &mut Builder, publication: &BucketPublication) {
    let BucketPublication { status, access_list, failures, filter, .. } = publication;
    let moves = publication.moves.report.lock().clone();
    let (problems, limits): (Vec<_>, Vec<_>) = moves.conditions.into_iter().partition(|(kind, _)| kind.is_problem());
    let blocks = moves.error.into_iter().chain(problems.into_iter().map(|(_, (diagnostic, _))| diagnostic)).collect();
    builder.degrade(status, [status.conditions(), failures.conditions(), blocks].concat());
    let snapshot = builder.contexts.objects.registry.counts.get(publication);
    let skipped = builder.notices.of_publication(status.id(), access_list);
    let mut notices = builder.add_skip_warnings(status, &skipped);
    notices.extend(unmatched_prefix(publication, &snapshot));
    notices.extend(api::index_notice(status));
    notices.extend(limits.iter().map(|(_, (diagnostic, since))| api::obstacle("move", diagnostic, *since)));

    let cx = &builder.contexts.replication;
    let bucket = publication.bucket.name();
    let grant = cx.grants.get(cx.me, Offer::Bucket(bucket.to_owned()).name());
    let end = snapshot.view.as_ref().map(|view| LogEnd {
        log: view.log,
        head: view.head,
        total: Totals { messages: view.total.items, bytes: view.total.bytes },
        source: None,
    });
    let unpublished = snapshot.unpublished();
    let pending = unpublished.and(snapshot.view.as_ref()).and_then(|view| view.pending);
    let mut described = model::Publication {
        bucket: Some(bucket.to_owned()),
        prefix: non_empty(&filter.prefix),
        include: filter.include.patterns().to_vec(),
        exclude: filter.exclude.patterns().to_vec(),
        moves: filter.has_moves.then(|| model::MoveProgress {
            freed_objects: moves.freed.messages,
            freed_bytes: moves.freed.bytes,
            waiting_objects: snapshot.counts.map_or(0, |counts| counts.objects),
            waiting_bytes: snapshot.counts.map_or(0, |counts| counts.bytes),
            waiting_for: moves.waiting_for,
            conditional_deletes: moves.has_conditional_deletes,
        }),
        position: end.map(api::position),
        lag: Lag { objects: unpublished, ..size_and_age(pending) },
        readers: builder.readers(access_list),
        forwardable_until: grant.and_then(|grant| expiry(grant.statement().until)),
        notices,
        ..api::publication(status, Kind::Bucket, bucket.to_owned())
    };
    add_failures(&mut described.errors, failures);
    if let Some(counts) = snapshot.counts {
        let objects = Totals { messages: counts.objects, bytes: counts.bytes };
        builder.status.buckets.insert(described.id.clone(), BucketStats { objects, ..BucketStats::default() });
    }
    builder.status.publications.push(described);
}

/// The size and age of the `pending` unsigned items, which are known only if there are none.
fn size_and_age(pending: Option<u64>) -> Lag {
    let is_empty = pending == Some(0);
    Lag { bytes: is_empty.then_some(0), seconds: is_empty.then_some(0.0), ..Lag::default() }
}

/// A notice while the listing of a published prefix is complete and empty.
fn unmatched_prefix(publication: &BucketPublication, snapshot: &Snapshot) -> Option<Obstacle> {
    let prefix = &publication.filter.prefix;
    let view = snapshot.view.as_ref().filter(|view| view.pending == Some(0) && !prefix.is_empty())?;
    let counts = snapshot.counts?;
    if counts.objects + counts.unread + counts.foreign > 0 {
        return None;
    }
    let message = format!("no published object in bucket '{}' has the prefix '{prefix}'", publication.bucket.name());
    let created = UNIX_EPOCH + Duration::from_millis(view.descriptor.epoch);
    let since = publication.status.report().last_progress.unwrap_or(created);
    Some(api::obstacle("prefix", &Diagnostic::new(ErrorCode::PrefixUnmatched, message), since))
}
