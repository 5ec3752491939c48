//! Health checks of the node's dependencies. They run in the background, so a health request sends no request of its
//! own and gets a recent result.
//!
//! S3 requests may be billed, so a healthy bucket's check reuses a recent listing until any request to that bucket fails.
//! With many streams, a stream's check likewise reuses a recent poll.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use parking_lot::RwLock;
use rhio_api::model::{Check, CheckState};
use rhio_api::times::rfc3339;
use rhio_nats::client::Client;
use rhio_nats::client::inspector::AccountInspector;
use rhio_nats::connection::idle::idle_interval;
use rhio_nats::state::StateStore;
use rhio_objects_proto::publisher::polling;
use rhio_router::{BucketUse, Buckets, Diagnostic, ErrorCode, LastError};

use super::s3_retries::RetryTracker;

const INTERVAL: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(3);
/// An older result is reported as unknown, because the checking task must be stuck.
const MAX_AGE: Duration = Duration::from_secs(20);
const MAX_IN_FLIGHT: usize = 32;

/// A dependency that is checked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Nats,
    State,
    /// The UDP port.
    Network,
    Stream(String),
    Bucket(String),
}

impl Subject {
    /// Its `check` label in metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Nats => "nats",
            Self::State => "state",
            Self::Network => "network",
            Self::Stream(_) => "stream",
            Self::Bucket(_) => "bucket",
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Probe {
    ok: Option<bool>,
    error: Option<LastError>,
    at: Option<SystemTime>,
    /// The same on the monotonic clock, so that setting the system's clock neither ages a result nor renews it.
    checked: Option<tokio::time::Instant>,
    /// What a bucket is checked for.
    uses: Vec<BucketUse>,
    /// The uses have changed since the last check.
    has_new_uses: bool,
    /// A subscription creates this stream or bucket.
    is_creatable: bool,
}

impl Probe {
    fn awaits_creation(&self) -> bool {
        let cause = self.error.as_ref().map(|error| error.diagnostic.error_code());
        self.is_creatable
            && self.ok == Some(false)
            && matches!(cause, Some(ErrorCode::StreamMissing | ErrorCode::BucketMissing))
    }
}

/// The latest result of each check. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Checks {
    probes: Arc<RwLock<BTreeMap<Subject, Probe>>>,
    names: Arc<RwLock<BTreeMap<Subject, String>>>,
    s3_retries: Arc<RwLock<Option<Diagnostic>>>,
}

impl Checks {
    /// Sets the streams and buckets to check, besides NATS, the state stream and the network. Drops the results of any
    /// others.
    pub fn expect(&self, streams: BTreeSet<String>, buckets: BTreeMap<String, Vec<BucketUse>>) {
        let mut probes = self.probes.write();
        let streams = streams.into_iter().map(Subject::Stream);
        let named = streams.chain(buckets.keys().cloned().map(Subject::Bucket));
        let wanted: BTreeSet<Subject> = named.chain([Subject::Nats, Subject::State, Subject::Network]).collect();
        probes.retain(|subject, _| wanted.contains(subject));
        for subject in wanted {
            probes.entry(subject).or_default();
        }
        for (name, uses) in buckets {
            let probe = probes.entry(Subject::Bucket(name)).or_default();
            probe.has_new_uses |= probe.uses != uses;
            probe.uses = uses;
        }
    }

    /// Marks the expected streams and buckets that a subscription creates. While one is missing, it has no result and the
    /// subscription reports why. Creation needs the author, which may be unable to reach an unready node.
    pub fn set_creatable(&self, creatable: &BTreeSet<Subject>) {
        for (subject, probe) in self.probes.write().iter_mut() {
            probe.is_creatable = creatable.contains(subject);
        }
    }

    /// Gives NATS, the state stream or the network a name.
    pub fn name(&self, subject: Subject, name: String) {
        self.names.write().insert(subject, name);
    }

    pub fn record(&self, subject: &Subject, result: Result<(), Diagnostic>) {
        let mut probes = self.probes.write();
        // A reload may have removed it while it was checked.
        let Some(probe) = probes.get_mut(subject) else { return };
        let now = SystemTime::now();
        probe.ok = Some(result.is_ok());
        probe.at = Some(now);
        probe.checked = Some(tokio::time::Instant::now());
        if let Err(diagnostic) = result {
            probe.error = Some(LastError { diagnostic, at: now });
        }
    }

    pub fn list(&self) -> Vec<(Subject, Check)> {
        let probes = self.probes.read();
        let names = self.names.read();
        let check = |(subject, probe): (&Subject, &Probe)| {
            let name = match subject {
                Subject::Stream(name) | Subject::Bucket(name) => name.clone(),
                other => names.get(other).cloned().unwrap_or_else(|| other.kind().to_owned()),
            };
            let stale = probe.checked.is_some_and(|checked| checked.elapsed() > MAX_AGE);
            let state = match probe.ok {
                Some(true) if !stale => CheckState::Ok,
                Some(false) if !stale => CheckState::Failing,
                _ => CheckState::Unknown,
            };
            let check = Check {
                name,
                state,
                last_error: probe.error.as_ref().map(|error| error.diagnostic.to_string()),
                last_error_code: probe.error.as_ref().map(|error| error.diagnostic.code().to_owned()),
                last_error_at: probe.error.as_ref().map(|error| rfc3339(error.at)),
                last_checked: probe.at.map(rfc3339),
            };
            (subject.clone(), check)
        };
        probes.iter().filter(|(_, probe)| !probe.awaits_creation()).map(check).collect()
    }

    /// The problem while the S3 client keeps retrying. A failing bucket check reports the same cause, and takes precedence.
    pub fn s3_retries(&self) -> Option<Diagnostic> {
        let probes = self.probes.read();
        let is_failing = probes.values().any(|probe| !probe.uses.is_empty() && probe.ok == Some(false));
        self.s3_retries.read().clone().filter(|_| !is_failing)
    }

    /// What to check a bucket for, and whether its last check passed for the same.
    fn begin_bucket_check(&self, subject: &Subject) -> (Vec<BucketUse>, bool) {
        let mut probes = self.probes.write();
        let Some(probe) = probes.get_mut(subject) else { return Default::default() };
        (probe.uses.clone(), !std::mem::take(&mut probe.has_new_uses) && probe.ok == Some(true))
    }
}

/// The clients through which a leader and a standby alike run the checks.
pub struct Dependencies {
    pub client: Client,
    pub state: Arc<StateStore>,
    pub buckets: Buckets,
    pub poll_interval: Option<Duration>,
}

/// Runs the checks until dropped.
pub async fn run(dependencies: Dependencies, checks: Checks) {
    let mut tick = tokio::time::interval(INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut retries = RetryTracker::default();
    loop {
        let problem =
            dependencies.buckets.stats().and_then(|stats| retries.sample(&stats, tokio::time::Instant::now()));
        *checks.s3_retries.write() = problem;
        tick.tick().await;
        check_all(&dependencies, &checks).await;
    }
}

async fn check_all(dependencies: &Dependencies, checks: &Checks) {
    let subjects: Vec<Subject> = checks.probes.read().keys().cloned().collect();
    // A standby has no pollers, so the streams count too.
    let streams = subjects.iter().filter(|subject| matches!(subject, Subject::Stream(_))).count();
    let interval = idle_interval(streams).max(dependencies.client.idle_interval());
    let stream_max_age = if interval.is_zero() { interval } else { interval + INTERVAL };
    for batch in subjects.chunks(MAX_IN_FLIGHT) {
        join_all(batch.iter().map(|subject| async {
            let probe = tokio::time::timeout(TIMEOUT, probe(dependencies, checks, subject, stream_max_age));
            let result = probe.await.unwrap_or_else(|_| Err(timeout_error(dependencies, subject)));
            checks.record(subject, result);
        }))
        .await;
    }
}

fn timeout_error(dependencies: &Dependencies, subject: &Subject) -> Diagnostic {
    let cause = match subject {
        Subject::Nats | Subject::State | Subject::Stream(_) => ErrorCode::NatsTimeout,
        Subject::Bucket(_) => ErrorCode::BucketUnavailable,
        Subject::Network => ErrorCode::NoSocket,
    };
    let retry = dependencies.buckets.stats().and_then(|stats| stats.last_retry);
    let is_bucket = matches!(subject, Subject::Bucket(_));
    let retry = retry.filter(|(at, _)| is_bucket && at.elapsed().is_ok_and(|age| age <= TIMEOUT));
    let retry = retry.map(|(_, error)| format!("; last error: {error}")).unwrap_or_default();
    Diagnostic::new(cause, format!("health check timed out after {} s{retry}", TIMEOUT.as_secs()))
}

async fn probe(
    dependencies: &Dependencies,
    checks: &Checks,
    subject: &Subject,
    stream_max_age: Duration,
) -> Result<(), Diagnostic> {
    match subject {
        // The check of the state stream covers JetStream.
        Subject::Nats => connected(dependencies),
        Subject::State => {
            connected(dependencies)?;
            let result = dependencies.state.check_available().await;
            if result.is_err() {
                // On an idle node nothing else recreates a deleted stream. The next check reports what still fails.
                let _ = Box::pin(dependencies.state.ensure()).await;
            }
            result.map_err(|error| (&error).into())
        }
        Subject::Network => Ok(()),
        Subject::Stream(name) => {
            connected(dependencies)?;
            let found = AccountInspector::new(&dependencies.client, TIMEOUT).check_stream(name, stream_max_age).await;
            found.map_err(|error| (&error).into())
        }
        Subject::Bucket(name) => {
            let (uses, has_passed) = checks.begin_bucket_check(subject);
            let max_age = has_passed.then(|| polling::max_check_age(dependencies.poll_interval));
            dependencies.buckets.check(name, &uses, max_age).await
        }
    }
}

/// Fails at once without a connection, because a request would wait for one.
fn connected(dependencies: &Dependencies) -> Result<(), Diagnostic> {
    if dependencies.client.is_connected() {
        return Ok(());
    }
    Err(match dependencies.client.auth_error() {
        Some(message) => Diagnostic::new(ErrorCode::NatsCredentials, message),
        None => Diagnostic::new(ErrorCode::NatsLost, "not connected to NATS"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_result_expires_although_the_system_clock_does_not_advance() {
        let checks = Checks::default();
        checks.expect(BTreeSet::new(), BTreeMap::new());
        checks.record(&Subject::Nats, Ok(()));
        assert_eq!(checks.list()[0].1.state, CheckState::Ok);
        tokio::time::advance(MAX_AGE + INTERVAL).await;
        assert_eq!(checks.list()[0].1.state, CheckState::Unknown);
    }

    #[test]
    fn a_result_is_kept_while_it_is_expected() {
        let checks = Checks::default();
        let stream = Subject::Stream("s".to_owned());
        checks.record(&stream, Ok(()));
        assert!(checks.list().is_empty(), "an unexpected result is dropped");
        checks.expect(["s".to_owned()].into(), BTreeMap::new());
        let state = |checks: &Checks| checks.list().into_iter().find(|(s, _)| *s == stream).map(|(_, c)| c.state);
        assert_eq!(state(&checks), Some(CheckState::Unknown));
        checks.record(&stream, Err(Diagnostic::new(ErrorCode::StreamMissing, "gone")));
        assert_eq!(state(&checks), Some(CheckState::Failing));
        checks.record(&stream, Ok(()));
        let (_, check) = checks.list().into_iter().find(|(s, _)| *s == stream).unwrap();
        assert_eq!((check.state, check.last_error.as_deref()), (CheckState::Ok, Some("gone")));
        checks.expect(BTreeSet::new(), BTreeMap::new());
        assert_eq!(state(&checks), None);
    }
}
