//! The subscriber's side of `rhio verify`: queries the publishing node (the *author*) about its source stream, and waits
//! for replication to catch up.
//!
//! Progress is read from the local *replicas* of the author's signed logs, which end at what is *committed* (checkpointed).
//! A stream's *incarnation* is an id that changes when it is re-created.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use rhio_core::backoff::Backoff;
use rhio_core::subject::Filter;
use rhio_messages_proto::verify::content::Fingerprinter;
use rhio_messages_proto::verify::wire::{FingerprintEntry, PublishedMessage, Query, Request, Response};
use rhio_nats::read::ScannedMessage;
use rhio_net::protocol::service::DIGESTS;
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::services::{self, CallError, PeerRequestError, Service};
use tokio::time::{Instant, sleep};

use super::server::Digests;
use crate::description::DescribedStream;
use crate::provenance::{is_from, position_in};
use crate::{Context, Subscription, describe};

const MAX_RETRIES: u32 = 4;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));
/// A wait for replication ends after this long without a commit.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_WAIT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const UNEXPECTED: &str = "the author's response does not match the request";
const RECREATED: &str = "the source stream was re-created meanwhile; repeat the command";

/// The subscribed part of one publication.
pub struct Source<'a> {
    pub cx: &'a Context,
    pub subscription: &'a Subscription,
    /// Its stream when the command started.
    pub stream: Arc<DescribedStream>,
    /// The subscribed part under the destination's subjects. `filter` is the same part under the source's subjects.
    pub local_filter: Filter,
    pub publication: Filter,
    filter: Filter,
    author: String,
}

/// Queries the author for the publications that feed a subscription.
pub async fn discover<'a>(cx: &'a Context, subscription: &'a Subscription) -> Result<Vec<Source<'a>>> {
    let mut sources = Vec::new();
    for stream in streams(cx, subscription).await? {
        let stream = Arc::new(stream);
        let is_queue = stream.is_queue();
        ensure!(!is_queue, "the source is a work queue or an interest stream, which removes replicated messages");
        for publication in &stream.filters {
            let publication = Filter::parse(publication).map_err(|_| anyhow!(UNEXPECTED))?;
            let filters = publication.intersection(&subscription.filter).zip(subscription.to_local(&publication));
            let Some((filter, local_filter)) = filters else { continue };
            let stream = Arc::clone(&stream);
            let author = subscription.author.to_string();
            sources.push(Source { cx, subscription, stream, local_filter, filter, publication, author });
        }
    }
    ensure!(!sources.is_empty(), "the author publishes none of the subscribed subjects");
    Ok(sources)
}

/// Asks the author to describe the source streams as they are now, without their consumers.
pub async fn streams(cx: &Context, subscription: &Subscription) -> Result<Vec<DescribedStream>> {
    let description = describe::fetch(cx, subscription, describe::Consumers::Omitted).await;
    Ok(description.map_err(|error| anyhow!("{error}"))?.streams)
}

/// Waits until what the author had signed of a stream is committed. Returns `false` if replication stalls first.
pub async fn catch_up(subscription: &Subscription, stream: &DescribedStream) -> bool {
    let is_committed = || {
        let replicas = subscription.replicas.all();
        stream.logs.iter().filter(|log| !log.closed).all(|log| {
            let replica = replicas.iter().find(|replica| replica.log.to_string() == log.id);
            replica.and_then(|replica| replica.end().borrow().head).map(|head| head.seq.0) >= log.head
        })
    };
    wait_for(subscription, &is_committed).await
}

/// Waits for a condition while the subscription makes progress. [`MAX_WAIT`] bounds the wait if only other logs do.
pub async fn wait_for(subscription: &Subscription, is_done: &(dyn Fn() -> bool + Sync)) -> bool {
    let mut seen = Vec::new();
    let started = Instant::now();
    let mut advanced_at = started;
    while !is_done() {
        let heads: Vec<_> = subscription.replicas.all().iter().map(|replica| replica.end().borrow().head).collect();
        if heads != seen {
            (seen, advanced_at) = (heads, Instant::now());
        }
        if subscription.control.is_paused() || advanced_at.elapsed() > STALL_TIMEOUT || started.elapsed() > MAX_WAIT {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

impl Source<'_> {
    /// Its stream in a later description.
    pub fn find_in<'s>(&self, streams: &'s [DescribedStream]) -> Result<&'s DescribedStream> {
        streams.iter().find(|stream| stream.incarnation == self.stream.incarnation).ok_or_else(|| anyhow!(RECREATED))
    }

    /// Whether subscribed messages were published and replicated since the command started. `streams` is a later description.
    pub fn has_newer_messages(&self, streams: &[DescribedStream]) -> bool {
        self.committed() > self.stream.last_seq
            && self.find_in(streams).is_ok_and(|current| current.last_published > self.stream.last_published)
    }

    /// Whether a destination message was replicated from this publication and incarnation.
    pub fn is_origin_of(&self, message: &ScannedMessage) -> bool {
        self.local_filter.matches(&message.subject)
            && position_in(message, &self.author, &self.stream.incarnation).is_some()
    }

    /// Whether this source decides if a value's key still exists. The copy of a whole stream has no other source at
    /// this author, so that includes the values from before the stream was re-created.
    pub fn owns_value(&self, message: &ScannedMessage) -> bool {
        self.is_origin_of(message) || self.subscription.source_stream.is_some() && is_from(message, &self.author)
    }

    /// The replica of the publication's live log: the one that the author still writes, as opposed to closed ones.
    pub fn replica(&self) -> Option<Arc<LogReplica>> {
        self.subscription.replicas.all().into_iter().find(|replica| {
            replica.descriptor.filter() == Some(&self.publication)
                && self.stream.logs.iter().any(|log| !log.closed && log.id == replica.log.to_string())
        })
    }

    /// The source sequence up to which the publication is committed, according to its newest log that has any entry. An
    /// empty live log continues where an earlier one ended.
    pub fn committed(&self) -> u64 {
        let mut replicas = self.subscription.replicas.all();
        replicas.retain(|replica| {
            replica.descriptor.filter().is_some_and(|filter| filter.covers(&self.filter))
                && replica.descriptor.incarnation() == self.stream.incarnation
                && replica.end().borrow().head.is_some()
        });
        let latest = replicas.into_iter().max_by_key(|replica| replica.descriptor.epoch);
        latest.map_or(0, |replica| replica.end().borrow().through.seq.0)
    }

    /// Requests the hashes of a page of source messages after `after`. Also returns the last sequence that it covers.
    pub async fn list(&self, after: u64, fingerprinter: Fingerprinter) -> Result<(u64, Vec<FingerprintEntry>)> {
        let from = after + 1;
        let through = self.stream.last_seq;
        match self.query(Query::List { from, through, fingerprinter }).await? {
            Response::Page(end, entries) if (from..=through).contains(&end) => Ok((end, entries)),
            _ => bail!(UNEXPECTED),
        }
    }

    /// What the source holds at each sequence now.
    pub async fn check(&self, mut sequences: Vec<u64>) -> Result<Vec<Option<PublishedMessage>>> {
        let mut all = Vec::new();
        while !sequences.is_empty() {
            let Response::Checked(results) = self.query(Query::Check(sequences.clone())).await? else {
                bail!(UNEXPECTED)
            };
            ensure!((1..=sequences.len()).contains(&results.len()), UNEXPECTED);
            ensure!(results.iter().flatten().all(|stored| self.filter.matches(&stored.subject)), UNEXPECTED);
            sequences.drain(..results.len());
            all.extend(results);
        }
        Ok(all)
    }

    /// Whether the source has a message on each of its subjects now.
    pub async fn has_keys(&self, mut subjects: Vec<String>) -> Result<Vec<bool>> {
        let mut all = Vec::new();
        while !subjects.is_empty() {
            let Response::Present(results) = self.query(Query::Keys(subjects.clone())).await? else {
                bail!(UNEXPECTED)
            };
            ensure!((1..=subjects.len()).contains(&results.len()), UNEXPECTED);
            subjects.drain(..results.len());
            all.extend(results);
        }
        Ok(all)
    }

    async fn query(&self, query: Query) -> Result<Response> {
        let stream = self.stream.name.clone();
        let incarnation = self.stream.incarnation.clone();
        let request = Request { stream, incarnation, filter: self.filter.clone(), query };
        let replication = &self.cx.replication;
        let author = &self.subscription.author;
        let mut retries = 0;
        let response = loop {
            match Digests::call(replication, author, &request).await {
                Ok(response) => break response,
                Err(CallError::Malformed(error)) => bail!("the author's response {error}"),
                Err(CallError::NoResponse(PeerRequestError::NotConnected | PeerRequestError::Failed(_)))
                    if retries < MAX_RETRIES => {}
                Err(CallError::NoResponse(error)) => {
                    bail!("{}", services::diagnose(replication, author, DIGESTS, &error))
                }
            }
            sleep(BACKOFF.delay(retries)).await;
            retries += 1;
        };
        match response {
            Response::Refused => bail!("the author no longer lets this node read '{}'", self.filter),
            Response::Recreated => bail!(RECREATED),
            response => Ok(response),
        }
    }
}
