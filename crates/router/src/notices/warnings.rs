//! Turns [notices](super) into warnings for the status, the receipt report and `rhio verify`.
//!
//! Both sides warn only of the skipped items that a subscriber reports as `not_covered`. A `Scope` is a subject filter
//! or a key prefix.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use rhio_api::model::{Comparison, Verification};
use rhio_core::id::PublicKey;
use rhio_messages::subscription::Subscription;
use rhio_objects::subscription::BucketSubscription;
use rhio_replication::notices::format::{self, Scope, Skipped};
use rhio_replication::notices::store::{PublicationNotices, ReceivedNotices};
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

use super::collect::{self, bucket_scope, stream_scope};
use super::exchange::{fetch, not_covered};
use crate::contexts::Contexts;

/// The most subscribers that a publication's status names.
const MAX_SUBSCRIBERS: usize = 10;

/// A subscriber does not get the items that a publication skips.
#[derive(Clone, Debug)]
pub struct SkipWarning {
    pub diagnostic: Diagnostic,
    /// It gets nothing at all, which degrades health. Otherwise it may want only the publishing node's own items.
    pub is_total: bool,
    pub since: SystemTime,
}

/// The notices and reports at one moment.
pub struct NoticeSnapshot<'a> {
    contexts: &'a Contexts,
    published: Vec<PublicationNotices>,
    notices: Vec<Arc<ReceivedNotices>>,
    reports: Vec<Arc<ReceivedNotices>>,
    subscribed: Vec<(PublicKey, Scope)>,
}

impl<'a> NoticeSnapshot<'a> {
    pub fn new(contexts: &'a Contexts) -> Self {
        let store = &contexts.replication.notices;
        let mut notices = store.notices.all();
        notices.retain(|received| !received.notices.is_empty());
        let subscribed = if notices.is_empty() { Vec::new() } else { collect::subscribed(contexts) };
        let published = store.published.borrow().clone();
        Self { contexts, published, notices, reports: store.reports.all(), subscribed }
    }

    /// What a subscription of this node lacks, according to its author's notices.
    pub fn of_subscription(&self, author: PublicKey, scope: &Scope) -> Option<SkipWarning> {
        let received = self.notices.iter().find(|received| received.peer == author)?;
        let skipped = not_covered(&overlapping(scope, &received.notices.skipped), author, &self.subscribed);
        warning(self.contexts, &skipped, "this node", received.at)
    }

    /// A waiting publication that the subscription's own state does not show, because other publications or a replica
    /// keep it active.
    pub fn waiting_publication(&self, subscription: &Subscription) -> Option<Diagnostic> {
        let received = self.notices.iter().find(|received| received.peer == subscription.author)?;
        let is_direct = subscription.provider().is_none_or(|provider| provider == subscription.author);
        // The subscription itself waits only if the author serves it directly and this publication covers all of it.
        let covers = |scope: &Scope| {
            subscription.source_stream.is_some() || scope.subjects().iter().any(|it| it.covers(&subscription.filter))
        };
        let subscribed = stream_scope(subscription);
        let is_hidden = |scope: &&Scope| scope.overlaps(&subscribed) && !(is_direct && covers(scope));
        let scope = received.notices.waiting.iter().find(is_hidden).filter(|_| !subscription.status.is_waiting())?;
        let message = format!("the author's publication of {scope} is waiting, so its new messages do not arrive");
        Some(Diagnostic::new(ErrorCode::PeerUnavailable, message))
    }

    /// The same for a bucket. Its author keeps serving its list of objects, but cannot extend it.
    pub fn waiting_bucket(&self, subscription: &BucketSubscription) -> Option<Diagnostic> {
        let received = self.notices.iter().find(|received| received.peer == subscription.author)?;
        let subscribed = bucket_scope(subscription);
        let scope = received.notices.waiting.iter().find(|scope| scope.overlaps(&subscribed))?;
        let message = format!("the author's publication of {scope} is waiting for NATS, so its changes do not arrive");
        Some(Diagnostic::new(ErrorCode::PeerUnavailable, message))
    }

    /// One warning for each of the first subscribers that lack a publication's skipped items.
    pub fn of_publication(&self, id: &str, access_list: &AccessList) -> Vec<SkipWarning> {
        if self.skipped(id).is_empty() {
            return Vec::new();
        }
        let since: BTreeMap<_, _> = self.reports.iter().map(|report| (report.peer, report.at)).collect();
        let of_reader = |(peer, since)| Some(SkipWarning { since, ..self.of_reader(id, peer)? });
        let admitted = since.into_iter().filter(|(peer, _)| access_list.admits(peer));
        admitted.filter_map(of_reader).take(MAX_SUBSCRIBERS).collect()
    }

    /// What a reader lacks of a publication's skipped items: those that it has reported, or else all but its own.
    pub fn of_reader(&self, id: &str, reader: PublicKey) -> Option<SkipWarning> {
        let report = self.reports.iter().find(|report| report.peer == reader);
        let is_lacking =
            |one: &&Skipped| one.author != reader && report.is_none_or(|report| report.notices.skipped.contains(one));
        let skipped: Vec<_> = self.skipped(id).iter().filter(is_lacking).cloned().collect();
        let name = self.contexts.replication.short_name(&reader);
        warning(self.contexts, &skipped, &format!("node {name}"), SystemTime::now())
    }

    /// Whether a peer has a notice stream open, as only a subscriber does.
    pub fn has_reported(&self, peer: PublicKey) -> bool {
        self.reports.iter().any(|report| report.peer == peer)
    }

    fn skipped(&self, id: &str) -> &[Skipped] {
        self.published.iter().find(|of| of.id == id).map(|of| of.notices.skipped.as_slice()).unwrap_or_default()
    }
}

/// Why this node's subscribers do not get what a subscription replicates.
fn downstream(contexts: &Contexts, author: PublicKey, scope: &Scope) -> Vec<SkipWarning> {
    let of_report = |report: &Arc<ReceivedNotices>| {
        let is_from_here = |one: &&Skipped| one.author == author && one.source.as_ref() == Some(scope);
        let skipped: Vec<_> = report.notices.skipped.iter().filter(is_from_here).cloned().collect();
        let name = contexts.replication.short_name(&report.peer);
        warning(contexts, &skipped, &format!("node {name}"), report.at)
    };
    contexts.replication.notices.reports.all().iter().filter_map(of_report).take(MAX_SUBSCRIBERS).collect()
}

fn overlapping(scope: &Scope, skipped: &[Skipped]) -> Vec<Skipped> {
    skipped.iter().filter(|one| one.scope.overlaps(scope)).cloned().collect()
}

fn warning(contexts: &Contexts, skipped: &[Skipped], subscriber: &str, since: SystemTime) -> Option<SkipWarning> {
    let diagnostic = format::diagnose(skipped, subscriber, |node| contexts.replication.links.name(node))?;
    Some(SkipWarning { diagnostic, is_total: format::is_total(skipped), since })
}

/// Adds the notices about a subscription to its verification, which compares only what the author publishes.
pub async fn annotate(
    contexts: &Contexts,
    author: PublicKey,
    scope: Scope,
    mut verification: Verification,
) -> Verification {
    let mut warnings = downstream(contexts, author, &scope);
    match fetch(contexts, author).await.map(|notices| overlapping(&scope, &notices.skipped)) {
        // Listing the subscriptions for each of a pattern's entries would take quadratic time.
        Ok(skipped) if skipped.is_empty() => {}
        Ok(skipped) => {
            let skipped = not_covered(&skipped, author, &collect::subscribed(contexts));
            warnings.extend(warning(contexts, &skipped, "this node", SystemTime::now()));
        }
        Err(error) if verification.result == Comparison::Equal => {
            let message = format!("failed to ask whether the author's source has replicated items: {error}");
            // Without the answer, an empty source looks like one whose items are all skipped.
            if verification.compared == 0 {
                return verification.finish(Some(message));
            }
            verification.notes.push(message);
        }
        Err(_) => {}
    }
    verification.notes.extend(warnings.iter().map(|warning| warning.diagnostic.to_string()));
    if verification.result == Comparison::Equal && verification.compared == 0 && !warnings.is_empty() {
        return verification.finish(Some("nothing was compared".to_owned()));
    }
    verification
}
