//! Remembers the author's [stamp](crate::publication::stamp), which shows the author that its whole machine was restored.

use std::time::Duration;

use anyhow::{Result, bail};
use rhio_nats::state::subject::StateSubject;
use rhio_net::connection::Connection;
use rhio_replication::services::{CallError, PeerRequestError, Service};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::publication::stamp::INTERVAL;
use crate::subscription::mirror::{BucketStamp, StampRequest, StampResponse};
use crate::writer::destination::Destination;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the author may take before the status shows it.
const NOTICE_DELAY: Duration = Duration::from_secs(20);

/// Waits until the author's catalog may be followed, or the connection is lost.
pub async fn await_intact(destination: &Destination, connection: &Connection) {
    let subscription = &destination.subscription;
    let started = Instant::now();
    while subscription.mirror.is_some() && connection.close_reason().is_none() {
        let Err(error) = exchange(destination, connection).await else { return };
        if started.elapsed() >= NOTICE_DELAY {
            let message = format!("not following the author's bucket: {error}; see 'rhio status' there");
            subscription.status.set_waiting(Diagnostic::new(ErrorCode::PeerUnavailable, message));
            sleep(RETRY_INTERVAL).await;
        }
        sleep(INTERVAL).await;
    }
}

/// Asks whenever the catalog has grown.
pub(super) async fn run(destination: &Destination) -> ! {
    let Destination { cx, subscription, .. } = destination;
    let mut changes = subscription.queries.changes();
    loop {
        // It cannot fail while the subscription holds the sender.
        let _ = changes.changed().await;
        // The next session begins with an exchange of its own.
        while let Some(connection) = cx.replication.links.get(&subscription.author)
            && subscription.provider().is_some()
            && !exchange(destination, &connection).await.unwrap_or(false)
        {
            sleep(INTERVAL).await;
        }
        sleep(INTERVAL).await;
    }
}

/// Returns whether the stamp covers all of the author's changes so far.
async fn exchange(destination: &Destination, connection: &Connection) -> Result<bool> {
    let Destination { cx, subscription, .. } = destination;
    let name = format!("author's stamp {} {}", subscription.author, subscription.remote);
    let subject = StateSubject::Generation(blake3::hash(name.as_bytes()).to_hex().to_string());
    let (handle, known) = cx.state.record::<u64>(&subject).await?;
    let request = StampRequest { bucket: subscription.remote.clone(), known: known.unwrap_or_default() };
    match BucketStamp::call_on(connection, &request).await {
        Ok(StampResponse::Intact { serial, is_final }) => {
            if serial > request.known {
                cx.state.write_record(handle, &serial).await?;
            }
            Ok(is_final)
        }
        Ok(StampResponse::Refilling) => bail!("it has gone back in time, and is being refilled"),
        Err(CallError::NoResponse(PeerRequestError::Unsupported)) => Ok(true),
        Err(error) => bail!("the author cannot tell whether it has gone back in time ({error})"),
    }
}
