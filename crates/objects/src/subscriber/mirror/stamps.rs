//! Remembers the author's [stamp](crate::publication::stamp), which shows the author that its whole machine was restored.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rhio_core::sources::balancer::WantedContent;
use rhio_nats::state::subject::StateSubject;
use rhio_net::connection::Connection;
use rhio_replication::services::{CallError, PeerRequestError, Service};
use rhio_replication::status::Lag;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep, timeout};

use crate::integrity::query_with_log;
use crate::publication::stamp::INTERVAL;
use crate::subscription::mirror::{BucketStamp, CatalogCut, MirrorState, StampRequest, StampResponse};
use crate::transfer::error::TransferError;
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
        subscription.status.set_lag(Lag::default());
        if started.elapsed() >= NOTICE_DELAY {
            let message = format!("not following the author's bucket: {error}; see 'rhio status' there");
            subscription.status.set_waiting(Diagnostic::new(ErrorCode::PeerUnavailable, message));
            sleep(RETRY_INTERVAL).await;
        }
        sleep(INTERVAL).await;
    }
}

/// Waits until a serial is recorded that the author has written after this entry's change. Otherwise the author's machine
/// could be restored to a state without that change, and nobody would notice.
pub async fn await_recorded(destination: &Destination, wanted: WantedContent) -> Result<(), TransferError> {
    let subscription = &destination.subscription;
    let Some(mirror) = &subscription.mirror else { return Ok(()) };
    let recording = async {
        // Another provider serves the catalog only while the author does not.
        while subscription.provider() == Some(subscription.author) && record(destination, mirror, wanted).await.is_err()
        {
            sleep(INTERVAL).await;
        }
    };
    let recorded = timeout(NOTICE_DELAY, recording).await;
    recorded.map_err(|_| TransferError::Retry("the author cannot tell whether its bucket has gone back in time"))
}

async fn record(destination: &Destination, mirror: &MirrorState, wanted: WantedContent) -> Result<()> {
    let Destination { cx, subscription, .. } = destination;
    let mut stamped = mirror.stamped.lock().await;
    if stamped.is_some_and(|cut| cut.log == wanted.log && wanted.entry < cut.entries) {
        return Ok(());
    }
    let connection = cx.replication.links.get(&subscription.author).context("the author is not connected")?;
    let (log, entries) = query_with_log(subscription, |plan| plan.received()).await?;
    exchange(destination, &connection).await?;
    *stamped = log.map(|log| CatalogCut { log, entries });
    Ok(())
}

/// Asks whenever the catalog has grown, or the author has begun to stamp its bucket.
pub(super) async fn run(destination: &Destination, mirror: &MirrorState) -> ! {
    let Destination { cx, subscription, .. } = destination;
    let mut changes = subscription.queries.changes();
    loop {
        // It cannot fail while the subscription holds the sender.
        let _ = changes.changed().await;
        // The next session begins with an exchange of its own.
        while let Some(connection) = cx.replication.links.get(&subscription.author)
            && subscription.provider().is_some()
        {
            let turn = mirror.stamped.lock().await;
            if exchange(destination, &connection).await.unwrap_or(false) {
                break;
            }
            drop(turn);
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
