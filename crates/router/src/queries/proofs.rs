//! Exports a proof that an author signed one message or object, which can be verified offline.
//!
//! A proof has the item's operation, subscribers' receipts for it, and the operations that link the two. It comes from
//! this node's own log, or from its copy of the author's.

use std::cmp::Reverse;
use std::time::Duration;

use rhio_api::model::Kind;
use rhio_api::{CommandError, ErrorKind};
use rhio_core::codec::decimal;
use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::{CanonicalRecord, SourceRecord};
use rhio_core::object::ObjectKey;
use rhio_core::receipts::format::{ItemSelector, MAX_CHAIN_LEN, Proof};
use rhio_messages::publication::Publication;
use rhio_nats::state::{LogSubject, StateError};
use rhio_objects_proto::moves;
use rhio_replication::logs::replica::LogReplicas;
use rhio_replication::logs::search;
use rhio_replication::logs::search::{Found, Missing};
use rhio_replication::runtime::clock::now_millis;

use crate::Router;

/// In the worst case, a search reads the whole catalog.
const TIMEOUT: Duration = Duration::from_secs(50);
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct ProofRequest {
    /// `BUCKET/KEY` or `STREAM/SEQUENCE`, as the author names them, optionally after the author's `NODE/`.
    pub item: String,
    /// The author. By default this node if it publishes the name, else the only peer that it has the name from.
    pub node: Option<String>,
    /// Decides between a bucket and a stream with one name.
    pub kind: Option<Kind>,
}

struct Log {
    descriptor: LogDescriptor,
    subject: LogSubject,
}

impl Router {
    /// A proof for an item, with the receipts that this node has for it.
    ///
    /// Fails with `NotFound` for an unknown or unpublished item, `Gone` for one that has left the log, and `Conflict`
    /// for an ambiguous name or a message that is not signed yet.
    pub async fn proof(&self, request: ProofRequest) -> Result<Proof, CommandError> {
        // Right after a start, the proof would lack signers.
        let loaded = tokio::time::timeout(LOAD_TIMEOUT, self.contexts.replication.receipts.loaded()).await;
        loaded.map_err(|_| CommandError::unavailable("the stored receipts are not loaded yet; try again"))?;
        let timed_out = |_| CommandError::new(ErrorKind::Timeout, "timed out searching the log for the item");
        tokio::time::timeout(TIMEOUT, self.prove(request)).await.map_err(timed_out)?
    }

    async fn prove(&self, ProofRequest { item, node, kind }: ProofRequest) -> Result<Proof, CommandError> {
        let node = node.map(|node| self.resolve_node(&node)).transpose()?;
        let (node, path) = match self.split_author(&item) {
            Some((author, _)) if node.is_some_and(|node| node != author) => {
                return Err(CommandError::invalid(format!("'{item}' and --node name different authors")));
            }
            Some((author, path)) => (Some(author), path),
            None => (node, item.as_str()),
        };
        let Some((name, rest)) = path.split_once('/').filter(|(name, rest)| !name.is_empty() && !rest.is_empty())
        else {
            return Err(CommandError::invalid(format!("'{item}' is not BUCKET/KEY or STREAM/SEQUENCE")));
        };
        let me = self.contexts.replication.me;
        let sequence = decimal(rest.as_bytes()).map(SourceSeq);
        let mut origins = self.origins(name);
        origins.retain(|(author, of)| node.is_none_or(|node| node == *author) && kind.is_none_or(|kind| kind == *of));
        if sequence.is_none() && origins.iter().any(|(_, kind)| *kind == Kind::Bucket) {
            origins.retain(|(_, kind)| *kind == Kind::Bucket);
        }
        if origins.iter().any(|(author, _)| *author == me) {
            origins.retain(|(author, _)| *author == me);
        }
        let Some(&(author, kind)) = origins.first() else {
            let reason = format!(
                "'{name}' is not a bucket or stream that this node publishes or has replicated; use the author's name for it"
            );
            return Err(CommandError::not_found(reason));
        };
        if origins.iter().any(|other| other.0 != author) {
            return Err(CommandError::conflict(format!("several peers publish '{name}'; choose one with --node")));
        }
        if origins.iter().any(|other| other.1 != kind) {
            return Err(CommandError::conflict(format!("'{name}' is both a bucket and a stream; choose with --kind")));
        }
        if kind == Kind::Bucket {
            let key = ObjectKey::new(rest).map_err(|error| CommandError::invalid(error.to_string()))?;
            return self.prove_object(author, name, &key).await;
        }
        let invalid = || CommandError::invalid(format!("'{rest}' is not a sequence number of stream '{name}'"));
        self.prove_message(author, name, sequence.filter(|sequence| sequence.0 > 0).ok_or_else(invalid)?).await
    }

    /// Splits off a leading `NODE/`. A bucket or stream with that name takes precedence.
    fn split_author<'a>(&self, item: &'a str) -> Option<(PublicKey, &'a str)> {
        let (first, rest) = item.split_once('/')?;
        let is_node = rest.contains('/') && self.origins(first).is_empty();
        Some((self.resolve_node(first).ok().filter(|_| is_node)?, rest))
    }

    /// The authors that have a bucket or stream with this name.
    fn origins(&self, name: &str) -> Vec<(PublicKey, Kind)> {
        let me = self.contexts.replication.me;
        let messages = &self.contexts.messages.registry;
        let objects = &self.contexts.objects.registry;
        let own_bucket = objects.publication(name).map(|_| me);
        let buckets = objects.subscriptions().into_iter().filter(|of| of.remote == name).map(|of| of.author);
        let own_stream = messages.publications().iter().any(|of| of.stream == name).then_some(me);
        let streams = self.replicated_streams(name).into_iter().map(|log| log.descriptor.author);
        let buckets = own_bucket.into_iter().chain(buckets).map(|author| (author, Kind::Bucket));
        buckets.chain(own_stream.into_iter().chain(streams).map(|author| (author, Kind::Subject))).collect()
    }

    fn replicated_streams(&self, stream: &str) -> Vec<Log> {
        let subscriptions = self.contexts.messages.registry.subscriptions();
        let logs = subscriptions.iter().flat_map(|of| copies(&of.replicas));
        logs.filter(|log| log.descriptor.source().is_some_and(|source| source.stream == stream)).collect()
    }

    async fn prove_object(&self, author: PublicKey, bucket: &str, key: &ObjectKey) -> Result<Proof, CommandError> {
        let state = &self.contexts.replication.state;
        for log in self.catalogs_with(author, bucket, key)? {
            let Some(found) = search::entry(state, &log.subject, key).await.map_err(unavailable)? else { continue };
            return match found.operation.entries().get(found.index) {
                Some(CatalogEntry::Put(_)) => self.assemble(&log, &found, None).await,
                Some(entry) if moves::marked(entry).is_some() => {
                    Err(CommandError::new(ErrorKind::Gone, format!("the author has moved '{bucket}/{key}'")))
                }
                Some(CatalogEntry::Unread(_)) => Err(unreadable(bucket, key)),
                _ => Err(CommandError::new(ErrorKind::Gone, format!("the author has deleted '{bucket}/{key}'"))),
            };
        }
        Err(not_in_catalog(bucket, key))
    }

    /// The catalogs that may list the key, newest first.
    fn catalogs_with(&self, author: PublicKey, bucket: &str, key: &ObjectKey) -> Result<Vec<Log>, CommandError> {
        let cx = &self.contexts.objects;
        if let Some(publication) = cx.registry.publication(bucket).filter(|_| author == cx.me) {
            if !publication.filter.admits(key.as_str()) {
                let reason = format!("'{bucket}/{key}' is not published: 'prefix' or 'exclude' leaves it out");
                return Err(CommandError::not_found(reason));
            }
            let view = publication.view().borrow().clone().ok_or_else(|| not_ready(bucket))?;
            let logged = publication.read_inventory(|inventory| inventory.holds(key).then(|| inventory.is_unread(key)));
            // This saves a search of the whole catalog.
            let is_unread = logged.ok_or_else(|| not_ready(bucket))?.ok_or_else(|| not_in_catalog(bucket, key))?;
            if is_unread {
                return Err(unreadable(bucket, key));
            }
            return Ok(vec![Log { descriptor: view.descriptor, subject: view.subject }]);
        }
        let mut subscriptions = cx.registry.subscriptions();
        subscriptions.retain(|of| of.author == author && of.remote == bucket && of.keys.wants(key));
        if subscriptions.is_empty() {
            return Err(CommandError::not_found(format!("'{bucket}/{key}' is outside the subscribed prefix")));
        }
        let mut logs: Vec<_> = subscriptions.iter().flat_map(|of| copies(&of.catalog_copies)).collect();
        logs.sort_by_key(|log| Reverse(log.descriptor.epoch));
        if logs.is_empty() { Err(not_ready(bucket)) } else { Ok(logs) }
    }

    async fn prove_message(&self, author: PublicKey, stream: &str, sequence: SourceSeq) -> Result<Proof, CommandError> {
        let cx = &self.contexts.messages;
        let mut publications = cx.registry.publications();
        publications.retain(|of| author == cx.me && of.stream == stream);
        let mut logs = self.replicated_streams(stream);
        logs.retain(|log| log.descriptor.author == author);
        let own = publications.iter().flat_map(|of| descriptors(of));
        logs.extend(own.map(|descriptor| Log { subject: cx.state.own_subject(descriptor.id()), descriptor }));
        logs.sort_by_key(|log| Reverse(log.descriptor.epoch));
        // A stream that was recreated uses its sequences again.
        let newest = logs.first().ok_or_else(|| not_ready(stream))?.descriptor.clone();
        logs.retain(|log| log.descriptor.same_origin(&newest));

        // A publication appends to its live log, and has none while it starts or recovers.
        let live: Vec<_> = publications.iter().filter_map(|of| of.logs().borrow().live.clone()).collect();
        let message = match live.first() {
            Some(live) => live.source.message(sequence).await.map_err(|e| CommandError::unavailable(e.to_string()))?,
            None => None,
        };
        // Several logs may list the sequence, each with its own receipts. The newest log determines which message is
        // meant.
        let mut best = None::<Proof>;
        let mut signed = None;
        let mut is_pruned = false;
        for log in &logs {
            let found = match search::message(&cx.state, &log.subject, sequence).await.map_err(unavailable)? {
                Ok(found) => found,
                Err(missing) => {
                    is_pruned |= missing == Missing::Pruned;
                    continue;
                }
            };
            let Some(&entry) = found.operation.records().get(found.index) else { continue };
            if *signed.get_or_insert(entry) != entry {
                continue;
            }
            let record = message.as_ref().map(|message| &message.record).filter(|of| of.digest() == entry.digest);
            let proof = self.assemble(log, &found, record).await?;
            if best.as_ref().is_none_or(|best| proof.signers().len() > best.signers().len()) {
                best = Some(proof);
            }
        }
        let is_published =
            |message: &SourceRecord| publications.iter().any(|of| of.filter.matches(message.record.subject()));
        let (kind, reason) = match (best, &message) {
            (Some(proof), _) => return Ok(proof),
            (None, Some(message)) if !is_published(message) => {
                (ErrorKind::NotFound, "is not published: no publication matches its subject")
            }
            _ if live.len() < publications.len() => return Err(not_ready(stream)),
            (None, Some(_)) => {
                (ErrorKind::Conflict, "is not signed: it is still waiting, or the publication rejected it")
            }
            _ if is_pruned => {
                (ErrorKind::Gone, "has been pruned from the log; export proofs before messages leave the stream")
            }
            _ => (
                ErrorKind::NotFound,
                "is not in the log: it does not exist, was never published, or has not arrived yet",
            ),
        };
        Err(CommandError::new(kind, format!("message {sequence} of stream '{stream}' {reason}")))
    }

    /// Builds the proof. A receipt names the last operation that it covers (its `head`), so the proof includes the
    /// operations that follow the item's, up to the furthest head that is within `MAX_CHAIN_LEN`.
    async fn assemble(
        &self,
        log: &Log,
        found: &Found,
        record: Option<&CanonicalRecord>,
    ) -> Result<Proof, CommandError> {
        let cx = &self.contexts.replication;
        let receipts = cx.receipts.of(log.descriptor.id());
        let distances = receipts.iter().filter_map(|of| of.claim().head?.seq.0.checked_sub(found.operation.seq().0));
        let count = distances.filter(|distance| *distance <= MAX_CHAIN_LEN as u64).max().unwrap_or(0) as usize;
        let following = search::following(&cx.state, &log.subject, found, count).await.map_err(unavailable)?;
        let subject = record.map(|record| (record.subject().to_vec().into(), record.proof()));
        let selector = ItemSelector { index: found.index, subject };
        Proof::export(&cx.key, now_millis(), &log.descriptor, &found.operation, &selector, &following, &receipts)
            .map_err(|error| {
                CommandError::new(ErrorKind::Internal, format!("the stored log yields no valid proof: {error}"))
            })
    }
}

fn copies(stored: &LogReplicas) -> Vec<Log> {
    stored.all().iter().map(|of| Log { descriptor: of.descriptor.clone(), subject: of.subject.clone() }).collect()
}

fn descriptors(publication: &Publication) -> Vec<LogDescriptor> {
    let logs = publication.logs().borrow().clone();
    let closed = logs.closed.into_iter().map(|log| log.descriptor);
    closed.chain(logs.live.map(|live| live.descriptor.clone())).collect()
}

fn unavailable(error: StateError) -> CommandError {
    CommandError::unavailable(error.to_string())
}

fn not_ready(name: &str) -> CommandError {
    CommandError::unavailable(format!("the log of '{name}' is not available yet; see `rhio status`"))
}

fn not_in_catalog(bucket: &str, key: &ObjectKey) -> CommandError {
    let reason =
        format!("'{bucket}/{key}' is not in the catalog: it does not exist, was deleted, or is not listed yet");
    CommandError::not_found(reason)
}

fn unreadable(bucket: &str, key: &ObjectKey) -> CommandError {
    CommandError::conflict(format!("'{bucket}/{key}' has no signed hash, because its author cannot read it"))
}
