//! Purges and deletes messages in a destination stream, on pooled connections that share the write claim of its sink.
//!
//! The next writer waits for the sink's claim. Sharing the claim makes that writer wait for these requests too.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::LocalSeq;
use rhio_core::subject::Filter;
use tokio::time::timeout;

use super::destination::Destination;
use super::error::SinkError;
use crate::client::Client;
use crate::connection::pool::PooledConnection;
use crate::connection::raw::{Incoming, ROUND_TRIP_TIMEOUT, WriteHalf};
use crate::connection::{AskError, Exchange, Publish};
use crate::jetstream::DeleteMode;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `share_claim` repeats the owner's message. In a cluster, the message can overtake a new subscription.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);

/// Runs concurrently with its sink. With high availability (`is_replica`) it fails once the sink's connection is
/// closed, so a deposed leader that resumes cannot remove what its successor relies on.
#[derive(Clone, Debug)]
pub struct Remover {
    client: Client,
    stream: String,
    /// The sink's claim, and the connection that holds it.
    claim: Option<(String, WriteHalf)>,
}

impl Remover {
    pub(super) fn new(destination: &Destination, claim: Option<&str>, owner: &WriteHalf) -> Self {
        let client = destination.client.clone();
        let claim = claim.filter(|_| client.is_replica()).map(|subject| (subject.to_owned(), owner.clone()));
        Self { client, stream: destination.name().to_owned(), claim }
    }

    /// Removes the messages under a filter: all, or those up to and including `through`.
    pub async fn purge(&self, filter: &Filter, through: Option<LocalSeq>) -> Result<(), SinkError> {
        // Older servers read `seq: 1` as no limit.
        if through == Some(LocalSeq(0)) {
            return Ok(());
        }
        let keep_from = through.map(|through| through.next().0);
        let mut pooled = self.checkout().await?;
        let mut jetstream = self.client.jetstream.over(&mut pooled, REQUEST_TIMEOUT);
        jetstream.purge(&self.stream, Some(filter.as_str()), keep_from).await.map(drop).map_err(SinkError::from_raw)
    }

    /// Deletes one message, and erases its data.
    pub(super) async fn delete(&self, local: LocalSeq) -> Result<(), SinkError> {
        let mut pooled = self.checkout().await?;
        let mut jetstream = self.client.jetstream.over(&mut pooled, REQUEST_TIMEOUT);
        jetstream.delete_message(&self.stream, local.0, DeleteMode::Erase).await.map(drop).map_err(SinkError::from_raw)
    }

    /// A pooled connection that shares the claim, if there is one.
    async fn checkout(&self) -> Result<PooledConnection, SinkError> {
        let mut pooled = self.client.pool.checkout().await?;
        if let Some((subject, owner)) = &self.claim {
            let sharing = timeout(ROUND_TRIP_TIMEOUT, share_claim(&mut pooled, subject, owner));
            sharing.await.map_err(|_| AskError::TimedOut(ROUND_TRIP_TIMEOUT))??;
        }
        Ok(pooled)
    }
}

/// Joins a claim, and then has the claim's `owner` send this connection a message. Its arrival proves that the owner
/// was still connected after the join, so no other writer can have taken the claim in between.
async fn share_claim(exchange: &mut Exchange, subject: &str, owner: &WriteHalf) -> Result<(), AskError> {
    // If this process freezes while it holds the claim, a standby process can have the server close this connection.
    exchange.allow_eviction().await?;
    exchange.join_group(subject).await?;
    exchange.writer.round_trip().await?;
    let reply_id = exchange.next_reply_id();
    let inbox = exchange.reply_subject(reply_id);
    loop {
        owner.publish(&Publish::new(&inbox, &Bytes::new())).await?;
        while let Ok(incoming) = timeout(CONFIRM_INTERVAL, exchange.reader.next()).await {
            match incoming? {
                Incoming::Message(message) if Exchange::reply_id(&message) == Some(reply_id) => return Ok(()),
                Incoming::Denied(denied) => return Err(AskError::Denied(denied)),
                Incoming::Message(_) | Incoming::Info(_) | Incoming::Interest(_) => {}
            }
        }
    }
}
