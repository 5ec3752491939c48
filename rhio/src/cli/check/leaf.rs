//! Checks the leaf node connection over which mirrors are fed.

use rhio_core::settings::nats::Endpoint;
use rhio_nats::mirror::MINIMUM_VERSION;
use rhio_nats::mirror::leaf::{Admission, Connector, LeafError};
use rhio_router::ErrorCode;

use super::environment::Environment;
use super::nats::NO_NATS;
use super::{CheckResult, Item, Plan};

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let Some(leaf) = env.config.nats_leaf.clone() else { return };
    let servers = leaf.endpoint.iter().map(Endpoint::url).collect::<Vec<_>>().join(", ");
    plan.add(Item::single("nats_leaf", "NATS leaf port", &servers), |env| async move {
        let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
        let connector = Connector::new(client, &leaf);
        let connected = match connect(&connector).await {
            Ok(version) => CheckResult::ok(format!("{servers}: server {version} (minimum {MINIMUM_VERSION})")),
            Err(error) => return CheckResult::fail(error.to_string(), ErrorCode::from(&error).remedy()),
        };
        let admissions = connector.admissions().await;
        let warnings = [open_ports(&admissions), untested_ports(&admissions)];
        warnings.into_iter().flatten().fold(connected, CheckResult::and)
    });
}

/// Returns the server's version.
async fn connect(connector: &Connector) -> Result<String, LeafError> {
    let (leaf, mut events) = connector.connect().await?;
    connector.check(&leaf).await.map_err(|error| events.cause(error))?;
    Ok(leaf.server_version())
}

fn open_ports(admissions: &[(Endpoint, Admission)]) -> Option<CheckResult> {
    let ports = ports_with(Admission::Anyone, admissions)?;
    Some(CheckResult::warn(
        format!("any host that reaches {ports} can read and write the streams without a login"),
        ErrorCode::LeafPortOpen.remedy(),
    ))
}

fn untested_ports(admissions: &[(Endpoint, Admission)]) -> Option<CheckResult> {
    let ports = ports_with(Admission::Unknown, admissions)?;
    Some(CheckResult::warn(
        format!("cannot tell whether {ports} needs a login"),
        "repeat the check when every server in 'nats.leaf_endpoint' accepts connections",
    ))
}

/// `None` if there are none.
fn ports_with(wanted: Admission, admissions: &[(Endpoint, Admission)]) -> Option<String> {
    let ports = admissions.iter().filter(|(_, admission)| *admission == wanted).map(|(port, _)| port.to_string());
    ports.reduce(|all, port| format!("{all}, {port}"))
}
