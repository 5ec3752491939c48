//! Renders `/metrics` in Prometheus's text format. `docs/reference/metrics.md` describes each metric.
//!
//! The counters and histograms of [`Metrics`](rhio_router::Metrics) are exported unchanged. All other metrics are
//! derived from the status at each scrape, so that the two agree.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use prometheus::core::Collector;
use prometheus::{CounterVec, GaugeVec, IntCounterVec, Opts, Registry, Result, TextEncoder};
use rhio_api::model::{
    self, ActiveSite, CheckState, CollectionState, ConsumerRole, Direction, EntryState, Kind, Peer, Publication, Role,
    Subscription, Verdict,
};
use rhio_api::times::{epoch_millis, epoch_seconds};
use rhio_router::{ErrorCode, Rejection, Status};

use super::health::is_reached_via_replica;
use super::original;
use super::overview::Overview;
use super::role::RoleState;
use crate::certificate::{EXPIRY_HELP, EXPIRY_METRIC, START_HELP, START_METRIC};
use crate::telemetry::logging;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The names of the labels that identify a publication, and a subscription.
const PUBLICATION: &[&str] = &["kind", "name", "local"];
const SUBSCRIPTION: &[&str] = &["kind", "name", "local", "author"];

/// Collects the metrics of one scrape.
struct Page {
    registry: Registry,
}

impl Page {
    fn add<C: Collector + Clone + 'static>(&self, collector: Result<C>) -> Result<C> {
        let collector = collector?;
        self.registry.register(Box::new(collector.clone()))?;
        Ok(collector)
    }

    fn gauge(&self, name: &str, help: &str, labels: &[&str]) -> Result<GaugeVec> {
        self.add(GaugeVec::new(Opts::new(name, help), labels))
    }

    fn counter(&self, name: &str, help: &str, labels: &[&str]) -> Result<IntCounterVec> {
        self.add(IntCounterVec::new(Opts::new(name, help), labels))
    }

    /// A gauge without labels.
    fn single(&self, name: &str, help: &str, value: f64) -> Result<()> {
        self.gauge(name, help, &[]).map(|gauge| gauge.with_label_values::<&str>(&[]).set(value))
    }

    /// A counter without labels.
    fn total(&self, name: &str, help: &str, count: u64) -> Result<()> {
        self.counter(name, help, &[]).map(|counter| counter.with_label_values::<&str>(&[]).inc_by(count))
    }
}

pub fn render(overview: &Overview) -> Result<String> {
    let page = Page { registry: Registry::new() };
    let status = overview.snapshot();
    let state = overview.role.get();
    node(&page, overview, &overview.health_of(&status))?;
    role(&page, &state)?;
    process(&page)?;
    certificates(&page, overview)?;
    s3_gateway(&page, overview)?;
    // A standby replicates nothing. Zeros, or the counters of its last term, would be mistaken for the node's.
    if state.role == Role::Standby {
        return TextEncoder::new().encode_to_string(&page.registry.gather());
    }
    let forks = status.recent_forks.len() as f64;
    page.single("rhio_forks", "Recently detected log forks (conflicting signed operations)", forks)?;
    if let Some(rate) = overview.rate_limit().and_then(|limit| limit.bytes_per_second) {
        page.single(
            "rhio_send_rate_limit_bytes_per_second",
            "Send rate limit in effect, for all peers together",
            rate as f64,
        )?;
    }
    status.site.as_ref().map_or(Ok(()), |status| site(&page, status))?;
    objects(&page, &status)?;
    patterns(&page, &status.patterns)?;
    let original = original::metrics(&status)?;
    let Status { publications, mut subscriptions, peers: known, .. } = status;
    // Subscriptions can share a bucket, so their `local` label includes the prefix.
    // One without a bucket has only the prefix.
    subscriptions.iter_mut().for_each(|entry| entry.bucket = entry.bucket_path().or_else(|| entry.prefix.clone()));
    published(&page, &publications)?;
    subscription_states(&page, &subscriptions)?;
    subscription_counters(&page, &subscriptions)?;
    consumers(&page, &subscriptions)?;
    lost(&page, &publications, &subscriptions)?;
    peers(&page, &known, &subscriptions)?;
    names(&page, &publications, &subscriptions, &known)?;
    s3(&page, overview)?;
    collections(&page, &overview.collections())?;
    overview.validation().map_or(Ok(()), |status| validation(&page, &status))?;
    let mut families = page.registry.gather();
    families.extend(overview.metrics.registry.gather());
    families.extend(original);
    families.sort_by(|a, b| a.name().cmp(b.name()));
    TextEncoder::new().encode_to_string(&families)
}

fn node(page: &Page, overview: &Overview, health: &model::Health) -> Result<()> {
    let build = page.gauge("rhio_build_info", "Always 1, labelled with the rhio version", &["version"])?;
    build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1.0);
    let info = page.gauge("rhio_node_info", "Always 1, labelled with the node's name", &["peer", "node_name"])?;
    let key = overview.public_key().to_string();
    info.with_label_values(&[model::title(None, &key), &overview.name().unwrap_or_default()]).set(1.0);
    page.single("rhio_ready", "1 if the node is ready", flag(health.ready))?;
    let verdict = page.gauge("rhio_health", "1 for the current health status, 0 for the others", &["status"])?;
    for status in [Verdict::Running, Verdict::Degraded, Verdict::Error] {
        verdict.with_label_values(&[&format!("{status:?}")]).set(flag(status == health.status));
    }
    let problems = page.gauge("rhio_problems", "Current health problems, by error code", &["code"])?;
    // One series always exists, so that the metric is exported before the first problem.
    problems.with_label_values(&[ErrorCode::Internal.code()]).set(0.0);
    for problem in &health.problems {
        problems.with_label_values(&[&problem.code]).inc();
    }
    let checks = page.gauge("rhio_check_ok", "1 if the last health check passed", &["check", "name"])?;
    for (subject, check) in overview.checks.list() {
        checks.with_label_values(&[subject.kind(), &check.name]).set(flag(check.state == CheckState::Ok));
    }
    let nats = overview.nats();
    let connected = nats.as_ref().is_some_and(|client| client.is_connected());
    let connects = nats.map_or(0, |client| client.connects());
    page.single("rhio_nats_connected", "1 while connected to NATS", flag(connected))?;
    page.total("rhio_nats_connects_total", "Connections established to NATS", connects)?;
    let started = epoch_seconds(overview.started);
    page.single("rhio_start_time_seconds", "Process start time, in Unix seconds", started)
}

fn role(page: &Page, state: &RoleState) -> Result<()> {
    let is_active = flag(state.role == Role::Active);
    page.single("rhio_ha_leader", "1 on the leader and without ha.enabled, 0 on a standby", is_active)?;
    page.single("rhio_ha_term", "Latest known term; each new leader increments it", state.term as f64)?;
    page.total("rhio_ha_takeovers_total", "Times this process became the leader", state.takeovers)
}

/// Process metrics from `/proc`. Those that cannot be read are absent.
fn process(page: &Page) -> Result<()> {
    page.add(logging::dropped_lines_metric())?;
    let Ok(me) = procfs::process::Process::myself() else { return Ok(()) };
    if let Ok(stat) = me.stat() {
        let resident = stat.rss * procfs::page_size();
        page.single("rhio_process_resident_memory_bytes", "Resident memory in bytes", resident as f64)?;
        let ticks = (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64;
        let opts = Opts::new("rhio_process_cpu_seconds_total", "User and system CPU time in seconds");
        page.add(CounterVec::new(opts, &[]))?.with_label_values::<&str>(&[]).inc_by(ticks);
    }
    me.fd_count().map_or(Ok(()), |open| page.single("rhio_process_open_fds", "Open file descriptors", open as f64))
}

fn certificates(page: &Page, overview: &Overview) -> Result<()> {
    let start = page.gauge(START_METRIC, START_HELP, &["certificate"])?;
    let expiry = page.gauge(EXPIRY_METRIC, EXPIRY_HELP, &["certificate"])?;
    for (key, validity) in overview.certificates.list() {
        start.with_label_values(&[key]).set(epoch_seconds(validity.not_before));
        expiry.with_label_values(&[key]).set(epoch_seconds(validity.not_after));
    }
    Ok(())
}

fn kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Subject => "subject",
        Kind::Bucket => "bucket",
    }
}

fn flag(is_set: bool) -> f64 {
    if is_set { 1.0 } else { 0.0 }
}

const STATES: [(EntryState, &str); 3] =
    [(EntryState::Starting, "starting"), (EntryState::Active, "active"), (EntryState::Waiting, "waiting")];

/// Error counts by code. One series always exists, so that the metric is exported before the first error.
fn error_counts(errors: &BTreeMap<String, u64>) -> impl Iterator<Item = (&str, u64)> {
    let counts = errors.iter().map(|(code, count)| (code.as_str(), *count));
    [(ErrorCode::Internal.code(), 0)].into_iter().chain(counts)
}

fn published(page: &Page, publications: &[Publication]) -> Result<()> {
    let help = "1 for the current state of a publication, 0 for the others";
    let states = page.gauge("rhio_publication_state", help, &with(PUBLICATION, "state"))?;
    let signed = page.counter("rhio_sealed_messages_total", "Messages or catalog entries signed", PUBLICATION)?;
    let signed_bytes = page.counter("rhio_sealed_bytes_total", "Bytes signed", PUBLICATION)?;
    let operations = page.counter("rhio_sealed_operations_total", "Operations signed and stored", PUBLICATION)?;
    let sent = page.counter("rhio_sent_messages_total", "Messages or catalog entries sent to peers", PUBLICATION)?;
    let sent_bytes = page.counter("rhio_sent_bytes_total", "Bytes sent to peers", PUBLICATION)?;
    let bad = page.counter("rhio_unreplicable_messages_total", "Messages that cannot be replicated", PUBLICATION)?;
    let pending = page.gauge("rhio_publication_pending_messages", "Messages or objects not yet signed", PUBLICATION)?;
    let readers = page.gauge("rhio_publication_readers", "Connected subscribers", PUBLICATION)?;
    let errors =
        page.counter("rhio_publication_troubles_total", "Errors, by error code", &with(PUBLICATION, "code"))?;
    let help = "Time of the last signed operation, in Unix seconds";
    let progress = page.gauge("rhio_publication_last_progress_timestamp_seconds", help, PUBLICATION)?;
    for publication in publications {
        let labels = publication_labels(publication);
        for (state, name) in STATES {
            states.with_label_values(&with(&labels, name)).set(flag(publication.state == state));
        }
        signed.with_label_values(&labels).inc_by(publication.sealed.messages);
        signed_bytes.with_label_values(&labels).inc_by(publication.sealed.bytes);
        operations.with_label_values(&labels).inc_by(publication.sealed_operations);
        sent.with_label_values(&labels).inc_by(publication.sent.messages);
        sent_bytes.with_label_values(&labels).inc_by(publication.sent.bytes);
        if let Some(unreplicable) = publication.unreplicable {
            bad.with_label_values(&labels).inc_by(unreplicable);
        }
        set_known(&pending, &labels, publication.lag.messages.or(publication.lag.objects).map(|n| n as f64));
        for (code, count) in error_counts(&publication.errors.troubles) {
            errors.with_label_values(&with(&labels, code)).inc_by(count);
        }
        readers.with_label_values(&labels).set(publication.readers.len() as f64);
        set_time(&progress, &labels, publication.last_progress.as_deref());
    }
    Ok(())
}

/// Lost messages. A reason with an unknown count is absent; the upper bound is always exported.
fn lost(page: &Page, publications: &[Publication], subscriptions: &[Subscription]) -> Result<()> {
    let by_reason = "Messages lost, by reason";
    let at_most = "Upper bound on messages lost for any reason";
    let split = |name: &str, labels: &[&str]| page.counter(name, by_reason, labels);
    let lost = split("rhio_publication_lost_messages_total", &with(PUBLICATION, "reason"))?;
    let bound = page.gauge("rhio_publication_lost_messages_at_most", at_most, PUBLICATION)?;
    for publication in publications {
        let labels = publication_labels(publication);
        bound.with_label_values(&labels).set(publication.losses.at_most as f64);
        for (reason, count) in reasons(publication.losses) {
            lost.with_label_values(&with(&labels, reason)).inc_by(count);
        }
    }
    let lost = split("rhio_subscription_lost_messages_total", &with(SUBSCRIPTION, "reason"))?;
    let bound = page.gauge("rhio_subscription_lost_messages_at_most", at_most, SUBSCRIPTION)?;
    for subscription in subscriptions {
        let labels = labels(subscription);
        bound.with_label_values(&labels).set(subscription.losses.at_most as f64);
        for (reason, count) in reasons(subscription.losses) {
            lost.with_label_values(&with(&labels, reason)).inc_by(count);
        }
    }
    Ok(())
}

fn reasons(losses: model::Losses) -> impl Iterator<Item = (&'static str, u64)> {
    let all = [
        ("gone-before-signing", losses.gone_before_signing),
        ("gone-before-fetching", losses.gone_before_fetching),
        ("not-replicable", losses.not_replicable),
    ];
    all.into_iter().filter_map(|(reason, count)| Some((reason, count?)))
}

/// A publication's labels: its kind, name, and local stream or bucket.
fn publication_labels(publication: &Publication) -> [&str; 3] {
    let local = publication.stream.as_ref().or(publication.bucket.as_ref()).map_or("", String::as_str);
    [kind(publication.kind), publication.name.as_str(), local]
}

/// A subscription's labels: its kind, name, local stream or bucket, and author.
fn labels(subscription: &Subscription) -> [&str; 4] {
    let local = subscription.stream.as_ref().or(subscription.bucket.as_ref()).map_or("", String::as_str);
    // An author that has not joined has no key yet, and its name keeps the series apart.
    let author = subscription.author.get(..10).unwrap_or_else(|| subscription.author_title());
    [kind(subscription.kind), subscription.name.as_str(), local, author]
}

fn with<'a>(labels: &[&'a str], last: &'a str) -> Vec<&'a str> {
    [labels, &[last]].concat()
}

fn subscription_states(page: &Page, subscriptions: &[Subscription]) -> Result<()> {
    let help = "1 for the current state of a subscription, 0 for the others";
    let states = page.gauge("rhio_subscription_state", help, &with(SUBSCRIPTION, "state"))?;
    let paused = page.gauge("rhio_subscription_paused", "1 while an operator has paused it", SUBSCRIPTION)?;
    let known = page.gauge("rhio_subscription_lag_known", "1 if the lag is known", SUBSCRIPTION)?;
    let messages = page.gauge("rhio_subscription_lag_messages", "Messages not yet replicated", SUBSCRIPTION)?;
    let objects = page.gauge("rhio_subscription_lag_objects", "Object changes not yet replicated", SUBSCRIPTION)?;
    let bytes = page.gauge("rhio_subscription_lag_bytes", "Bytes not yet replicated", SUBSCRIPTION)?;
    let help = "Upper bound on the age of the oldest unreplicated item";
    let seconds = page.gauge("rhio_subscription_lag_seconds", help, SUBSCRIPTION)?;
    let held = page.gauge(
        "rhio_subscription_held_deletes",
        "1 while a mass delete or overwrite waits to be confirmed",
        SUBSCRIPTION,
    )?;
    let help = "Objects that are held back for lack of a valid verdict";
    let held_back = page.gauge("rhio_subscription_held_back_objects", help, &with(SUBSCRIPTION, "verdict"))?;
    let help = "Time of the last write, in Unix seconds";
    let progress = page.gauge("rhio_subscription_last_progress_timestamp_seconds", help, SUBSCRIPTION)?;
    for subscription in subscriptions {
        let labels = labels(subscription);
        for (state, name) in STATES.into_iter().chain([(EntryState::Paused, "paused")]) {
            states.with_label_values(&with(&labels, name)).set(flag(subscription.state == state));
        }
        paused.with_label_values(&labels).set(flag(subscription.state == EntryState::Paused));
        let lag = &subscription.lag;
        known.with_label_values(&labels).set(flag(lag.messages.or(lag.objects).is_some()));
        set_known(&messages, &labels, lag.messages.map(|n| n as f64));
        set_known(&objects, &labels, lag.objects.map(|n| n as f64));
        set_known(&bytes, &labels, lag.bytes.map(|n| n as f64));
        set_known(&seconds, &labels, lag.seconds);
        held.with_label_values(&labels).set(flag(subscription.held_deletes));
        if subscription.kind == Kind::Bucket {
            let held = subscription.held_back.unwrap_or_default();
            held_back.with_label_values(&with(&labels, "undecided")).set(held.undecided as f64);
            held_back.with_label_values(&with(&labels, "invalid")).set(held.invalid as f64);
        }
        set_time(&progress, &labels, subscription.last_progress.as_deref());
    }
    Ok(())
}

fn subscription_counters(page: &Page, subscriptions: &[Subscription]) -> Result<()> {
    let counter = |name: &str, help: &str| page.counter(name, help, SUBSCRIPTION);
    let verified = counter("rhio_verified_messages_total", "Messages or catalog entries verified")?;
    let verified_bytes = counter("rhio_verified_bytes_total", "Bytes verified")?;
    let applied = counter("rhio_applied_messages_total", "Messages or objects durably stored")?;
    let applied_bytes = counter("rhio_applied_bytes_total", "Bytes durably stored")?;
    let gone = counter("rhio_gone_messages_total", "Messages discarded by the source stream before replication")?;
    let restarts = counter("rhio_subscription_restarts_total", "Restarts of a stalled subscription")?;
    let split = |name: &str, help: &str, by: &'static str| page.counter(name, help, &with(SUBSCRIPTION, by));
    let refused = split("rhio_refused_total", "Rejections of data from the publisher, by reason", "reason")?;
    let errors = split("rhio_subscription_troubles_total", "Errors, by error code", "code")?;
    for subscription in subscriptions {
        let labels = labels(subscription);
        verified.with_label_values(&labels).inc_by(subscription.verified.messages);
        verified_bytes.with_label_values(&labels).inc_by(subscription.verified.bytes);
        applied.with_label_values(&labels).inc_by(subscription.applied.messages);
        applied_bytes.with_label_values(&labels).inc_by(subscription.applied.bytes);
        restarts.with_label_values(&labels).inc_by(subscription.restarts);
        if let Some(count) = subscription.gone {
            gone.with_label_values(&labels).inc_by(count);
        }
        for (_, reason) in Rejection::ALL {
            let count = subscription.refused_by_reason.get(reason).copied().unwrap_or_default();
            refused.with_label_values(&with(&labels, reason)).inc_by(count);
        }
        for (code, count) in error_counts(&subscription.errors.troubles) {
            errors.with_label_values(&with(&labels, code)).inc_by(count);
        }
    }
    Ok(())
}

fn site(page: &Page, site: &model::Site) -> Result<()> {
    let roles = page.gauge("rhio_site_role", "1 for the role of the site's mirrored streams", &["role"])?;
    for role in model::SiteRole::ALL {
        roles.with_label_values(&[role.as_str()]).set(flag(role == site.role));
    }
    if let Some(is_ready) = site.ready {
        page.single("rhio_site_ready", "1 if this standby site could take over", flag(is_ready))?;
    }
    let help = "How many seconds of writes a forced move to this standby site would lose";
    site.seconds_at_risk.map_or(Ok(()), |seconds| page.single("rhio_site_at_risk_seconds", help, seconds))
}

/// Peers choose the names of consumers, so those are not labels.
fn consumers(page: &Page, subscriptions: &[Subscription]) -> Result<()> {
    let roles = page.gauge("rhio_consumers", "Selected durable consumers, by role", &with(SUBSCRIPTION, "role"))?;
    let help = "Selected durable consumers, by the site at which they deliver messages";
    let active = page.gauge("rhio_consumers_active", help, &with(SUBSCRIPTION, "site"))?;
    let ready = page.gauge("rhio_subscription_standby_ready", "1 if the standby could take over", SUBSCRIPTION)?;
    let help = "Age of the oldest position of a following consumer";
    let age = page.gauge("rhio_consumer_position_age_seconds", help, SUBSCRIPTION)?;
    // A selection that matches nothing has no consumers, and is not ready.
    for subscription in subscriptions.iter().filter(|it| !it.consumers.is_empty() || it.standby_ready.is_some()) {
        let labels = labels(subscription);
        set_known(&ready, &labels, subscription.standby_ready.map(flag));
        for site in ActiveSite::ALL {
            let count = subscription.consumers.iter().filter(|one| one.active == site).count();
            active.with_label_values(&with(&labels, site.as_str())).set(count as f64);
        }
        let in_role = |role: ConsumerRole| subscription.consumers.iter().filter(move |one| one.role == role);
        for role in ConsumerRole::ALL {
            roles.with_label_values(&with(&labels, role.as_str())).set(in_role(role).count() as f64);
        }
        let oldest = in_role(ConsumerRole::Following).filter_map(|one| one.age_seconds).max();
        set_known(&age, &labels, oldest.map(|seconds| seconds as f64));
    }
    Ok(())
}

fn peers(page: &Page, peers: &[Peer], subscriptions: &[Subscription]) -> Result<()> {
    let known = peers.iter().filter(|peer| peer.configured);
    page.single("rhio_peers_known", "Configured peers", known.count() as f64)?;
    let connected = peers.iter().filter(|peer| peer.connected).count() as f64;
    page.single("rhio_peers_connected", "Connected peers", connected)?;
    let is_connected = page.gauge("rhio_peer_connected", "1 while connected to the peer", &["peer"])?;
    let wanted = page.gauge("rhio_peer_wanted", "1 if this node maintains a connection to the peer", &["peer"])?;
    let rtt = page.gauge("rhio_peer_round_trip_seconds", "Round-trip time of the current connection", &["peer"])?;
    let relayed = page.gauge("rhio_peer_relayed", "1 while the connection is relayed", &["peer"])?;
    let skew = page.gauge("rhio_peer_clock_skew_seconds", "The peer's clock minus this node's", &["peer"])?;
    let metered = page.gauge("rhio_peer_metered", "1 while the connection is metered", &["peer"])?;
    let loss = page.gauge("rhio_peer_loss_ratio", "Fraction of packets sent to the peer that were lost", &["peer"])?;
    let path = page.gauge("rhio_peer_path_bytes_per_second", "Estimated bandwidth to the peer", &["peer"])?;
    let received =
        page.counter("rhio_peer_received_bytes_total", "UDP payload bytes received from the peer", &["peer"])?;
    let sent = page.counter("rhio_peer_sent_bytes_total", "UDP payload bytes sent to the peer", &["peer"])?;
    let saved =
        page.counter("rhio_peer_saved_bytes_total", "Bytes that the peer did not have to send", &["peer", "method"])?;
    let connects = page.counter("rhio_peer_connects_total", "Connections established with the peer", &["peer"])?;
    // In an open network, unknown peers could create any number of series.
    for peer in peers.iter().filter(|peer| peer.configured) {
        let label = [peer.public_key.get(..10).unwrap_or_default()];
        is_connected.with_label_values(&label).set(flag(peer.connected));
        let is_forwarded = !peer.connected && is_reached_via_replica(peer, subscriptions);
        wanted.with_label_values(&label).set(flag(peer.wanted && !is_forwarded));
        set_known(&rtt, &label, peer.round_trip_seconds);
        set_known(&relayed, &label, peer.path.map(|kind| flag(kind == model::Way::Relayed)));
        set_known(&skew, &label, peer.clock_skew_seconds);
        set_known(&metered, &label, peer.metered.map(flag));
        set_known(&loss, &label, peer.loss);
        set_known(&path, &label, peer.path_bytes_per_second.map(|rate| rate as f64));
        received.with_label_values(&label).inc_by(peer.received_bytes);
        sent.with_label_values(&label).inc_by(peer.sent_bytes);
        for (method, bytes) in peer.saved_bytes.by_method() {
            saved.with_label_values(&[label[0], method]).inc_by(bytes);
        }
        connects.with_label_values(&label).inc_by(peer.connects);
    }
    Ok(())
}

/// Info metrics, which add names to the other series by a join. A missing name is empty.
fn names(page: &Page, publications: &[Publication], subscriptions: &[Subscription], peers: &[Peer]) -> Result<()> {
    let info = |name: &str, labels: &[&str], names: &[&str]| {
        page.gauge(name, "Always 1, labelled with the configured names", &[labels, names].concat())
    };
    let gauge = info("rhio_publication_info", PUBLICATION, &["label"])?;
    for entry in publications {
        gauge.with_label_values(&with(&publication_labels(entry), entry.label.as_deref().unwrap_or_default())).set(1.0);
    }
    let gauge = info("rhio_subscription_info", SUBSCRIPTION, &["label", "author_name"])?;
    for entry in subscriptions {
        let names = [&entry.label, &entry.author_name].map(|name| name.as_deref().unwrap_or_default());
        gauge.with_label_values(&[&labels(entry)[..], &names].concat()).set(1.0);
    }
    let gauge = info("rhio_peer_info", &["peer"], &["peer_name"])?;
    for peer in peers.iter().filter(|peer| peer.configured) {
        let labels = [model::title(None, &peer.public_key), peer.name.as_deref().unwrap_or_default()];
        gauge.with_label_values(&labels).set(1.0);
    }
    Ok(())
}

/// Patterns of one section that share a name are added up.
fn patterns(page: &Page, patterns: &[model::Pattern]) -> Result<()> {
    let help = "Streams, buckets or subjects that a pattern selects, by state";
    let matches = page.gauge("rhio_pattern_matches", help, &["pattern", "section", "state"])?;
    for pattern in patterns {
        for state in model::MatchState::ALL {
            let labels = [pattern.name.as_str(), pattern.section.as_str(), state.as_str()];
            matches.with_label_values(&labels).add(pattern.in_state(state).count() as f64);
        }
    }
    Ok(())
}

fn objects(page: &Page, status: &Status) -> Result<()> {
    let objects = page.gauge("rhio_bucket_objects", "Objects of a published bucket with a known hash", &["local"])?;
    let bytes = page.gauge("rhio_bucket_bytes", "Total size of a published bucket's hashed objects", &["local"])?;
    let running = page.gauge("rhio_transfers_running", "Object transfers in progress", &["direction"])?;
    for (direction, name) in [(Direction::Import, "import"), (Direction::Send, "send"), (Direction::Receive, "receive")]
    {
        let count = status.transfers.iter().filter(|transfer| transfer.direction == direction).count();
        running.with_label_values(&[name]).set(count as f64);
    }
    for publication in &status.publications {
        let Some(bucket) = status.buckets.get(&publication.id) else { continue };
        objects.with_label_values(&[&publication.name]).set(bucket.objects.messages as f64);
        bytes.with_label_values(&[&publication.name]).set(bucket.objects.bytes as f64);
    }
    Ok(())
}

/// Absent without an S3 server.
fn s3(page: &Page, overview: &Overview) -> Result<()> {
    let Some(stats) = overview.running().and_then(|running| running.router.s3_stats()) else { return Ok(()) };
    let requests = page.counter("rhio_s3_requests_total", "S3 requests sent, retries included", &["operation"])?;
    for (operation, count) in &stats.requests {
        requests.with_label_values(&[operation]).inc_by(*count);
    }
    page.total("rhio_s3_retries_total", "S3 requests repeated after a transient error", stats.retries)?;
    page.total("rhio_s3_throttled_total", "S3 responses that asked for a lower request rate", stats.throttled)?;
    let limit = stats.concurrency_limit as f64;
    page.single("rhio_s3_concurrency_limit", "S3 requests allowed in flight; throttling lowers it", limit)
}

/// Absent without the gateway. Each replica counts its own clients, and only the leader has a cache.
fn s3_gateway(page: &Page, overview: &Overview) -> Result<()> {
    if overview.s3_gateway().is_none() {
        return Ok(());
    }
    let traffic = &overview.gateway_traffic;
    let requests = page.counter("rhio_s3_gateway_requests_total", "S3 gateway requests", &["operation", "status"])?;
    // One series exists before the first request.
    requests.with_label_values(&["GetObject", "200"]).inc_by(0);
    let counts = traffic.requests.lock().clone();
    for ((operation, status), count) in counts {
        requests.with_label_values(&[operation, status.to_string().as_str()]).inc_by(count);
    }
    let sent_bytes = traffic.sent_bytes.load(Ordering::Relaxed);
    page.total("rhio_s3_gateway_sent_bytes_total", "Object content sent to S3 clients", sent_bytes)?;
    let Some(running) = overview.leading() else { return Ok(()) };
    let cache = running.router.cache_stats();
    page.total("rhio_s3_gateway_cache_hit_bytes_total", "Content read from the block cache", cache.hit_bytes)?;
    page.total("rhio_s3_gateway_cache_miss_bytes_total", "Content that the block cache lacked", cache.miss_bytes)?;
    page.single("rhio_s3_gateway_cache_bytes", "Size of the block cache", cache.bytes as f64)
}

fn collections(page: &Page, collections: &[model::CollectionStatus]) -> Result<()> {
    let gauge = |name: &str, help: &str| page.gauge(name, help, &["collection"]);
    let counter = |name: &str, help: &str| page.counter(name, help, &["collection"]);
    let per_member = |name: &str, help: &str| page.gauge(name, help, &["collection", "peer"]);
    let help = "1 for the current state of a collection, 0 for the others";
    let states = page.gauge("rhio_collection_state", help, &["collection", "state"])?;
    let entities = gauge("rhio_collection_entities", "Entities that exist")?;
    let hidden = gauge("rhio_collection_hidden_entities", "Entities whose writes all break the schema")?;
    let history_bytes = gauge("rhio_collection_history_bytes", "Size of the delta stream")?;
    let history_max_bytes = gauge("rhio_collection_history_max_bytes", "Size at which a limit refuses writes")?;
    let history_subjects = gauge("rhio_collection_history_subjects", "Subjects of the delta stream")?;
    let deltas = gauge("rhio_collection_deltas", "Distinct deltas that count")?;
    let rejected = gauge("rhio_collection_rejected_deltas", "Stored deltas that do not count")?;
    let writes = counter("rhio_collection_writes_total", "Local writes")?;
    let rebuilds = counter("rhio_collection_rebuilds_total", "Rebuilds of the view")?;
    let mismatch = per_member("rhio_collection_member_mismatch", "1 while the member's definition differs")?;
    let missing = per_member("rhio_collection_member_missing_deltas", "Deltas that only the member has")?;
    for collection in collections {
        let name = collection.name.as_str();
        for state in CollectionState::ALL {
            states.with_label_values(&[name, state.name()]).set(flag(collection.state == state));
        }
        entities.with_label_values(&[name]).set(collection.entities as f64);
        hidden.with_label_values(&[name]).set(collection.hidden as f64);
        set_known(&history_bytes, &[name], collection.history_bytes.map(|n| n as f64));
        set_known(&history_max_bytes, &[name], collection.history_max_bytes.map(|n| n as f64));
        set_known(&history_subjects, &[name], collection.history_subjects.map(|n| n as f64));
        deltas.with_label_values(&[name]).set(collection.deltas as f64);
        rejected.with_label_values(&[name]).set(collection.rejected as f64);
        writes.with_label_values(&[name]).inc_by(collection.writes);
        rebuilds.with_label_values(&[name]).inc_by(collection.rebuilds);
        for member in &collection.members {
            let labels = [name, member.public_key.as_ref().map_or(member.name.as_str(), |key| model::title(None, key))];
            let differs = member.code.as_deref() == Some(ErrorCode::CollectionMismatch.code());
            mismatch.with_label_values(&labels).set(flag(differs));
            missing.with_label_values(&labels).set(member.missing as f64);
        }
    }
    Ok(())
}

fn validation(page: &Page, status: &model::ValidationStatus) -> Result<()> {
    page.total("rhio_validation_votes_total", "Validator replies recorded as votes", status.recorded)?;
    page.total("rhio_validation_failures_total", "Validator requests that gave no vote", status.failures)?;
    page.single("rhio_validation_pending_objects", "Objects that wait for the validator", status.pending as f64)
}

/// An unknown value has no series.
fn set_known(gauge: &GaugeVec, labels: &[&str], value: Option<f64>) {
    if let Some(value) = value {
        gauge.with_label_values(labels).set(value);
    }
}

fn set_time(gauge: &GaugeVec, labels: &[&str], at: Option<&str>) {
    set_known(gauge, labels, at.and_then(epoch_millis).map(|millis| millis as f64 / 1e3));
}
