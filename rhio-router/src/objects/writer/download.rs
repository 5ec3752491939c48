//! A range of an object's content on its way here: from one node, and from the next one where that fails, lies or is slow.
//! What has come is verified, so that the next one goes on where the one before left off.

use std::collections::BTreeSet;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use rhio_blobs::fetch::{Fetch, fetch};
use rhio_core::catalog::Put;
use rhio_core::id::PublicKey;
use rhio_core::spread::WantedContent;
use rhio_core::wire::Frame;
use rhio_net::connection::Connection;
use rhio_net::stream::{self, FrameReader, FrameWriter};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::error::{WriteError, stall};
use crate::objects::subscription::BucketSubscription;
use crate::objects::subscription::sources::ContentSource;
use crate::runtime::timeouts::{IdleTimeout, within};
use crate::status::Rejection;
use crate::status::diagnostic::Diagnostic;

/// How often it is looked at whether somebody else is faster, and whether anything comes.
const LOOK: Duration = Duration::from_secs(1);
/// So many times [`stall`] a single request may stand still, whatever else comes.
const MAX_BACKOFF: u32 = 10;
/// How often another node takes over only because it is faster.
const MAX_CHANGES: u32 = 4;

/// One range.
pub(super) struct Delivery {
    subscription: Arc<BucketSubscription>,
    /// The entry that asks for it.
    wanted: WantedContent,
    /// A replica advertised it before any peer was asked.
    was_advertised: bool,
    put: Put,
    /// What has not come.
    left: Range<u64>,
    /// Who sends now, and what.
    current: Option<(ContentSource, Fetch)>,
    /// Who was asked in vain.
    tried: BTreeSet<PublicKey>,
    /// Why, of whoever has most to say about it.
    failure: Option<WriteError>,
    changes: u32,
    looked: Instant,
}

impl Delivery {
    /// Asks for a range. Returns when somebody has taken the question.
    pub(super) async fn begin(
        subscription: Arc<BucketSubscription>,
        wanted: WantedContent,
        put: Put,
        range: Range<u64>,
    ) -> Result<Self, WriteError> {
        let mut delivery = Self {
            was_advertised: subscription.sources.is_advertised(wanted),
            subscription,
            wanted,
            put,
            left: range,
            current: None,
            tried: BTreeSet::new(),
            failure: None,
            changes: 0,
            looked: Instant::now(),
        };
        delivery.ask().await?;
        Ok(delivery)
    }

    /// The next bytes; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, WriteError> {
        let mut patience = patient();
        loop {
            if self.is_slow() {
                (self.current, self.changes) = (None, self.changes + 1);
                // Who is faster may be the author.
                self.wanted.spares_author = false;
            }
            let Some((source, body)) = &mut self.current else {
                self.ask().await?;
                patience = patient();
                continue;
            };
            match tokio::time::timeout(LOOK, body.next()).await {
                Ok(Some(Ok(bytes))) => {
                    source.came(bytes.len() as u64);
                    self.left.start += bytes.len() as u64;
                    return Ok(Some(bytes));
                }
                Ok(None) => return Ok(None),
                Ok(Some(Err(error))) => self.give_up(error.into())?,
                Err(_) if patience.is_over(&source.connection) => self.give_up(WriteError::Stalled)?,
                Err(_) => {}
            }
        }
    }

    /// Whether somebody else should send the rest.
    fn is_slow(&mut self) -> bool {
        // Of what has come there is no rest.
        if self.left.is_empty() || self.changes == MAX_CHANGES || self.looked.elapsed() < LOOK {
            return false;
        }
        self.looked = Instant::now();
        let Some((source, _)) = &self.current else { return false };
        self.subscription.sources.has_faster(source, &self.tried, self.wanted)
    }

    /// Asks whoever should be asked for what is left.
    async fn ask(&mut self) -> Result<(), WriteError> {
        loop {
            let len = self.left.end - self.left.start;
            let sources = &self.subscription.sources;
            let Some(mut source) = sources.ask(&self.tried, self.wanted, len) else {
                if self.was_advertised && self.failure.as_ref().is_some_and(WriteError::is_crowded) {
                    sources.undelivered();
                }
                return Err(self.failure.take().unwrap_or(WriteError::Nowhere));
            };
            source.place = source.connection.place().await;
            match open(&source, &self.put, self.left.clone()).await {
                Ok(body) => {
                    self.current = Some((source, body));
                    return Ok(());
                }
                Err(error) => self.note(source.peer, error),
            }
        }
    }

    /// Whoever sends now does not go on. That is an end when everything has come, and more than that.
    fn give_up(&mut self, error: WriteError) -> Result<(), WriteError> {
        let Some((source, _)) = self.current.take() else { return Err(error) };
        self.note(source.peer, error);
        match self.left.is_empty() && self.put.size > 0 {
            true => Err(self.failure.take().unwrap_or(WriteError::Nowhere)),
            false => Ok(()),
        }
    }

    fn note(&mut self, peer: PublicKey, error: WriteError) {
        let (subscription, key) = (&self.subscription, &self.put.key);
        let is_author = peer == subscription.author;
        if !error.is_crowded() {
            subscription.sources.failed(peer);
        }
        if error.is_violation() {
            let diagnostic = Diagnostic::from(&error).with_message(format!("rejected the content of '{key}': {error}"));
            if subscription.status.refused_part(Rejection::Digest, &diagnostic) {
                warn!(
                    parent: subscription.status.span(),
                    code = "peer_content_rejected",
                    peer = %peer,
                    %key,
                    %error,
                    "rejected object content that failed verification; check that peer's version and storage"
                );
            } else {
                debug!(
                    parent: subscription.status.span(),
                    peer = %peer,
                    %key,
                    %error,
                    "rejected object content that failed verification"
                );
            }
            subscription.sources.lied(peer);
        } else {
            debug!(
                parent: subscription.status.span(),
                peer = %peer,
                %key,
                %error,
                "failed to fetch an object from a peer"
            );
        }
        self.tried.insert(peer);
        self.wanted.is_rare |= !is_author && error.is_unavailable();
        let error = match error {
            error if is_author => error,
            // Whoever else has it can be asked, also when that one comes back.
            error if error.is_connection() && subscription.provider() != Some(peer) => WriteError::Nowhere,
            error if error.is_unavailable() => WriteError::Nowhere,
            error => error,
        };
        if is_author || self.failure.is_none() {
            self.failure = Some(error);
        }
    }
}

/// How long a node is waited for that was asked for content.
fn patient() -> IdleTimeout {
    IdleTimeout::new(stall(), stall() * MAX_BACKOFF)
}

/// Waits for what a node was asked for, as long as there is a point in it.
pub(crate) async fn patiently<T>(connection: &Connection, coming: impl Future<Output = T>) -> Result<T, WriteError> {
    let mut patience = patient();
    let mut coming = pin!(coming);
    loop {
        match tokio::time::timeout(LOOK, coming.as_mut()).await {
            Ok(came) => return Ok(came),
            Err(_) if patience.is_over(connection) => return Err(WriteError::Stalled),
            Err(_) => {}
        }
    }
}

/// Opens a stream on which a node is asked for content.
pub(crate) async fn ask(connection: &Connection) -> Result<(FrameWriter, FrameReader), WriteError> {
    let asking = async {
        let (mut writer, reader) = stream::open(connection).await?;
        writer.send(&Frame::Blob).await?;
        Ok((writer, reader))
    };
    within(stall(), asking).await
}

/// Asks a node for a range.
async fn open(source: &ContentSource, put: &Put, range: Range<u64>) -> Result<Fetch, WriteError> {
    let (writer, reader) = ask(&source.connection).await?;
    Ok(fetch(reader.into_stream()?, writer.into_stream()?, put.hash, put.size, range))
}
