//! Removes messages from the destination stream under a sink's claim.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::LocalSeq;
use rhio_core::subject::Filter;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::purge::Response;
use super::{Sink, SinkError};
use crate::client::Client;
use crate::raw::connection::{Incoming, ROUND_TRIP, WriteHalf};
use crate::raw::encode::Publish;
use crate::raw::exchange::{AskError, Exchange};

/// How often the confirmation is repeated. In a cluster, it can overtake a new subscription.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);

/// Purges and deletes beside the writer. With high availability it stops working when the sink's connection is gone, so a
/// leader that wakes up cannot remove what its successor relies on.
#[derive(Clone, Debug)]
pub struct Remover {
    client: Client,
    stream: String,
    /// The sink's claim, and the connection that holds it.
    claim: Option<(String, WriteHalf)>,
}

impl Sink {
    /// A remover for this stream. Call it after [`claim`](Self::claim).
    pub fn remover(&self) -> Remover {
        let claim = self.claim.clone().filter(|_| self.client.is_replica());
        let claim = claim.map(|subject| (subject, self.exchange.writer.clone()));
        Remover { client: self.client.clone(), stream: self.name.clone(), claim }
    }
}

impl Remover {
    /// Removes the messages under a filter: all, or those up to and including `through`.
    ///
    /// # Errors
    /// When NATS refuses or does not respond, or the claim is lost.
    pub async fn purge(&self, filter: &Filter, through: Option<LocalSeq>) -> Result<(), SinkError> {
        let request = match through {
            // Older servers read `seq: 1` as no limit.
            Some(LocalSeq(0)) => return Ok(()),
            Some(through) => json!({"filter": filter.as_str(), "seq": through.next().0}),
            None => json!({"filter": filter.as_str()}),
        };
        self.request("PURGE", &request).await
    }

    pub(super) async fn delete(&self, local: LocalSeq) -> Result<(), SinkError> {
        self.request("MSG.DELETE", &json!({"seq": local.0})).await
    }

    async fn request(&self, verb: &str, request: &Value) -> Result<(), SinkError> {
        let mut lent = self.client.pool.lend().await?;
        if let Some((subject, holder)) = &self.claim {
            let sharing = timeout(ROUND_TRIP, share_claim(lent.exchange()?, subject, holder));
            sharing.await.map_err(|_| AskError::TimedOut(ROUND_TRIP))??;
        }
        self.client.stream_request::<Response>(lent, verb, &self.stream, request).await.map(drop)
    }
}

/// Joins a claim, and then confirms that its holder is still connected. The claim has not been vacant in between, and stays
/// occupied until the server has read this connection's request.
async fn share_claim(exchange: &mut Exchange, subject: &str, holder: &WriteHalf) -> Result<(), AskError> {
    exchange.allow_eviction().await?;
    exchange.occupy(subject).await?;
    exchange.writer.round_trip().await?;
    let mark = exchange.next_mark();
    let inbox = exchange.answer_subject(mark);
    loop {
        holder
            .publish(&Publish { subject: inbox.as_bytes(), reply: None, headers: &[], payload: &Bytes::new() })
            .await?;
        while let Ok(incoming) = timeout(CONFIRM_INTERVAL, exchange.reader.next()).await {
            match incoming? {
                Incoming::Message(message) if Exchange::answered(&message) == Some(mark) => return Ok(()),
                Incoming::Denied(denied) => return Err(AskError::Denied(denied)),
                Incoming::Message(_) | Incoming::Info(_) => {}
            }
        }
    }
}
