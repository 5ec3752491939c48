//! Checks the leaf node connection over which mirrors are fed.

use rhio_core::settings::nats::{Endpoint, Leaf};
use rhio_nats::client::Client;
use rhio_nats::mirror::MINIMUM_VERSION;
use rhio_nats::mirror::leaf::{Connector, LeafError};
use rhio_router::ErrorCode;

use super::environment::Environment;
use super::nats::NO_NATS;
use super::{CheckResult, Item, Plan};

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let Some(leaf) = env.config.nats_leaf.clone() else { return };
    let servers = leaf.endpoint.iter().map(Endpoint::url).collect::<Vec<_>>().join(", ");
    plan.add(Item::single("nats_leaf", "NATS leaf port", &servers), |env| async move {
        let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
        match connect(client, &leaf).await {
            Ok(version) => CheckResult::ok(format!("{servers}: server {version} (minimum {MINIMUM_VERSION})")),
            Err(error) => CheckResult::fail(error.to_string(), ErrorCode::from(&error).remedy()),
        }
    });
}

/// Returns the server's version.
async fn connect(client: &Client, settings: &Leaf) -> Result<String, LeafError> {
    let connector = Connector::new(client, settings);
    let (leaf, mut events) = connector.connect().await?;
    connector.check(&leaf).await.map_err(|error| events.cause(error))?;
    Ok(leaf.server_version())
}
