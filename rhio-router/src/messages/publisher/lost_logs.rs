//! Finds own logs that the state stream has forgotten altogether, as after NATS was set back to a backup.
//!
//! Whoever has read them knows them. A reader that comes later would never hear of them, nor that it lacks anything.

use std::time::Duration;

use futures_util::future::join_all;
use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::seal::{KnownLog, Tail};
use rhio_core::wire::{Frame, Interest, LogState};
use rhio_net::connection::Connection;
use rhio_net::stream::{self, StreamError};
use tracing::{info, warn};

use super::error::PublishError;
use super::recovery::take_back;
use crate::messages::context::Context;
use crate::messages::publication::Publication;

/// Most logs that are asked for at once: anybody who may read could name any number.
const MOST: usize = 4;
/// How long readers have to answer.
const GRACE: Duration = Duration::from_secs(2);
/// The same after a restore without the state stream, when their answers prevent duplicates.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks readers for logs of a publication that are not known here, and takes them back.
///
/// # Errors
/// When NATS does not answer.
pub async fn find(cx: &Context, publication: &Publication) -> Result<(), PublishError> {
    let known = cx.state.descriptors(cx.me).await?;
    let ours = |log: &&LogDescriptor| {
        let source = log.source().filter(|_| log.author == cx.me);
        source.is_some_and(|source| source.stream == publication.stream && source.filter == publication.filter)
    };
    let newest = known.iter().filter(ours).map(|log| log.epoch).max();
    let mut is_noted = false;
    for log in known.iter().filter(ours) {
        is_noted |= cx.state.noted_server(log.id()).await?.is_some_and(|(server, _)| server == cx.keeper());
    }
    if is_noted || newest.is_none() {
        // Nothing was forgotten since, or everything: then it begins anew.
        return Ok(());
    }
    let mut forgotten: Vec<LogDescriptor> = Vec::new();
    for LogState { descriptor: log, .. } in held_by_readers(cx, publication, GRACE).await {
        // Older ones were dropped on purpose.
        if ours(&&log) && Some(log.epoch) > newest && !forgotten.contains(&log) {
            forgotten.push(log);
        }
    }
    forgotten.sort_by_key(|log| log.epoch);
    forgotten.truncate(MOST);
    for descriptor in forgotten {
        let log = descriptor.id();
        cx.state.put_descriptor(&descriptor).await?;
        let mut found = KnownLog { descriptor, tail: Tail::default(), state_seq: 0 };
        take_back(cx, publication, &mut found).await?;
        if found.tail.head.is_some() {
            warn!(
                parent: publication.status.span(),
                code = "log_recovered",
                log = %log.short(),
                "recovered a log from a subscriber after the state stream lost it; no action needed"
            );
        } else {
            info!(
                parent: publication.status.span(),
                code = "log_recovery_skipped",
                log = %log.short(),
                "a subscriber reports a log that is missing from the state stream but did not return it; continuing \
                 without it"
            );
            cx.state.forget(&found.descriptor, &cx.state.own(log), None).await?;
        }
    }
    Ok(())
}

/// This node's logs under the publication's filter, as the readers that answer in time hold them.
pub(super) async fn held_by_readers(cx: &Context, publication: &Publication, timeout: Duration) -> Vec<LogState> {
    let readers =
        cx.replication.links.known().into_iter().filter(|peer| *peer != cx.me && publication.readership.admits(peer));
    let answers = join_all(readers.map(|peer| async move {
        let interest = Interest::Messages(publication.filter.clone());
        let asking = async { held_by(&cx.replication.links.reach(&peer).await, cx.me, interest).await };
        tokio::time::timeout(timeout, asking).await.ok().and_then(Result::ok).unwrap_or_default()
    }));
    answers.await.into_iter().flatten().collect()
}

/// The logs that a node holds of this author's.
async fn held_by(connection: &Connection, author: PublicKey, interest: Interest) -> Result<Vec<LogState>, StreamError> {
    let (mut writer, mut reader) = stream::open(connection).await?;
    writer.send(&Frame::Seek { author, interest }).await?;
    loop {
        match reader.next().await? {
            Some(Frame::Logs(logs)) => return Ok(logs),
            Some(Frame::Charter(_)) => {}
            _ => return Ok(Vec::new()),
        }
    }
}
