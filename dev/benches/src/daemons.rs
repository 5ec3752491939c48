//! Starts and stops the two daemons of a measurement: the author at site A and the subscriber at site B.
//!
//! Their startup must not be on the clock. So [`connect`] starts them without what is measured, and
//! [`activate`] adds that by a configuration reload.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use async_nats::Client;
use serde_json::json;
use testkit::wan::Site;
use testkit::{LogLine, Publish, Rhio, RhioBuilder, RhioConfig, Subscribe, create_stream};

use crate::load::wait_for;
use crate::report::Report;

/// The name and subject of a stream that carries one message. A daemon dials only the peers that it subscribes to.
const PROBE: &str = "READY";
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Short, because the wait for a reload is on the clock.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Selects a daemon's executable and site. The defaults are the daemon under test, and loopback.
pub fn place(builder: RhioBuilder, binary: Option<&Path>, site: Option<&Site>) -> RhioBuilder {
    // `binary` alone would let it listen on all addresses.
    let builder =
        binary.into_iter().fold(builder, RhioBuilder::binary).env("RHIO_BIND_ADDRESS", "127.0.0.1").open_api();
    site.into_iter().fold(builder, RhioBuilder::at).allow_any_log()
}

/// Starts both daemons without their publications and subscriptions, and waits until a probe message has crossed their
/// connection. The clients are of their NATS servers.
pub async fn connect(author: &mut Rhio, subscriber: &mut Rhio, clients: [&Client; 2]) -> anyhow::Result<()> {
    for client in clients {
        create_stream(client, PROBE, &[PROBE], json!({})).await?;
    }
    clients[0].request(PROBE, "".into()).await?;
    let publication =
        Publish { subject: PROBE.into(), stream: PROBE.into(), allow: Some(vec![subscriber.public_key()]) };
    let subscription = Subscribe::new(PROBE, PROBE, author.public_key());
    start_with_only(author, |config| config.publish.push(publication.clone())).await?;
    start_with_only(subscriber, |config| config.subscribe.push(subscription.clone())).await?;
    wait_for(clients[1], PROBE, 0, 1).await.map(drop)
}

/// Starts a daemon with only the entry that `add` adds. Its other entries stay out of the file until [`activate`].
async fn start_with_only(rhio: &mut Rhio, add: impl Fn(&mut RhioConfig)) -> anyhow::Result<()> {
    let mut complete = rhio.config.clone();
    add(&mut complete);
    rhio.config.publish.clear();
    rhio.config.subscribe.clear();
    rhio.config.publish_streams.clear();
    rhio.config.subscribe_streams.clear();
    rhio.config.publish_buckets.clear();
    rhio.config.subscribe_buckets.clear();
    add(&mut rhio.config);
    rhio.try_start().await?;
    rhio.config = complete;
    Ok(())
}

/// Puts a daemon's whole configuration into effect: by a reload after [`connect`], or else by starting it.
pub async fn activate(rhio: &mut Rhio) -> anyhow::Result<()> {
    if !rhio.is_running() {
        return rhio.try_start().await;
    }
    if !rhio.has_event("config_reloaded") {
        rhio.rewrite_config(|_| {});
        rhio.reload();
    }
    let deadline = Instant::now() + RELOAD_TIMEOUT;
    while !rhio.has_event("config_reloaded") {
        ensure!(Instant::now() < deadline, "rhio {} did not reload:\n{}", rhio.name(), rhio.log_tail(10));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Notes the daemons' warnings and errors so far, and stops them gracefully.
pub async fn finish<'a>(rhios: impl IntoIterator<Item = &'a mut Rhio>, report: &mut Report) -> anyhow::Result<()> {
    let rhios: Vec<_> = rhios.into_iter().collect();
    let warnings: Vec<_> = rhios.iter().flat_map(|rhio| rhio.logs()).filter(LogLine::is_loud).collect();
    if let Some(first) = warnings.first() {
        report.note(format!("{} warnings and errors in rhio's logs, such as {}", warnings.len(), first.raw));
    }
    for rhio in rhios {
        if rhio.is_running() {
            let status = rhio.terminate().await.status;
            ensure!(status.success(), "rhio {} ended with {status}", rhio.name());
        }
    }
    Ok(())
}
