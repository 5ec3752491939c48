//! Reads, pauses and moves applications' durable consumers, for failover between sites. Configurations stay JSON, so
//! that a copy has exactly the original's fields. Names must be valid subject tokens.
//!
//! A consumer is *on standby* while rhio keeps it paused: a copy of one at the primary site, or a demoted one of a site
//! that was the primary. Despite the pause, `inactive_threshold` would delete it, and a push consumer would keep
//! sending heartbeats. So these settings are moved into the consumer's metadata, where they survive the loss of rhio's
//! state. A stream whose `consumer_limits` have a threshold allows no consumer without one. There, a stand-in threshold
//! takes its place, and has to be renewed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rhio_core::subject::Filter;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use thiserror::Error;

use crate::client::Client;
use crate::connection::version;
use crate::fault::ServerFault;
use crate::jetstream;
use crate::jetstream::consumer::ConsumerState;
use crate::jetstream::types::ClusterInfo;
use crate::leader::quorum::Leadership;

/// The first nats-server release with `CONSUMER.RESET`, as error messages name it.
pub const MINIMUM_VERSION: &str = "2.14";
/// The `pause_until` that marks a standby consumer. Unlike metadata, it survives an application's redeclaration.
const STANDBY_UNTIL: &str = "2200-01-01T00:00:00Z";
/// The `inactive_threshold` that the server gives an ephemeral consumer.
const DEFAULT_THRESHOLD_NANOS: u64 = 5_000_000_000;
/// Most consumers of one stream that are listed.
const MAX_LISTED: usize = 16_384;
/// How often a listing starts, if its consumers change too fast between its pages.
const LIST_ATTEMPTS: usize = 3;
const METADATA_KEY: &str = "rhio.suspended";
pub const THRESHOLD: &str = "inactive_threshold";
/// The key of the stand-in threshold among the suspended settings.
const STAND_IN: &str = "stand_in";
/// NATS cannot update these. Flow control requires heartbeats.
const HEARTBEATS: [&str; 2] = ["idle_heartbeat", "flow_control"];
/// The other copied settings that NATS cannot update.
const IMMUTABLE: [&str; 5] = ["ack_policy", "deliver_policy", "max_waiting", "mem_storage", "replay_policy"];

/// Which settings a consumer has in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// All of them.
    Live,
    /// It does not expire. It keeps its heartbeats, because only re-creating it would stop them.
    Demoted,
    /// It does not expire, and sends nothing.
    Copy,
}

impl Mode {
    fn suspends(self, config: &Map<String, Value>) -> &'static [&'static str] {
        match self {
            Self::Live => &[],
            Self::Demoted => &[THRESHOLD],
            // NATS turns heartbeats on for this policy.
            Self::Copy if config.get("ack_policy").is_some_and(|policy| policy == "flow_control") => &[THRESHOLD],
            Self::Copy => &[THRESHOLD, HEARTBEATS[0], HEARTBEATS[1]],
        }
    }
}

#[derive(Debug, Error)]
pub enum ConsumerError {
    /// NATS did not reply, or replied with an error.
    #[error("CONSUMER.{request} failed: {reason}")]
    Request { request: String, reason: String },
    /// Its state is unknown.
    #[error("consumer '{0}' has no leader")]
    NoLeader(String),
    #[error("stream '{0}' has more than {MAX_LISTED} consumers")]
    TooMany(String),
    #[error("the consumers of stream '{0}' change too fast to be listed")]
    Unstable(String),
    #[error("stream '{0}' does not exist")]
    NoStream(String),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ConsumerSnapshot {
    pub name: String,
    /// Its configuration, including the settings that rhio has suspended.
    pub config: Map<String, Value>,
    /// The stream sequence of its ack floor.
    pub ack_floor: u64,
    /// The highest stream sequence delivered.
    pub delivered: u64,
    /// Messages delivered and not acknowledged.
    pub ack_pending: u64,
    /// Messages not delivered yet.
    pub pending: u64,
    /// Open pull requests.
    pub waiting: u64,
    /// Whether rhio has paused it.
    pub is_standby: bool,
    /// Deliveries since it was created or reset. A snapshot that 0.4 has stored lacks it.
    #[serde(default)]
    pub deliveries: u64,
    /// A client subscribes to the delivery subject of this push consumer. An older stored snapshot lacks it.
    #[serde(default)]
    pub is_bound: Option<bool>,
    /// The settings of `config` that are not in effect.
    #[serde(skip)]
    pub suspended: Vec<&'static str>,
    /// The `inactive_threshold` that is in effect in place of the suspended one.
    #[serde(skip)]
    pub stand_in: Option<Duration>,
}

impl ConsumerSnapshot {
    /// The stream sequence up to which it delivers nothing again. The reported ack floor can lag behind that.
    pub fn floor(&self) -> u64 {
        if self.ack_pending == 0 { self.delivered } else { self.ack_floor }
    }

    /// The stream sequence at which it continues.
    pub fn position(&self) -> u64 {
        self.floor().saturating_add(1)
    }

    /// Whether it receives any of these subjects.
    pub fn overlaps(&self, subjects: &Filter) -> bool {
        filters(&self.config).is_some_and(|own| own.is_empty() || own.iter().any(|filter| filter.overlaps(subjects)))
    }

    /// How many messages it has yet to deliver or redeliver.
    pub fn backlog(&self) -> u64 {
        self.pending.saturating_add(self.ack_pending)
    }

    /// Whether it has neither delivered nor passed a message of a stream that starts at sequence `first`.
    pub fn is_unused(&self, first: u64) -> bool {
        self.deliveries == 0 && self.delivered < first.max(1)
    }

    /// Whether an application is waiting for its messages.
    pub fn is_attached(&self) -> bool {
        self.waiting > 0 || self.is_bound == Some(true)
    }

    /// Whether an ephemeral consumer is kept for longer than by default.
    pub fn outlives_client(&self) -> bool {
        self.config.get("inactive_threshold").and_then(Value::as_u64) > Some(DEFAULT_THRESHOLD_NANOS)
    }

    /// Whether its settings are suspended as `mode` requires.
    pub fn is_in(&self, mode: Mode) -> bool {
        match mode {
            Mode::Live => self.suspended.is_empty(),
            _ => mode
                .suspends(&self.config)
                .iter()
                .all(|key| self.suspended.contains(key) || !self.config.contains_key(*key)),
        }
    }

    /// Whether an update can give it these settings. Otherwise it has to be re-created.
    pub fn can_update(&self, config: &Map<String, Value>, mode: Mode) -> bool {
        let keeps = |key: &&str| {
            let current = self.config.get(*key).filter(|_| !self.suspended.contains(key));
            current == config.get(*key).filter(|_| !mode.suspends(config).contains(key))
        };
        HEARTBEATS.iter().chain(&IMMUTABLE).all(keeps)
            && self.config.contains_key("deliver_subject") == config.contains_key("deliver_subject")
    }
}

/// The stand-in that follows the `current` one under a stream's `limit`. NATS restarts a consumer's timer only when its
/// threshold changes, so this alternates between two values that no application uses.
pub fn next_stand_in(limit: Duration, current: Option<Duration>) -> Duration {
    let [first, second] = [1, 2].map(|nanos| limit.saturating_sub(Duration::from_nanos(nanos)));
    if current == Some(first) { second } else { first }
}

/// A duration as JetStream's configurations have it.
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A consumer's filters: empty for all subjects, and `None` if one is invalid.
pub fn filters(config: &Map<String, Value>) -> Option<Vec<Filter>> {
    let several = config.get("filter_subjects").and_then(Value::as_array).into_iter().flatten();
    several.chain(config.get("filter_subject")).map(|filter| Filter::parse(filter.as_str()?).ok()).collect()
}

/// The consumers of a stream, without rhio's own.
#[derive(Debug, Default)]
pub struct Listing {
    /// The durable consumers, by name.
    pub durable: Vec<ConsumerSnapshot>,
    /// The consumers that take acks but have no `durable_name`. Watchers and ordered consumers take none.
    pub ephemeral: Vec<ConsumerSnapshot>,
    /// The consumers without a leader, except those that are known to be ephemeral.
    pub unavailable: Vec<String>,
}

impl ConsumerState {
    /// Fails with the consumer's name unless its leader has heard from a majority so recently (within its lease) that
    /// no successor can have been elected. Any other state can be stale.
    fn into_snapshot(mut self) -> Result<ConsumerSnapshot, String> {
        let is_current = |cluster: &ClusterInfo| {
            let leader = Leadership::of(cluster.replicas.len() + 1, Some(cluster));
            cluster.leader.is_some() && leader.and_then(Leadership::lease).is_some()
        };
        if !self.cluster.as_ref().is_none_or(is_current) {
            return Err(self.name);
        }
        let Suspended { settings, stand_in } = restore(&mut self.config);
        Ok(ConsumerSnapshot {
            is_standby: self.config.get("pause_until").and_then(Value::as_str) == Some(STANDBY_UNTIL),
            suspended: settings,
            stand_in,
            deliveries: self.delivered.consumer_seq,
            name: self.name,
            config: self.config,
            ack_floor: self.ack_floor.stream_seq,
            delivered: self.delivered.stream_seq,
            ack_pending: self.num_ack_pending,
            pending: self.num_pending,
            waiting: self.num_waiting,
            is_bound: Some(self.push_bound),
        })
    }
}

/// Whether the server can move a consumer. The version of another JetStream domain is unknown, and assumed to suffice.
pub fn is_supported(client: &Client) -> bool {
    client.is_remote_domain() || version::is_at_least(&client.server_info().version, (2, 14, 0))
}

/// Whether rhio uses this name for a consumer that reads a publication.
pub fn is_reserved(name: &str) -> bool {
    let hash = name.strip_prefix("reader-").unwrap_or(name).strip_prefix("rhio-");
    hash.is_some_and(|hash| hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Lists a stream's consumers, including every one that exists throughout the call. An unavailable one is no error.
pub async fn listing(client: &Client, stream: &str) -> Result<Listing, ConsumerError> {
    for _ in 0..LIST_ATTEMPTS {
        let Some(Pages { listed, mut missing, mut ephemeral }) = read_pages(client, stream).await? else { continue };
        missing.retain(|name| !listed.contains_key(name));
        let mut listing = Listing::default();
        for (name, info) in listed.into_iter().filter(|(name, _)| !is_reserved(name)) {
            let is_durable = info.config.contains_key("durable_name");
            let takes_acks = info.config.get("ack_policy").is_some_and(|policy| policy != "none");
            match info.into_snapshot() {
                Ok(consumer) if is_durable => listing.durable.push(consumer),
                Ok(consumer) if takes_acks => listing.ephemeral.push(consumer),
                Err(name) if is_durable => listing.unavailable.push(name),
                Ok(_) | Err(_) => {}
            }
            ephemeral.extend((!is_durable).then_some(name));
        }
        client.ephemerals.update(stream, ephemeral, &mut missing);
        listing.unavailable.extend(missing.into_iter().filter(|name| !is_reserved(name)));
        return Ok(listing);
    }
    Err(ConsumerError::Unstable(stream.to_owned()))
}

#[derive(Default)]
struct Pages {
    listed: BTreeMap<String, ConsumerState>,
    /// The consumers that did not respond, and that may be durable.
    missing: BTreeSet<String>,
    /// Those that did not respond, and that are ephemeral.
    ephemeral: BTreeSet<String>,
}

/// NATS pages a sorted list by offset, so a deletion moves a consumer into a page that has been read. The pages
/// therefore overlap. `None` if one shares no consumer with the last, so that others may lie between them.
async fn read_pages(client: &Client, stream: &str) -> Result<Option<Pages>, ConsumerError> {
    let mut pages = Pages::default();
    let mut previous = BTreeSet::new();
    let mut offset = 0_usize;
    loop {
        let page = client.jetstream.list_consumers(stream, offset).await;
        let mut page = page.map_err(|error| match error.fault() {
            ServerFault::Missing => ConsumerError::NoStream(stream.to_owned()),
            _ => failed(format!("LIST.{stream}"), &error),
        })?;
        if page.total > MAX_LISTED {
            return Err(ConsumerError::TooMany(stream.to_owned()));
        }
        let names: BTreeSet<String> = page.names().cloned().collect();
        if offset > 0 && names.is_disjoint(&previous) {
            return Ok(None);
        }
        previous = names;
        pages.ephemeral.extend(page.take_offline_ephemerals());
        pages.missing.extend(page.missing.into_iter().flatten());
        pages.listed.extend(page.consumers.into_iter().flatten().map(|info| (info.name.clone(), info)));
        let size = page.limit.max(1);
        if offset.saturating_add(size) >= page.total {
            return Ok(Some(pages));
        }
        offset += size - size / 8;
    }
}

/// Reads one consumer. Fails if it is missing or has no leader.
pub async fn info(client: &Client, stream: &str, name: &str) -> Result<ConsumerSnapshot, ConsumerError> {
    let state = client.jetstream.consumer_state(stream, name).await;
    let state = state.map_err(|error| failed(format!("INFO.{stream}.{name}"), &error))?;
    state.into_snapshot().map_err(ConsumerError::NoLeader)
}

#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// Creates it on standby. One that exists is not paused or changed, even if the request succeeds.
    Create(&'a Map<String, Value>, Mode),
    /// Creates it without a pause.
    CreateActive(&'a Map<String, Value>),
    /// Replaces its configuration. The server keeps its pause.
    Update(&'a Map<String, Value>, Mode),
    Delete,
    /// Continues at this stream sequence and forgets pending acks. A sequence beyond the end skips future messages.
    Reset(u64),
    /// Puts it on standby. It still accepts acks.
    Pause,
    /// Pauses it as an operator does, until this RFC 3339 time.
    PauseUntil(&'a str),
    Resume,
}

/// Changes a consumer. After a timeout, the change may have been made. `stand_in` replaces a suspended threshold.
pub async fn apply(
    client: &Client,
    stream: &str,
    name: &str,
    change: Change<'_>,
    stand_in: Option<Duration>,
) -> Result<(), ConsumerError> {
    let create = |action: &str, config: Map<String, Value>| {
        ("CREATE", json!({ "stream_name": stream, "action": action, "config": config }))
    };
    let (verb, body) = match change {
        Change::Create(config, mode) => {
            let mut config = suspend(config, mode, stand_in);
            config.insert("pause_until".to_owned(), STANDBY_UNTIL.into());
            create("create", config)
        }
        Change::CreateActive(config) => create("create", config.clone()),
        Change::Update(config, mode) => create("update", suspend(config, mode, stand_in)),
        Change::Delete => ("DELETE", json!({})),
        // Sequence 0 would mean the ack floor.
        Change::Reset(seq) => ("RESET", json!({ "seq": seq.max(1) })),
        Change::Pause => ("PAUSE", json!({ "pause_until": STANDBY_UNTIL })),
        Change::PauseUntil(time) => ("PAUSE", json!({ "pause_until": time })),
        Change::Resume => ("PAUSE", json!({})),
    };
    let changed = client.jetstream.change_consumer(verb, stream, name, &body).await;
    changed.map_err(|error| failed(format!("{verb}.{stream}.{name}"), &error))
}

fn failed(request: String, error: &jetstream::Error) -> ConsumerError {
    ConsumerError::Request { request, reason: error.to_string() }
}

/// The configuration to send to the server.
fn suspend(config: &Map<String, Value>, mode: Mode, stand_in: Option<Duration>) -> Map<String, Value> {
    let mut config = config.clone();
    let mut removed: Map<String, Value> =
        mode.suspends(&config).iter().filter_map(|key| config.remove_entry(*key)).collect();
    if let Some(stand_in) = stand_in.filter(|_| removed.contains_key(THRESHOLD)).map(nanos) {
        config.insert(THRESHOLD.to_owned(), stand_in.into());
        removed.insert(STAND_IN.to_owned(), stand_in.into());
    }
    if !removed.is_empty()
        && let Value::Object(metadata) = config.entry("metadata").or_insert_with(|| Map::new().into())
    {
        metadata.insert(METADATA_KEY.to_owned(), Value::Object(removed).to_string().into());
    }
    config
}

struct Suspended {
    settings: Vec<&'static str>,
    stand_in: Option<Duration>,
}

/// Turns the server's configuration into the application's.
fn restore(config: &mut Map<String, Value>) -> Suspended {
    let stored = config.get_mut("metadata").and_then(Value::as_object_mut).and_then(|it| it.remove(METADATA_KEY));
    let mut values: Map<String, Value> =
        stored.and_then(|stored| serde_json::from_str(stored.as_str()?).ok()).unwrap_or_default();
    let stand_in = values.get(STAND_IN).filter(|it| config.get(THRESHOLD) == Some(*it)).and_then(Value::as_u64);
    if stand_in.is_some() {
        config.remove(THRESHOLD);
    }
    let mut settings = Vec::new();
    for &key in Mode::Copy.suspends(config) {
        if let Some(value) = values.remove(key).filter(|_| !config.contains_key(key)) {
            config.insert(key.to_owned(), value);
            settings.push(key);
        }
    }
    Suspended { settings, stand_in: stand_in.map(Duration::from_nanos) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_consumer_whose_leader_has_lost_its_followers_is_unavailable() {
        let is_available = |silences: [u64; 2]| {
            let replicas =
                silences.map(|secs| json!({"name": "other", "current": true, "active": secs * 1_000_000_000}));
            let info = json!({
                "name": "billing", "config": {}, "ack_floor": {"stream_seq": 1}, "delivered": {"stream_seq": 1},
                "num_ack_pending": 0, "num_pending": 0, "num_waiting": 0, "cluster": {"leader": "a", "replicas": replicas},
            });
            serde_json::from_value::<ConsumerState>(info).unwrap().into_snapshot().is_ok()
        };
        assert_eq!([[1, 1], [1, 8], [5, 8]].map(is_available), [true, true, false]);
    }

    fn object(value: Value) -> Map<String, Value> {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn suspended_settings_are_restored() {
        let original = object(json!({ "inactive_threshold": 40, "idle_heartbeat": 5, "metadata": { "a": "b" } }));
        for (mode, expected) in [(Mode::Live, 0), (Mode::Demoted, 1), (Mode::Copy, 2)] {
            let mut stored = suspend(&original, mode, None);
            assert_eq!(stored.len(), original.len() - expected);
            assert_eq!(restore(&mut stored).settings.len(), expected);
            assert_eq!(stored, original);
        }
    }

    #[test]
    fn heartbeats_that_the_ack_policy_requires_are_not_suspended() {
        let original = object(json!({ "ack_policy": "flow_control", "flow_control": true, "idle_heartbeat": 5 }));
        assert_eq!(suspend(&original, Mode::Copy, None), original);
    }

    #[test]
    fn metadata_restores_no_other_setting() {
        let mut config = object(json!({ "metadata": { METADATA_KEY: r#"{"deliver_subject": "$KV.a.b"}"# } }));
        assert!(restore(&mut config).settings.is_empty());
        assert_eq!(config, object(json!({ "metadata": {} })));
    }
}
