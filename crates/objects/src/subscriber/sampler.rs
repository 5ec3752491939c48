//! Checks a sample of the stored objects in the destination: at the start, after an outage, and periodically. The core
//! decides from it whether the bucket was [wiped](rhio_objects_proto::subscriber::presence). A folder's generation shows that
//! it was replaced, so its sample only finds that it was emptied in place.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_core::shell;
use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use rhio_objects_proto::subscriber::presence::{Continuity, Finding, Presence, SAMPLE_LEN, Tally};
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::error::{SubscribeError, check_index};
use crate::integrity::query;
use crate::subscription::losses::EMPTIED_NOTICE;
use crate::writer::destination::Destination;

const INTERVAL: Duration = Duration::from_secs(30);
/// The interval after an outage, and while the bucket counts as emptied.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);
/// How often the S3 client's last result is read, which takes no request.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

type Missing = BTreeMap<ObjectKey, BlobHash>;

struct State {
    presence: Option<Presence>,
    /// What the state stream has.
    recorded: Option<Presence>,
    continuity: Continuity,
    sampled_at: Instant,
    /// Each sample starts with another object.
    round: usize,
}

pub struct Sampler<'a> {
    destination: &'a Destination,
    state: Mutex<State>,
    /// Set until the checkpoints are deleted.
    is_wiped: watch::Sender<bool>,
}

impl<'a> Sampler<'a> {
    pub fn new(destination: &'a Destination) -> Self {
        let state = State {
            presence: None,
            recorded: None,
            continuity: Continuity::Interrupted,
            sampled_at: Instant::now(),
            round: 0,
        };
        Self { destination, state: Mutex::new(state), is_wiped: watch::Sender::default() }
    }

    pub fn is_wiped(&self) -> bool {
        *self.is_wiped.borrow()
    }

    /// Whether a sample has ruled out that the bucket was wiped in its last outage.
    pub fn is_watched(&self) -> bool {
        !self.is_needed()
            || !self.is_wiped() && self.is_reachable() && self.state.lock().continuity == Continuity::Watched
    }

    pub async fn wiped(&self) {
        // It cannot fail while `self` holds the sender.
        let _ = self.is_wiped.subscribe().wait_for(|is_wiped| *is_wiped).await;
    }

    /// The checkpoints were deleted.
    pub fn on_reset(&self) {
        self.is_wiped.send_replace(false);
    }

    pub fn on_outage(&self) {
        self.state.lock().continuity = Continuity::Interrupted;
    }

    fn is_needed(&self) -> bool {
        let subscription = &self.destination.subscription;
        // A mirror's stamp shows that its folder was emptied.
        subscription.has_bucket() && !(self.is_folder() && subscription.mirror.is_some())
    }

    fn is_folder(&self) -> bool {
        self.destination.cx.store.buckets().are_folders()
    }

    /// Whether the bucket was listed since its last failure. A folder has no outages.
    fn is_reachable(&self) -> bool {
        self.is_folder()
            || self.destination.cx.store.buckets().is_listed_within(self.destination.bucket().name(), Duration::MAX)
    }

    fn subject(&self) -> StateSubject {
        let subscription = &self.destination.subscription;
        let name = format!("presence {} {} {}", subscription.id(), subscription.author, subscription.remote);
        StateSubject::Generation(blake3::hash(name.as_bytes()).to_hex().to_string())
    }

    /// Runs before a recovered plan is used, so that nothing is written into a wiped bucket or signed for it.
    pub async fn check_recovered(&self, plan: &mut TransferPlan) -> Result<(), SubscribeError> {
        if !self.is_needed() {
            return Ok(());
        }
        let recorded = match self.destination.cx.state.record(&self.subject()).await {
            Err(StateError::Corrupt { .. }) => None,
            stored => stored?.1,
        };
        let continuity = {
            let mut state = self.state.lock();
            state.recorded = recorded;
            state.presence = state.presence.or(recorded);
            state.continuity
        };
        if continuity == Continuity::Watched {
            return Ok(());
        }
        let sample = plan.sample_stored(SAMPLE_LEN);
        check_index(plan)?;
        match self.check(sample).await {
            Ok((finding, missing)) => self.apply(finding, missing).await,
            Err(error) => self.log_failure(&error),
        }
        if self.is_wiped() { Err(SubscribeError::Wiped) } else { Ok(()) }
    }

    /// Runs beside the subscription's worker, and is dropped with it.
    pub async fn run(&self) -> ! {
        if !self.is_needed() {
            pending::<!>().await;
        }
        tokio::select! {
            never = self.notice_outages() => never,
            never = self.check_periodically() => never,
        }
    }

    async fn notice_outages(&self) -> ! {
        loop {
            sleep(POLL_INTERVAL).await;
            if !self.is_reachable() {
                self.on_outage();
            }
        }
    }

    async fn check_periodically(&self) -> ! {
        let subscription = &self.destination.subscription;
        loop {
            let is_confirmed = timeout(POLL_INTERVAL, subscription.losses.confirmed.notified()).await.is_ok();
            if is_confirmed && self.state.lock().presence == Some(Presence::Emptied) {
                self.set_presence(Presence::Consumed).await;
            }
            if !self.is_due() {
                continue;
            }
            // A recovery takes its own sample.
            subscription.queries.loaded().await;
            if self.is_due()
                && let Err(error) = self.check_running().await
            {
                self.log_failure(&error);
            }
        }
    }

    fn is_due(&self) -> bool {
        let state = self.state.lock();
        let interval = match state.continuity == Continuity::Interrupted || state.presence == Some(Presence::Emptied) {
            true => SHORT_INTERVAL,
            false => failpoint::setting("RHIO_TEST_SAMPLE_MILLIS").map_or(INTERVAL, Duration::from_millis),
        };
        state.sampled_at.elapsed() >= interval && self.is_reachable() && !self.is_wiped()
    }

    async fn check_running(&self) -> Result<()> {
        let subscription = &self.destination.subscription;
        let sample = query(subscription, |plan| plan.sample_stored(SAMPLE_LEN)).await?;
        let (finding, missing) = self.check(sample).await?;
        let keys: Vec<_> = missing.keys().cloned().collect();
        let are_stored =
            move |plan: &TransferPlan| keys.iter().all(|key| plan.live_object(key).is_some_and(|it| it.is_stored));
        // Replication may have deleted an object since the sample was taken.
        if missing.is_empty() || query(subscription, are_stored).await? {
            self.apply(finding, missing).await;
        }
        Ok(())
    }

    /// Requests as many objects of the sample as the finding needs.
    async fn check(&self, mut sample: Vec<(ObjectKey, BlobHash)>) -> Result<(Finding, Missing)> {
        let round = {
            let mut state = self.state.lock();
            state.sampled_at = Instant::now();
            state.round
        };
        let mut tally = Tally { len: sample.len(), present: 0, missing: 0 };
        sample.rotate_left(round % tally.len.max(1));
        let mut unchecked = sample.into_iter();
        let mut missing = Missing::new();
        loop {
            if let Some(finding) = self.finding(tally) {
                return Ok((finding, missing));
            }
            let Some((key, hash)) = unchecked.next() else { anyhow::bail!("the sample is inconclusive") };
            let local = self.destination.subscription.keys.local(&key)?;
            if timeout(REQUEST_TIMEOUT, self.destination.bucket().head(&local)).await??.is_some() {
                tally.present += 1;
            } else {
                tally.missing += 1;
                missing.insert(key, hash);
            }
        }
    }

    fn finding(&self, tally: Tally) -> Option<Finding> {
        let state = self.state.lock();
        tally.finding(state.presence, if self.is_folder() { Continuity::Watched } else { state.continuity })
    }

    async fn apply(&self, finding: Finding, missing: Missing) {
        let subscription = &self.destination.subscription;
        let missing = if finding == Finding::Is(Presence::Intact) { Missing::new() } else { missing };
        if subscription.losses.set_sampled(missing) {
            subscription.queries.notify();
        }
        let Finding::Is(presence) = finding else {
            self.is_wiped.send_replace(true);
            return;
        };
        {
            let mut state = self.state.lock();
            state.continuity = Continuity::Watched;
            // Otherwise the same object is found missing each time, and the receipt does not change.
            state.round += usize::from(presence == Presence::Intact);
        }
        self.set_presence(presence).await;
    }

    async fn set_presence(&self, presence: Presence) {
        let is_recorded = {
            let mut state = self.state.lock();
            state.presence = Some(presence);
            state.recorded == Some(presence)
        };
        if !is_recorded {
            match self.destination.cx.state.put_record(&self.subject(), &presence).await {
                Ok(()) => self.state.lock().recorded = Some(presence),
                Err(error) => self.log_failure(&error.into()),
            }
        }
        self.report(presence);
    }

    fn report(&self, presence: Presence) {
        let subscription = &self.destination.subscription;
        // With `mirror`, the copies are restored, or the other site holds the deletes of the originals.
        let is_handled = subscription.mirror.is_some()
            && self.destination.cx.registry.publication(subscription.bucket.name()).is_some();
        if presence != Presence::Emptied || is_handled {
            return subscription.notices.clear(EMPTIED_NOTICE);
        }
        let message = format!(
            "many replicated objects have vanished from the destination; restore them with: rhio resync {name}; if they \
             were deleted on purpose, run: rhio confirm-deletes {name}",
            name = shell::operand(subscription.destination())
        );
        let diagnostic = Diagnostic::new(ErrorCode::DeletesHeld, message);
        if subscription.notices.record(EMPTIED_NOTICE, &diagnostic) {
            subscription.status.report_error(&diagnostic);
        }
    }

    /// The health checks of the bucket and of the state stream report their failures.
    fn log_failure(&self, error: &anyhow::Error) {
        let span = self.destination.subscription.status.span();
        debug!(parent: span, %error, "failed to check a sample of the copies; retrying");
    }
}
