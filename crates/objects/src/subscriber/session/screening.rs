//! Implements `require: valid`, with which a subscription stores only content that a majority of validators has voted
//! valid. It looks up the verdict for each content hash, passes it to the transfer plan as an [`Admission`], and lists
//! the objects that are held back in the status.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::{Admission, TransferPlan};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use tracing::debug;

use crate::index::blocking;
use crate::subscription::BucketSubscription;
use crate::validation::{Validation, Verdict, Verdicts};

const BATCH: usize = 256;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The most held objects that are listed by name.
const MAX_NOTICES: usize = 100;

type Changes = broadcast::Receiver<Option<BlobHash>>;
type Checked = Vec<((ObjectKey, BlobHash), Verdict)>;

pub enum Event {
    /// The verdict on this content may have changed; with `None`, any.
    Changed(Option<BlobHash>),
    Checked(Checked),
}

pub struct VerdictLookups<'a> {
    subscription: &'a BucketSubscription,
    validation: &'a Validation,
    source: watch::Receiver<Option<Arc<dyn Verdicts>>>,
    /// `None` until the source is set.
    verdicts: Option<(Arc<dyn Verdicts>, Changes)>,
    lookup: Option<BoxFuture<'static, Checked>>,
    /// When the held objects were last listed.
    listed: Option<Instant>,
}

impl<'a> VerdictLookups<'a> {
    pub fn new(subscription: &'a BucketSubscription, validation: &'a Validation, plan: &mut TransferPlan) -> Self {
        // Verdicts may have changed since the subscription's last session ended, so all are looked up again.
        blocking(|| plan.recheck_admission(None));
        let mut source = validation.verdicts.subscribe();
        source.mark_changed();
        Self { subscription, validation, source, verdicts: None, lookup: None, listed: None }
    }

    pub fn start(&mut self, plan: &mut TransferPlan) {
        let Some((verdicts, _)) = self.verdicts.as_ref().filter(|_| self.lookup.is_none()) else { return };
        let puts = plan.take_unchecked(BATCH);
        if !puts.is_empty() {
            self.lookup = Some(Box::pin(look_up(Arc::clone(verdicts), puts)));
        }
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Event {
        if !self.subscription.requires_valid {
            return pending().await;
        }
        let changed = async {
            let Some((_, changes)) = &mut self.verdicts else { return pending().await };
            match changes.recv().await {
                Ok(hash) => hash,
                Err(RecvError::Lagged(_)) => None,
                Err(RecvError::Closed) => pending().await,
            }
        };
        let checked = async {
            let Some(lookup) = &mut self.lookup else { return pending().await };
            lookup.await
        };
        tokio::select! {
            Ok(()) = self.source.changed() => {
                let source = self.source.borrow_and_update().clone();
                self.verdicts = source.map(|verdicts| (Arc::clone(&verdicts), verdicts.changes()));
                self.lookup = None;
                Event::Changed(None)
            }
            hash = changed => Event::Changed(hash),
            checked = checked => {
                self.lookup = None;
                Event::Checked(checked)
            }
        }
    }

    /// Updates the plan. Content that a key still awaits and that has no verdict is reported, so that it gets votes.
    pub fn handle(&mut self, event: Event, plan: &mut TransferPlan) {
        let checked = match event {
            Event::Changed(None) => return blocking(|| plan.recheck_admission(None)),
            Event::Changed(hash) => return plan.recheck_admission(hash.as_ref()),
            Event::Checked(checked) => checked,
        };
        for ((key, hash), verdict) in checked {
            let admission = match verdict {
                Verdict::Valid => Admission::Granted,
                Verdict::Invalid => Admission::Denied,
                Verdict::Undecided => Admission::Pending,
            };
            if plan.set_admission(&key, &hash, admission) && verdict == Verdict::Undecided {
                let put = plan.wanted(&key).filter(|_| plan.failure().is_none());
                self.validation.report(put.iter().map(|put| self.subscription.remote_candidate(put)));
            }
        }
    }

    /// Lists the held objects among the subscription's failures, at most once a second.
    pub fn list_held(&mut self, plan: &TransferPlan) {
        if !self.subscription.requires_valid || self.listed.is_some_and(|listed| listed.elapsed() < RETRY_INTERVAL) {
            return;
        }
        self.listed = Some(Instant::now());
        let notice = |(key, hash, admission)| (ObjectKey::as_str(key), notice(key, hash, admission));
        let held: BTreeMap<_, _> = plan.unadmitted().take(MAX_NOTICES).map(notice).collect();
        if plan.failure().is_some() {
            return;
        }
        for cause in [ErrorCode::ObjectInvalid, ErrorCode::AwaitingVerdict] {
            self.subscription.failures.retain_with_cause(cause, |name, _| held.contains_key(name));
        }
        for (name, diagnostic) in &held {
            self.subscription.failures.record(name, diagnostic);
        }
    }
}

fn notice(key: &ObjectKey, hash: BlobHash, admission: Admission) -> Diagnostic {
    let (cause, why) = match admission {
        Admission::Denied => (ErrorCode::ObjectInvalid, "its verdict is invalid"),
        Admission::Pending | Admission::Granted => (ErrorCode::AwaitingVerdict, "its verdict is undecided"),
    };
    Diagnostic::new(cause, format!("'{key}' is held back: {why} (rhio votes {hash})"))
}

/// Retries until the verdicts are available. Their source reports why they are not, and the objects are listed meanwhile.
async fn look_up(verdicts: Arc<dyn Verdicts>, puts: Vec<(ObjectKey, BlobHash)>) -> Checked {
    loop {
        let hashes = puts.iter().map(|(_, hash)| *hash).collect();
        match tokio::time::timeout(LOOKUP_TIMEOUT, verdicts.verdicts(hashes)).await {
            Ok(Ok(found)) => return puts.into_iter().zip(found).collect(),
            Ok(Err(error)) => debug!(error, "verdicts are unavailable; retrying"),
            Err(_) => debug!("verdict lookup timed out; retrying"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
