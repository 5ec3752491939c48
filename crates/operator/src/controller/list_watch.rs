//! Lists one kind and then watches it, with timeouts and backoff.
//!
//! kube's `watcher` has no timeout for a listing, and reports neither a watch that opens nor one that hangs.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::runtime::watcher::Event;
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::cluster::{Failure, TIMEOUT, within};

/// Bounds the memory of a listing.
const PAGE_SIZE: u32 = 50;
/// The server ends each watch after this time, so a longer silence means a dead connection.
const WATCH_SECONDS: u32 = 60;
const IDLE_TIMEOUT: Duration = TIMEOUT.saturating_add(Duration::from_secs(WATCH_SECONDS as u64));
/// A watch that ends sooner has failed. Only one that lasts this long resets the backoff.
const MIN_WATCH: Duration = Duration::from_secs(1);

/// The next step.
enum State<K> {
    Start,
    List { token: Option<String> },
    Drain { objects: std::vec::IntoIter<K>, token: Option<String> },
    Open,
    Read { events: BoxStream<'static, kube::Result<WatchEvent<K>>>, opened: Instant },
}

pub struct ListWatch<K> {
    api: Api<K>,
    kind: String,
    labels: Option<String>,
    readiness: Readiness,
    state: State<K>,
    /// The resource version that the next watch starts from.
    version: String,
    /// Consecutive failures.
    retries: u32,
}

impl<K: kube::Resource + Clone + DeserializeOwned + Debug + Send + 'static> ListWatch<K> {
    pub fn new(api: Api<K>, kind: String, labels: Option<String>, readiness: Readiness) -> Self {
        readiness.set(&kind, false);
        Self { api, kind, labels, readiness, state: State::Start, version: String::new(), retries: 0 }
    }

    /// The stream never ends.
    pub fn into_stream(self) -> BoxStream<'static, Event<K>> {
        let events = stream::unfold(self, |mut this| async move {
            loop {
                match this.step().await {
                    Ok(Some(event)) => return Some((event, this)),
                    Ok(None) => {}
                    Err(failure) => sleep(this.failed(&failure)).await,
                }
            }
        });
        events.boxed()
    }

    async fn step(&mut self) -> Result<Option<Event<K>>, Failure> {
        let (state, event) = match &mut self.state {
            State::Start => (State::List { token: None }, Some(Event::Init)),
            State::List { token } => {
                let mut params = ListParams::default().limit(PAGE_SIZE);
                params.label_selector = self.labels.clone();
                params.continue_token = token.clone();
                let page = within(TIMEOUT, self.api.list(&params)).await??;
                self.version = page.metadata.resource_version.unwrap_or_default();
                let token = page.metadata.continue_.filter(|token| !token.is_empty());
                (State::Drain { objects: page.items.into_iter(), token }, None)
            }
            State::Drain { objects, token } => match objects.next() {
                Some(object) => return Ok(Some(Event::InitApply(object))),
                None if token.is_some() => (State::List { token: token.take() }, None),
                None => (State::Open, Some(Event::InitDone)),
            },
            State::Open => {
                let mut params = WatchParams::default().timeout(WATCH_SECONDS);
                params.label_selector = self.labels.clone();
                let events = within(TIMEOUT, self.api.watch(&params, &self.version)).await??.boxed();
                self.readiness.set(&self.kind, true);
                (State::Read { events, opened: Instant::now() }, None)
            }
            State::Read { events, opened } => {
                let event = within(IDLE_TIMEOUT, events.next()).await?.transpose()?;
                let has_lasted = opened.elapsed() >= MIN_WATCH;
                if has_lasted && !matches!(event, Some(WatchEvent::Error(_))) {
                    self.retries = 0;
                }
                match event {
                    Some(event) => return self.advance(event),
                    None if has_lasted => (State::Open, None),
                    None => return Err(Failure::new("the API server closed the watch at once".into())),
                }
            }
        };
        self.state = state;
        Ok(event)
    }

    fn advance(&mut self, event: WatchEvent<K>) -> Result<Option<Event<K>>, Failure> {
        let (version, event) = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                (object.resource_version(), Some(Event::Apply(object)))
            }
            WatchEvent::Deleted(object) => (object.resource_version(), Some(Event::Delete(object))),
            WatchEvent::Bookmark(bookmark) => (Some(bookmark.metadata.resource_version), None),
            WatchEvent::Error(status) => return Err(kube::Error::Api(status).into()),
        };
        self.version = version.ok_or_else(|| Failure::new("an event has no resource version".into()))?;
        Ok(event)
    }

    /// Reports a failure, prepares the retry and returns its delay.
    fn failed(&mut self, failure: &Failure) -> Duration {
        let delay = failure.retry_delay(self.retries);
        // Resource versions expire, and a server throttles while it fills its cache.
        let is_routine = self.retries == 0 && (failure.code == Some(410) || failure.is_throttled());
        if !is_routine {
            self.readiness.set(&self.kind, false);
            let error = match failure.code {
                Some(404) => "its CRD is missing; apply the output of 'rhio-operator crd'".to_owned(),
                _ => failure.to_string(),
            };
            warn!(code = "operator_watch_failed", kind = self.kind, error, ?delay, "failed to watch; retrying");
        }
        self.retries = self.retries.saturating_add(1);
        if !failure.is_throttled() {
            // The server may return from an etcd backup, and would then wait silently for our resource version.
            self.state = State::Start;
        } else if matches!(self.state, State::Read { .. }) {
            self.state = State::Open;
        }
        delay
    }
}

/// Whether the operator sees the cluster's changes: which kinds have been listed and are being watched. Clones share
/// their state.
#[derive(Clone, Debug, Default)]
pub struct Readiness(Arc<Mutex<BTreeMap<String, bool>>>);

impl Readiness {
    /// Why the operator is not ready, if it is not.
    pub fn problem(&self) -> Option<String> {
        let kinds = self.0.lock();
        if kinds.is_empty() {
            return Some("starting".into());
        }
        let missing: Vec<_> = kinds.iter().filter(|(_, is_watched)| !**is_watched).map(|it| it.0.as_str()).collect();
        (!missing.is_empty()).then(|| format!("not watching {}; see the log", missing.join(", ")))
    }

    pub(super) fn set(&self, kind: &str, is_watched: bool) {
        self.0.lock().insert(kind.to_owned(), is_watched);
    }
}
