//! Builds the status of all entries, peers and transfers as the API's types. No IO.
//!
//! A condition is an error that degrades the node's health although its entry keeps running. A notice is only shown.
//! The API calls a notice or a failed object an `Obstacle`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rhio_api::model::{self, Obstacle, OpenInvite, Totals};
use rhio_api::times::rfc3339;
use rhio_core::id::PublicKey;
use rhio_core::log::fork::Fork;
use rhio_messages::future_monitor;
use rhio_objects::failures::{ObjectFailure, ObjectFailures};
use rhio_objects::store::transfers::{Direction, Transfer};
use rhio_replication::duplicate_keys;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::{Diagnostic, EntryStatus, api, summarize};

use crate::Router;
use crate::contexts::Contexts;
use crate::notices::{NoticeSnapshot, SkipWarning};
use crate::reconcile::Reconciled;

mod empty_allow;
mod mirrors;
mod patterns;
mod peers;
mod publications;
mod site;
mod subscriptions;

/// Failed objects that are listed with an entry.
const MAX_FAILURES: usize = 100;

/// The router's state at one moment.
#[derive(Debug, Default)]
pub struct Status {
    pub site: Option<model::Site>,
    /// Subjects first, then buckets.
    pub publications: Vec<model::Publication>,
    /// Subjects first, then buckets, then those that cannot start because of the peer that they name. The daemon adds
    /// `percent_complete` and `seconds_remaining`.
    pub subscriptions: Vec<model::Subscription>,
    pub patterns: Vec<model::Pattern>,
    /// Further counters of the running bucket entries, by id.
    pub buckets: BTreeMap<String, BucketStats>,
    /// Known and connected peers.
    pub peers: Vec<model::Peer>,
    pub invites: Vec<model::OpenInvite>,
    pub transfers: Vec<model::Transfer>,
    /// Proofs that an author signed two versions of a log.
    pub forks: Vec<Arc<Fork>>,
    /// The recent forks of known authors.
    pub recent_forks: Vec<Arc<Fork>>,
    /// Errors that degrade health, other than those of waiting entries. Each comes with the name of what it affects.
    pub conditions: Vec<(String, Diagnostic)>,
    /// The authors whose lists each pattern has failed to get, with its name in `conditions`.
    pub unlisted_authors: Vec<(String, Vec<PublicKey>)>,
}

/// The counters of a bucket's publication or subscription that its JSON lacks.
#[derive(Clone, Copy, Debug, Default)]
pub struct BucketStats {
    /// The objects in a publication's catalog, or those that a subscription has stored.
    pub objects: Totals,
    /// Object versions that the author has announced to a subscription.
    pub announced: u64,
    /// Objects that it has written.
    pub writes: u64,
    /// Its failed attempts to fetch and write an object.
    pub failed_writes: u64,
    /// When it was last known to have every change of the author's.
    pub caught_up_at: Option<SystemTime>,
}

/// How much a [`Status`] contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detail {
    Full,
    /// No peers or consumers, and no grant expiry for subscriptions, each of which would search all grants.
    Progress,
}

impl Router {
    /// The part of [`status`](Self::status) that is cheap enough to sample: the counters and lag of every entry.
    pub fn progress(&self) -> Status {
        self.reconciler.with_reconciled(|reconciled| build(&self.contexts, reconciled, Detail::Progress))
    }

    /// The state of every entry and peer.
    pub fn status(&self) -> Status {
        let mut status = self.reconciler.with_reconciled(|reconciled| build(&self.contexts, reconciled, Detail::Full));
        let invite = |(name, expires): (&str, u64)| OpenInvite {
            name: name.to_owned(),
            expires: rfc3339(UNIX_EPOCH + Duration::from_millis(expires)),
        };
        status.invites = self.reconciler.with_roster(|roster| roster.open_invites(now_millis()).map(invite).collect());
        status.conditions.extend(self.membership.store.failure().map(|failure| ("joined peers".to_owned(), failure)));
        status
    }
}

/// Builds everything but the invites.
fn build(contexts: &Contexts, reconciled: &Reconciled, detail: Detail) -> Status {
    let Contexts { replication, messages, objects, .. } = contexts;
    let status = Status {
        peers: if detail == Detail::Full { peers::list(replication, &reconciled.joined) } else { Vec::new() },
        patterns: if detail == Detail::Full { patterns::list(messages, reconciled) } else { Vec::new() },
        conditions: reconciled.conditions.clone(),
        unlisted_authors: reconciled.unlisted_authors.clone(),
        transfers: objects.store.transfers.list().into_iter().map(|one| transfer(contexts, one)).collect(),
        forks: replication.forks.list(),
        recent_forks: replication.forks.recent(&replication.links.configured_peers()),
        ..Status::default()
    };
    let mut builder =
        Builder { contexts, notices: NoticeSnapshot::new(contexts), detail, status, by_pattern: BTreeMap::new() };
    for entry in messages.registry.publications() {
        publications::add_stream(&mut builder, &entry);
    }
    for entry in messages.registry.subscriptions() {
        subscriptions::add_stream(&mut builder, &entry);
    }
    for entry in contexts.mirrors.registry.publications() {
        mirrors::add_publication(&mut builder, &entry);
    }
    for entry in contexts.mirrors.registry.mirrors() {
        mirrors::add_mirror(&mut builder, &entry);
    }
    for entry in objects.registry.publications() {
        publications::add_bucket(&mut builder, &entry);
    }
    for entry in objects.registry.subscriptions() {
        subscriptions::add_bucket(&mut builder, &entry);
    }
    let mut status = builder.status;
    patterns::mark_unready(&mut status.subscriptions, reconciled);
    empty_allow::add_notices(contexts, &reconciled.expansion.entries.publish, &mut status.publications);
    for (pattern, conditions) in &builder.by_pattern {
        let summaries = summarize(conditions.iter()).into_iter();
        status.conditions.extend(summaries.map(|summary| (format!("pattern '{pattern}'"), summary)));
    }
    let blobs = objects.blob_requests.conditions().into_iter();
    status.conditions.extend(blobs.map(|condition| ("blobs referenced by messages".to_owned(), condition)));
    status.conditions.extend(duplicate_keys::conditions(replication));
    if detail == Detail::Full {
        let caught_up_at = |id: &str| status.buckets.get(id)?.caught_up_at;
        status.site = site::describe(&contexts.mirrors, reconciled, &status.subscriptions, &caught_up_at);
        status.conditions.extend(site::reopened(&contexts.mirrors, &reconciled.expansion));
        status.conditions.extend(contexts.mirrors.origin.open_ports.conditions());
        status.conditions.extend(peers::conditions(replication, &status.peers));
        let future_values = future_monitor::problems(messages).into_iter();
        status.conditions.extend(future_values.map(|(stream, problem)| (format!("stream '{stream}'"), problem)));
    }
    status.subscriptions.extend(reconciled.placeholders.iter().map(subscriptions::blocked));
    status
}

struct Builder<'a> {
    contexts: &'a Contexts,
    notices: NoticeSnapshot<'a>,
    detail: Detail,
    status: Status,
    /// The conditions of patterns' entries, which are reported once for each pattern and error code.
    by_pattern: BTreeMap<String, Vec<Diagnostic>>,
}

impl Builder<'_> {
    /// Adds errors of an entry that degrade health.
    fn degrade(&mut self, entry: &EntryStatus, conditions: impl IntoIterator<Item = Diagnostic>) {
        for condition in conditions.into_iter().filter(|condition| !entry.is_in_grace(condition)) {
            match entry.pattern().zip(entry.label()) {
                Some((pattern, label)) => {
                    let condition = Diagnostic::new(condition.error_code(), format!("{label}: {condition}"));
                    self.by_pattern.entry(pattern).or_default().push(condition);
                }
                None => self.status.conditions.push((entry.name().to_owned(), condition)),
            }
        }
    }

    /// Turns warnings about a publication that skips other authors' items into notices. If a subscriber gets nothing at
    /// all, that also degrades health. Each notice is named after the setting that it concerns, `subscribe`.
    fn add_skip_warnings(&mut self, entry: &EntryStatus, warnings: &[SkipWarning]) -> Vec<Obstacle> {
        let total = warnings.iter().filter(|warning| warning.is_total);
        self.degrade(entry, summarize(total.map(|warning| &warning.diagnostic)));
        warnings.iter().map(|warning| api::obstacle("subscribe", &warning.diagnostic, warning.since)).collect()
    }

    fn readers(&self, access_list: &AccessList) -> Vec<model::Reader> {
        let readers = access_list.list().into_iter().map(|reader| model::Reader {
            public_key: reader.peer.to_string(),
            name: self.contexts.replication.links.name(&reader.peer),
            since: rfc3339(reader.since),
            applied_operation: reader.applied.map(|seq| seq.0),
        });
        readers.collect()
    }
}

/// Failed objects or notices, as the API lists them.
pub fn obstacles(failures: Vec<ObjectFailure>) -> Vec<Obstacle> {
    failures.into_iter().map(|failure| api::obstacle(failure.name, &failure.diagnostic, failure.since)).collect()
}

fn add_failures(errors: &mut model::EntryErrors, failures: &ObjectFailures) {
    errors.obstacle_count = failures.count() as u64;
    errors.obstacles = obstacles(failures.list(None, MAX_FAILURES));
}

/// Formats until when an author's grant lets other nodes forward its data, given in Unix milliseconds. 0 means no
/// grant.
fn expiry(millis: u64) -> Option<String> {
    UNIX_EPOCH.checked_add(Duration::from_millis(millis)).filter(|_| millis > 0).map(rfc3339)
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn transfer(contexts: &Contexts, transfer: Transfer) -> model::Transfer {
    let remaining = transfer.size.saturating_sub(transfer.done);
    model::Transfer {
        direction: match transfer.direction {
            Direction::Import => model::Direction::Import,
            Direction::Send => model::Direction::Send,
            Direction::Receive => model::Direction::Receive,
        },
        bucket: transfer.bucket,
        key: transfer.key.to_string(),
        size: transfer.size,
        done: transfer.done,
        bytes_per_second: transfer.rate,
        seconds_left: (transfer.rate > 0.0).then(|| remaining as f64 / transfer.rate),
        peer: transfer.peer.map(|peer| peer.to_string()),
        peer_name: transfer.peer.and_then(|peer| contexts.replication.links.name(&peer)),
        begun: rfc3339(transfer.begun),
    }
}
