//! The publishing node's side of `rhio verify`: responds to `stream-digests` requests from a subscriber with read access.
//!
//! It lists the fingerprints of a range of the source stream, checks which of given sequences it still holds, or checks
//! which KV keys exist. Messages that this node does not publish are left out.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use rhio_core::headers;
use rhio_core::headers::HeaderFlags;
use rhio_core::headers::markers::{is_server_marker, is_tombstone};
use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::log::record::Position;
use rhio_core::signed::Signatures;
use rhio_core::subject::{Filter, check_subject};
use rhio_messages_proto::verify::content::Fingerprinter;
use rhio_messages_proto::verify::wire::{FingerprintEntry, MAX_PAGE, PublishedMessage, Query, Request, Response};
use rhio_nats::read::{Content, ScannedMessage};
use rhio_nats::sink::is_queryable;
use rhio_nats::source::SourceStream;
use rhio_net::protocol::service::DIGESTS;
use rhio_replication::services::{Codec, Route, Service};
use tokio::time::Instant;
use tracing::debug;

use crate::context::Context;
use crate::publication::Logs;
use crate::publication::lineage::Lineage;

/// After this time, a request gets a partial response.
const TIME_SLICE: Duration = Duration::from_secs(3);
/// Messages that are this close on average are read with a consumer, and others one by one.
const MAX_STRIDE: u64 = 32;

pub(super) struct Digests;

impl Service for Digests {
    const NAME: &'static str = DIGESTS;
    type Request = Request;
    type Response = Response;
    type Codec = Self;

    fn reject(_: anyhow::Error) -> Option<Response> {
        Some(Response::Refused)
    }
}

impl Codec<Request> for Digests {
    fn encode(request: &Request) -> Result<Bytes> {
        Ok(request.encode().into())
    }

    fn decode(body: Bytes) -> Result<Request> {
        Ok(Request::decode(body)?)
    }
}

impl Codec<Response> for Digests {
    fn encode(response: &Response) -> Result<Bytes> {
        Ok(response.encode().into())
    }

    fn decode(body: Bytes) -> Result<Response> {
        Ok(Response::decode(body)?)
    }
}

pub fn route(cx: Arc<Context>) -> Route {
    Digests::route(cx, serve)
}

/// `None` makes the peer retry.
async fn serve(cx: Arc<Context>, peer: PublicKey, request: Request) -> Option<Response> {
    let response = respond(&cx, peer, &request).await;
    response.inspect_err(|error| debug!(%peer, %error, "failed to read the source stream for a verification")).ok()
}

async fn respond(cx: &Context, peer: PublicKey, request: &Request) -> Result<Response> {
    let Request { stream, incarnation, filter, query } = request;
    let (admitted, _) = cx.registry.matching(filter, Some(stream), &peer);
    let found = admitted.into_iter().find(|found| found.filter.covers(filter));
    let Some(publication) = found else { return Ok(Response::Refused) };
    let Logs { live, lineage, .. } = publication.logs().borrow().clone();
    let live = live.context("the publication is not running")?;
    if live.descriptor.incarnation() != *incarnation {
        return Ok(Response::Recreated);
    }
    let source = SourceStream::open(&cx.client, stream, &publication.filter).await?;
    if source.is_queue() {
        return Ok(Response::Refused);
    }
    let me = cx.me.to_string();
    let signatures = publication.signatures();
    let deadline = Instant::now() + TIME_SLICE;
    let reader = Reader { cx, request, source, lineage, me, signatures, deadline };
    let response = match query {
        Query::List { from, through, fingerprinter } => reader.list(*from..=*through, *fingerprinter).await?,
        Query::Check(sequences) => reader.check(sequences).await?,
        Query::Keys(subjects) => reader.keys(subjects).await?,
    };
    // The publisher may not have noticed yet that the stream was replaced. A response from an empty one would make the
    // subscriber's `rhio resync --prune` delete every KV key.
    let current = SourceStream::open(&cx.client, stream, &publication.filter).await?;
    ensure!(current.created() == live.source.created(), "the stream has a new creation time");
    Ok(response)
}

struct Reader<'a> {
    cx: &'a Context,
    request: &'a Request,
    source: SourceStream,
    lineage: Arc<Lineage>,
    me: String,
    signatures: Signatures,
    deadline: Instant,
}

impl Reader<'_> {
    /// The position at which a message is published. A JetStream schedule has none. Nor has a message that was
    /// replicated here, unless it is this node's own and a failback has copied it back (`returned`). Its `X-Rhio-`
    /// headers (`stamped`) then have its position, and the incarnation (`life`) of the earlier stream.
    fn position(&self, message: &ScannedMessage) -> Option<Position> {
        let flags = HeaderFlags::of(&message.headers);
        if !flags.came_through_rhio {
            return (!flags.is_schedule).then(|| message.position());
        }
        let (_, stamped) = headers::restore(&message.headers)?;
        let is_returned = self.lineage.returned.iter().any(|returned| returned.incarnation.as_bytes() == stamped.life);
        (is_returned && stamped.author == self.me.as_bytes()).then_some(stamped.position)
    }

    /// Lists a range without checking signatures. That needs the payload, so [`Self::check`] does it.
    async fn list(&self, range: RangeInclusive<u64>, fingerprinter: Fingerprinter) -> Result<Response> {
        let content = if fingerprinter.deep { Content::WithPayloads } else { Content::HeadersOnly };
        let mut walk = self.source.read_range(&self.request.filter, range.clone(), content);
        let mut entries = Vec::new();
        while let Some(message) = walk.next().await? {
            if let Some(position) = self.position(&message) {
                let fingerprint = fingerprinter.of(&message.subject, &message.headers, walk.payload(&message));
                entries.push(FingerprintEntry { seq: message.seq, position, fingerprint });
            }
            if entries.len() == MAX_PAGE || Instant::now() >= self.deadline {
                return Ok(Response::Page(message.seq, entries));
            }
        }
        Ok(Response::Page(*range.end(), entries))
    }

    async fn check(&self, sequences: &[u64]) -> Result<Response> {
        let nearby = self.read_nearby(sequences).await?;
        let mut results = Vec::new();
        for seq in sequences {
            let found = match &nearby {
                Some(nearby) => nearby.get(seq).cloned(),
                None => {
                    let next = self.cx.client.next_stored(&self.request.stream, &self.request.filter, *seq).await?;
                    match next.filter(|next| next.seq == *seq) {
                        // Only a consumer reports a subject that is not UTF-8.
                        Some(next) if next.subject.is_empty() => self.read(&[*seq], *seq..=*seq).await?.remove(seq),
                        next => next.and_then(|next| self.describe(&next)),
                    }
                }
            };
            results.push(match found {
                Some((stored, flags)) => self.is_admitted(*seq, flags).await?.then_some(stored),
                None => None,
            });
            if Instant::now() >= self.deadline {
                break;
            }
        }
        Ok(Response::Checked(results))
    }

    /// `None` if single reads are faster.
    async fn read_nearby(&self, sequences: &[u64]) -> Result<Option<HashMap<u64, (PublishedMessage, HeaderFlags)>>> {
        let first = sequences.iter().min().copied().unwrap_or_default();
        let last = sequences.iter().max().copied().unwrap_or_default();
        if last - first >= MAX_STRIDE * sequences.len() as u64 {
            return Ok(None);
        }
        Ok(Some(self.read(sequences, first..=last).await?))
    }

    /// Finds the `sequences` by reading all of `range`.
    async fn read(
        &self,
        sequences: &[u64],
        range: RangeInclusive<u64>,
    ) -> Result<HashMap<u64, (PublishedMessage, HeaderFlags)>> {
        let mut walk = self.source.read_range(&self.request.filter, range, Content::HeadersOnly);
        let mut found = HashMap::new();
        while let Some(message) = walk.next().await? {
            if sequences.contains(&message.seq) {
                found.extend(self.describe(&message).map(|stored| (message.seq, stored)));
            }
        }
        Ok(found)
    }

    /// `None` for a message that no subscriber has to hold, such as the delete marker that each site's server writes.
    fn describe(&self, message: &ScannedMessage) -> Option<(PublishedMessage, HeaderFlags)> {
        check_subject(&message.subject).ok()?;
        let time = self.position(message).filter(|_| !is_server_marker(&message.headers))?.time;
        let is_tombstone = is_tombstone(&message.headers);
        let subject = Bytes::copy_from_slice(&message.subject);
        Some((PublishedMessage { time, is_tombstone, subject }, HeaderFlags::of(&message.headers)))
    }

    /// Whether the publication's policy on applications' signatures lets a message through. A signed one is verified.
    async fn is_admitted(&self, seq: u64, flags: HeaderFlags) -> Result<bool> {
        if flags.came_through_rhio || self.signatures == Signatures::Ignore {
            return Ok(true);
        }
        if !flags.is_signed {
            return Ok(self.signatures != Signatures::Require);
        }
        let message = self.source.message(SourceSeq(seq)).await?;
        Ok(message.is_some_and(|message| self.signatures.admit(&message.record, true).is_ok()))
    }

    async fn keys(&self, subjects: &[String]) -> Result<Response> {
        ensure!(self.source.mirror_lag() == 0, "the stream is a mirror that has not caught up");
        let mut results = Vec::new();
        for subject in subjects {
            let is_literal = is_queryable(subject.as_bytes()) && Filter::parse(subject).is_ok();
            if !is_literal || !self.request.filter.matches(subject) {
                return Ok(Response::Refused);
            }
            results.push(self.cx.client.last_stored(&self.request.stream, subject).await?.is_some());
            if Instant::now() >= self.deadline {
                break;
            }
        }
        Ok(Response::Present(results))
    }
}
