//! Describes the configuration in effect: in the log, and as health checks.

use std::collections::BTreeMap;
use std::path::Path;

use rhio_config::{Access, Config};
use rhio_core::id::PublicKey;
use rhio_router::BucketUse;
use tracing::{info, warn};

use super::revision;
use crate::status::checks::{Checks, Subject};

pub fn started(config: &Config, file: Option<&Path>, me: PublicKey) {
    let source = file.map_or_else(|| "defaults (no config.yaml found)".to_owned(), |path| path.display().to_string());
    info!(code = "config_loaded", public_key = %me, configuration = source, network = config.network_id, "configuration loaded");
    let readers = |allow: &Option<Vec<rhio_config::PeerRef>>| match (allow, config.access) {
        (Some(keys), _) if keys.len() == 1 => "1 listed node".to_owned(),
        (Some(keys), _) => format!("{} listed nodes", keys.len()),
        (None, Access::OnlyPeer) => "the only peer".to_owned(),
        (None, Access::Known) => "known nodes".to_owned(),
        (None, Access::Open) => "any node".to_owned(),
    };
    for entry in &config.publish.nats_subjects {
        let readers = readers(&entry.allow);
        info!(code = "config_publish_subject", subject = %entry.subject, stream = entry.stream, readers, "publishing subject");
    }
    for entry in config.subscribe.nats_subjects.iter().chain(&config.subscribe.subject_patterns) {
        info!(code = "config_subscribe_subject", subject = %entry.subject, stream = entry.stream, author = %entry.author, "subscribing to subject");
    }
    for entry in &config.publish.streams {
        let readers = readers(&entry.allow);
        info!(code = "config_publish_streams", pattern = entry.selector.pattern, readers, "publishing streams");
    }
    for entry in &config.subscribe.streams {
        info!(code = "config_subscribe_streams", pattern = entry.selector.pattern, author = %entry.author, "subscribing to streams");
    }
    for entry in config.publish.s3_buckets.iter().chain(&config.publish.bucket_patterns) {
        info!(
            code = "config_publish_bucket",
            bucket = entry.bucket,
            readers = readers(&entry.allow),
            "publishing bucket"
        );
    }
    for entry in config.subscribe.s3_buckets.iter().chain(&config.subscribe.bucket_patterns) {
        info!(code = "config_subscribe_bucket", bucket = entry.remote_bucket, into = entry.local_bucket, fetch = entry.fetch.name(), author = %entry.author, "subscribing to bucket");
    }
    let nodes =
        |listed: &[rhio_config::PeerRef]| 1 + listed.iter().filter(|peer| !config.is_own(peer, Some(me))).count();
    for entry in &config.collections {
        info!(
            code = "config_collection",
            collection = entry.name,
            members = nodes(&entry.members),
            "sharing collection"
        );
    }
    if let Some(validation) = &config.validation {
        info!(
            code = "config_validation",
            voters = nodes(&validation.voters),
            subject = validation.subject,
            "voting on data sets"
        );
    }
    if config.is_idle() {
        warn!(
            code = "config_empty",
            "nothing to replicate; add entries to 'publish', 'subscribe' or 'collections' in the configuration"
        );
    }
}

pub fn reloaded(config: &Config, why: &str) {
    info!(
        code = "config_reloaded",
        why,
        config_revision = config.revision,
        publications = config.publication_count(),
        subscriptions = config.subscription_count(),
        collections = config.collections.len(),
        nodes = config.nodes.len(),
        "configuration reloaded"
    );
}

/// Sets the servers, streams and buckets that the health checks cover. Those of patterns come and go, so they do not
/// affect readiness, and their entries report their errors.
pub fn expect(checks: &Checks, config: &Config) {
    let servers: Vec<String> = config.nats.endpoint.iter().map(ToString::to_string).collect();
    checks.name(Subject::Nats, servers.join(", "));
    checks.name(Subject::State, config.nats.state.stream.clone());
    let published = config.publish.s3_buckets.iter();
    let subscribed = config.subscribe.s3_buckets.iter();
    let published = published.map(|entry| (entry.bucket.clone(), entry.filter.prefix.clone(), false));
    let subscribed = subscribed.filter_map(|entry| entry.destination()).map(|(name, prefix)| (name, prefix, true));
    let mut buckets: BTreeMap<String, Vec<BucketUse>> = BTreeMap::new();
    for (name, prefix, is_written) in published.chain(subscribed) {
        buckets.entry(name).or_default().push(BucketUse { prefix, is_written });
    }
    checks.expect(revision::streams(config), buckets);
    let creating = config.subscribe.nats_subjects.iter().filter(|entry| entry.create.is_some());
    let streams = creating.map(|entry| Subject::Stream(entry.stream.clone()));
    let buckets = revision::created_buckets(config).into_iter().map(Subject::Bucket);
    checks.set_creatable(&streams.chain(buckets).collect());
}
