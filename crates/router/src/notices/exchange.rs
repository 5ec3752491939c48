//! Both ends of the QUIC stream of notices, which a subscriber keeps open to each author.
//!
//! The author sends its notices whenever they change. The subscriber reports back the skipped items that it does not
//! get from their author either.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use rhio_net::{Connection, Incoming, StreamError, rpc, stream};
use rhio_replication::notices::format::{NoticeReport, NoticeRequest, Notices, Scope, Skipped};
use rhio_replication::notices::store::PublicationNotices;
use rhio_replication::runtime::supervisor::backoff;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, IdleTimeout, PeerTimeout, RESPONSE_TIMEOUT, within};
use rhio_replication::session_error::SessionError;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::collect;
use crate::contexts::Contexts;

/// How often publications and subscriptions are checked for changes. With many streams it grows to 5 s.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The author and scope of every subscription.
type Subscribed = Vec<(PublicKey, Scope)>;

/// Keeps this node's notices current, and a stream open to each author.
pub async fn run(contexts: Contexts) {
    let subscribed = watch::Sender::new(Subscribed::new());
    let mut streams = BTreeMap::new();
    loop {
        collect::refresh(&contexts);
        let current = collect::subscribed(&contexts);
        if *subscribed.borrow() != current {
            let authors: BTreeSet<PublicKey> = current.iter().map(|(author, _)| *author).collect();
            subscribed.send_replace(current);
            streams.retain(|author, _| authors.contains(author));
            for author in authors {
                let spawn = || tokio::spawn(keep_open(contexts.clone(), author, subscribed.subscribe()));
                streams.entry(author).or_insert_with(|| AbortOnDropHandle::new(spawn()));
            }
        }
        sleep(REFRESH_INTERVAL.max(contexts.messages.client.idle_interval() / 6)).await;
    }
}

async fn keep_open(contexts: Contexts, author: PublicKey, mut subscribed: watch::Receiver<Subscribed>) {
    let mut retries = backoff();
    loop {
        let connection = contexts.replication.links.wait(&author).await;
        let Err(error) = receive(&contexts, author, &connection, &mut subscribed).await;
        debug!(peer = %author, %error, "notice stream ended");
        if timeout(retries.next_delay(), connection.closed()).await.is_ok() {
            retries = backoff();
        }
    }
}

/// The subscriber's end.
async fn receive(
    contexts: &Contexts,
    author: PublicKey,
    connection: &Connection,
    subscribed: &mut watch::Receiver<Subscribed>,
) -> Result<!, SessionError> {
    let open = async {
        let (mut writer, reader) = stream::open(connection).await?;
        rpc::send(&mut writer, &NoticeRequest).await.map(|()| (writer, reader))
    };
    let (mut writer, mut reader) = IdleTimeout::default().run(connection, open).await.ok_or(PeerTimeout)??;
    let inbox = &contexts.replication.notices.notices;
    let first =
        IdleTimeout::default().run(connection, rpc::receive::<Notices>(&mut reader)).await.ok_or(PeerTimeout)??;
    // The inbox lists the author's notices for as long as `latest` lives, so they disappear when the stream ends.
    let mut latest = inbox.insert(author, first);
    loop {
        let report = NoticeReport(not_covered(&latest.notices.skipped, author, &subscribed.borrow_and_update()));
        within::<_, SessionError>(FRAME_TIMEOUT, rpc::send(&mut writer, &report)).await?;
        tokio::select! {
            notices = rpc::receive::<Notices>(&mut reader) => latest = inbox.insert(author, notices?),
            Ok(()) = subscribed.changed() => {}
        }
    }
}

/// The skipped items that this node subscribes to at `publisher`, and not at their own author.
pub fn not_covered(skipped: &[Skipped], publisher: PublicKey, subscribed: &[(PublicKey, Scope)]) -> Vec<Skipped> {
    let is_lacking = |one: &&Skipped| {
        subscribed.iter().any(|(author, scope)| *author == publisher && scope.overlaps(&one.scope))
            && !subscribed.iter().any(|(author, scope)| one.is_covered_by(*author, scope))
    };
    skipped.iter().filter(is_lacking).cloned().collect()
}

/// Requests an author's current notices.
pub async fn fetch(contexts: &Contexts, author: PublicKey) -> Result<Notices, SessionError> {
    let connection = contexts.replication.links.get(&author).ok_or(StreamError::Closed(CloseCode::Unavailable))?;
    Ok(IdleTimeout::default().run(&connection, rpc::call(&connection, &NoticeRequest)).await.ok_or(PeerTimeout)??)
}

/// The author's end.
pub async fn serve(contexts: &Contexts, incoming: Incoming) -> Result<(), SessionError> {
    let Incoming { peer, mut reader, mut writer, .. } = incoming;
    let store = &contexts.replication.notices;
    let Some(_permit) = store.streams.try_acquire(peer) else {
        writer.reset(CloseCode::Unavailable);
        return Ok(());
    };
    within::<_, SessionError>(RESPONSE_TIMEOUT, rpc::receive::<NoticeRequest>(&mut reader)).await?;
    collect::refresh(contexts);
    let mut published = store.published.subscribe();
    let mut sent = None;
    // The store lists the peer's report for as long as this value lives.
    let mut _report;
    loop {
        let notices = addressed_to(peer, &published.borrow_and_update());
        if sent.as_ref() != Some(&notices) {
            sent = Some(notices.clone());
            within::<_, SessionError>(FRAME_TIMEOUT, rpc::send(&mut writer, &notices)).await?;
        }
        tokio::select! {
            report = rpc::receive::<NoticeReport>(&mut reader) => {
                let NoticeReport(reported) = report?;
                let skipped = notices.skipped.into_iter().filter(|one| reported.contains(one)).collect();
                _report = store.reports.insert(peer, Notices { skipped, waiting: Vec::new() });
            }
            Ok(()) = published.changed() => {}
        }
    }
}

/// The notices of the publications that a peer may read, except those about its own items.
fn addressed_to(peer: PublicKey, published: &[PublicationNotices]) -> Notices {
    let mut all = Notices::default();
    for PublicationNotices { notices, .. } in published.iter().filter(|of| of.readers.admit(&peer)) {
        all.skipped.extend(notices.skipped.iter().filter(|one| one.author != peer).cloned());
        all.waiting.extend(notices.waiting.iter().cloned());
    }
    all
}
