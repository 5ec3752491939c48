//! Runs at an author during `rhio wait`, and detects that two of the awaited subscribers write to the same stream or
//! bucket. Both would confirm that they store the data, although there is only one copy.
//!
//! Addresses have many spellings, and a restored backup has its original's name and creation time. So if the
//! descriptions of two destinations match, they are probed: one node writes a temporary marker, and the other searches
//! for it.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rhio_core::id::PublicKey;
use rhio_net::protocol::receipts::{AUDIT_REQUEST, AUDIT_RESPONSE, MAX_AUDIT_LEN};
use rhio_net::{StreamError, rpc, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::context::Context;

/// How long it may take to write a marker, search for it and remove it.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// Destinations of one node that are compared, at most.
const MAX_DESTINATIONS: usize = 64;

/// Where a subscription writes. For a bucket, `prefix` selects the author's keys and `local_prefix` is prepended here.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Destination {
    pub subscription: String,
    pub is_bucket: bool,
    /// Empty for a folder, which has any number of names.
    pub name: String,
    pub created: Option<String>,
    pub prefix: String,
    pub local_prefix: String,
}

impl Destination {
    fn may_equal(&self, other: &Self) -> bool {
        (self.is_bucket, &self.name, &self.local_prefix) == (other.is_bucket, &other.name, &other.local_prefix)
            && self.created.as_ref().zip(other.created.as_ref()).is_none_or(|times| times.0 == times.1)
            && (self.prefix.starts_with(&other.prefix) || other.prefix.starts_with(&self.prefix))
    }
}

/// Where to search for a marker.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Marker {
    /// An empty object. Its key lacks the `local_prefix`.
    Object(String),
    /// A message in the node's own JetStream state stream. Nodes that share a destination stream share their JetStream
    /// account too.
    Record { stream: String, token: u64 },
}

/// A request about the destination of one subscription.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Probe {
    pub subscription: String,
    /// The marker to search for. `None` writes one, which stays until the request's stream ends.
    pub find: Option<Marker>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeResponse {
    Marked(Marker),
    /// Follows `Marked`, if the marker stayed until the end of the stream.
    Released,
    Found(bool),
    Failed(String),
}

/// The frame that carries a [`Probe`]. It is sent as an audit request, the author's request to check a destination.
#[derive(Serialize, Deserialize)]
struct ProbeRequest {
    probe: Probe,
}

impl rpc::Request for ProbeRequest {
    type Response = ProbeResponse;
}

impl rpc::Message for ProbeRequest {
    const KIND: u8 = AUDIT_REQUEST;
    const MAX_LEN: usize = MAX_AUDIT_LEN;

    fn encode(&self) -> Bytes {
        json!(self).to_string().into()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        serde_json::from_slice(&payload).map_err(|_| StreamError::Unexpected)
    }
}

impl rpc::Message for ProbeResponse {
    const KIND: u8 = AUDIT_RESPONSE;
    const MAX_LEN: usize = MAX_AUDIT_LEN;
    /// The error if the QUIC stream ends without a response.
    const MISSING: StreamError = StreamError::Unexpected;

    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        serde_json::from_slice(&payload).map_err(|_| StreamError::Unexpected)
    }
}

struct NodeDestination {
    node: PublicKey,
    destination: Destination,
}

impl NodeDestination {
    fn request(&self, find: Option<Marker>) -> ProbeRequest {
        ProbeRequest { probe: Probe { subscription: self.destination.subscription.clone(), find } }
    }
}

/// The destinations of a wait that are known to differ.
#[derive(Default)]
pub struct DistinctDestinations(Mutex<Vec<NodeDestination>>);

impl DistinctDestinations {
    /// Adds a node's destinations. Fails if another node has one of them, or if that cannot be ruled out.
    pub async fn add(&self, cx: &Context, node: PublicKey, destinations: &[Destination]) -> Result<()> {
        let writer = |destination: &Destination| NodeDestination { node, destination: destination.clone() };
        let added: Vec<_> = destinations.iter().take(MAX_DESTINATIONS).map(writer).collect();
        let mut admitted = self.0.lock().await;
        for own in &added {
            let similar: Vec<_> =
                admitted.iter().filter(|other| other.destination.may_equal(&own.destination)).collect();
            if let Some(other) = find_shared(cx, own, &similar).await? {
                bail!("it writes to the same destination as {}, so it holds no separate copy", cx.short_name(&other));
            }
        }
        admitted.extend(added);
        Ok(())
    }
}

/// The node among `others` that has the destination of `own`.
async fn find_shared(cx: &Context, own: &NodeDestination, others: &[&NodeDestination]) -> Result<Option<PublicKey>> {
    if others.is_empty() {
        return Ok(None);
    }
    if let Ok(found) = probe(cx, own, others).await {
        return Ok(found);
    }
    // A paused or full destination takes no marker, but can be searched for one.
    for other in others {
        let unknown =
            |error| anyhow!("cannot tell its destination from that of {}: {error}", cx.short_name(&other.node));
        if probe(cx, other, &[own]).await.map_err(unknown)?.is_some() {
            return Ok(Some(other.node));
        }
    }
    Ok(None)
}

/// Requests that `marking` writes a marker. Returns the first of `searching` that finds it.
async fn probe(cx: &Context, marking: &NodeDestination, searching: &[&NodeDestination]) -> Result<Option<PublicKey>> {
    let probing = async {
        let connection = cx.links.get(&marking.node).context("not connected")?;
        let (mut writer, mut reader) = stream::open(&connection).await?;
        rpc::send(&mut writer, &marking.request(None)).await?;
        let ProbeResponse::Marked(marker) = check(rpc::receive(&mut reader).await)? else { bail!(UNEXPECTED) };
        let found = try_join_all(searching.iter().map(|other| find(cx, other, marker.clone()))).await?;
        let ((), response) = tokio::join!(writer.finish(), rpc::receive(&mut reader));
        let ProbeResponse::Released = check(response)? else { bail!(UNEXPECTED) };
        Ok(found.into_iter().flatten().next())
    };
    timeout(PROBE_TIMEOUT, probing).await.context("timed out")?
}

const UNEXPECTED: &str = "unexpected response";

async fn find(cx: &Context, searching: &NodeDestination, marker: Marker) -> Result<Option<PublicKey>> {
    let connection = cx.links.get(&searching.node).context("not connected")?;
    let response = rpc::call(&connection, &searching.request(Some(marker))).await;
    let ProbeResponse::Found(is_found) = check(response)? else { bail!(UNEXPECTED) };
    Ok(is_found.then_some(searching.node))
}

fn check(response: Result<ProbeResponse, StreamError>) -> Result<ProbeResponse> {
    match response {
        Ok(ProbeResponse::Failed(reason)) => bail!("{reason:.500}"),
        Err(StreamError::Unexpected) => bail!(UNEXPECTED),
        response => Ok(response?),
    }
}
