//! The S3 gateway's port, and whether each of its buckets has a catalog.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use rhio_config::GatewayBucket;
use rhio_core::settings::patterns::{NODE_VARIABLE, is_pattern, matches};
use tokio::time::timeout;

use super::environment::Environment;
use super::{CheckResult, Item, Plan};
use crate::cli::client::http::Http;
use crate::server::http::s3::{HOST_ID, host_id};
use crate::server::http::{BindError, bind};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let Some(settings) = &env.config.s3_gateway else { return };
    let bind_port = settings.bind_port;
    let item = Item::single("s3_gateway_port", "S3 gateway port", bind_port.to_string());
    plan.add(item, move |env| async move { port(&env, bind_port).await });
    for (name, source) in settings.buckets.clone() {
        let item = Item::named("s3_gateway_bucket", "gateway bucket", &name);
        plan.add(item, |env| async move { mapping(&env, source).await });
    }
}

async fn port(env: &Environment, port: u16) -> CheckResult {
    let Err(BindError { reason, .. }) = bind(env.config.http_bind_address, port) else {
        return CheckResult::ok(format!("{port} is free"));
    };
    if reason.kind() != io::ErrorKind::AddrInUse {
        return CheckResult::fail(format!("cannot bind port {port}: {reason}"), "change s3_gateway.bind_port");
    }
    if is_own_gateway(env, port).await {
        return CheckResult::ok(format!("{port} is in use by this node's daemon"));
    }
    CheckResult::fail(
        format!("{port} is in use by a process that does not respond as this node's S3 gateway"),
        format!(
            "find the process (ss -tlpn 'sport = :{port}'), or change s3_gateway.bind_port; restart the daemon if \
             api.tls has changed"
        ),
    )
}

/// Asks the port itself, because the daemon may run with another configuration.
async fn is_own_gateway(env: &Environment, port: u16) -> bool {
    let (Some(me), Ok(http)) = (env.me(), Http::local(&env.config)) else { return false };
    let Ok(Some(headers)) = timeout(PROBE_TIMEOUT, http.probe(port)).await else { return false };
    headers.get(HOST_ID).is_some_and(|id| *id == host_id(me))
}

/// Only a warning, because without a daemon the names of joined peers are unknown.
async fn mapping(env: &Environment, GatewayBucket { node, bucket }: GatewayBucket) -> CheckResult {
    let config = &env.config;
    let keys = keys_by_name(env).await;
    let is_published = config
        .publish
        .s3_buckets
        .iter()
        .chain(&config.publish.bucket_patterns)
        .any(|entry| matches(&entry.bucket, &bucket));
    let subscribed = config.subscribe.s3_buckets.iter().chain(&config.subscribe.bucket_patterns);
    let mut subscriptions =
        subscribed.filter(|entry| matches(&entry.remote_bucket.replace(NODE_VARIABLE, "*"), &bucket));
    if (is_published && is_author(&keys, &node, "self"))
        || subscriptions.any(|entry| is_author(&keys, &node, &entry.author.to_string()))
    {
        return CheckResult::ok(format!("serves {node}/{bucket}"));
    }
    CheckResult::warn(
        format!("no publication or subscription covers {node}/{bucket}, so requests get 503"),
        "subscribe to the bucket, or correct s3_gateway.buckets",
    )
}

async fn keys_by_name(env: &Environment) -> BTreeMap<String, String> {
    let peers = env.daemon().await.map(|status| status.peers.as_slice()).unwrap_or_default();
    let me = env.me().map_or_else(|| "self".to_owned(), |key| key.to_string());
    let own = [(Some("self".to_owned()), me.clone()), (env.config.name.clone(), me)];
    let joined = peers.iter().map(|peer| (peer.name.clone(), peer.public_key.clone()));
    let configured = env.config.nodes.iter().map(|node| (node.name.clone(), node.public_key.to_string()));
    own.into_iter().chain(joined).chain(configured).filter_map(|(name, key)| Some((name?, key))).collect()
}

/// Each of `node` and `author` is a name or a public key. `author` may also be a pattern of names.
fn is_author(keys: &BTreeMap<String, String>, node: &str, author: &str) -> bool {
    let is_selected = |name: &str| keys.get(name) != keys.get("self") && matches(author, name);
    if is_pattern(author) {
        return is_selected(node) || keys.iter().any(|(name, key)| key == node && is_selected(name));
    }
    let [node, author] = [node, author].map(|name| keys.get(name).map_or(name, String::as_str));
    node == author
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_author_is_found_by_name_or_key() {
        let key = "ab".repeat(32);
        let keys = BTreeMap::from([("berlin".to_owned(), key.clone())]);
        assert!(is_author(&keys, "berlin", &key) && is_author(&keys, &key, "berlin"));
        assert!(is_author(&keys, "not-joined", "not-joined") && !is_author(&keys, "berlin", "not-joined"));
    }
}
