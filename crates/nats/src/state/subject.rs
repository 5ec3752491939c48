//! The subjects of the state stream, where a node keeps its durable state. They all begin with `$RHIO.<node>.`, so
//! nodes can share a stream.
//!
//! `<key>` identifies the publication, subscription or stream that a record is about.
//!
//! | subject | content |
//! | --- | --- |
//! | `ops.<node>.<log>` | an own log: commits of one operation each |
//! | `ops.<author>.<log>.<subscription>` | a subscription's copy of a log: commits, of which the last is the checkpoint |
//! | `log.<author>.<log>` | the log's descriptor: its author, its start time, and its stream or bucket |
//! | `filter.<stream>.<created>.<subscription>` | a filter under which this incarnation of a destination stream is or was written |
//! | `alias.<key>` | JSON: the id of a source or destination stream whose `Created` time has changed |
//! | `returned.<key>` | JSON: where a publication's stream holds messages that a failback has copied back |
//! | `drained.<key>` | JSON: the position before which every message has left a published queue |
//! | `sent.<stream>.<log>.<peer>.<subjects>` | JSON: the payloads of a published queue that a subscription was sent |
//! | `skipped.<key>` | JSON: the last position at which a subscription has skipped a message while a replica served it |
//! | `rejected.<key>` | JSON: the last writes of a subscription among which its destination queue rejected one |
//! | `early.<key>` | JSON: the range of uncommitted messages that a destination stream has ahead of missing ones |
//! | `intents.<key>` | JSON: the uncommitted writes to an exclusive destination stream |
//! | `reserve` | padding that is purged when storage is full, so that a source queue can drain |
//! | `peaks.<key>` | JSON: the positions in an applied log after which the source's clock went back |
//! | `history.<key>` | JSON: a subscription's unfinished comparisons with its destination, and the messages that it presumes delivered |
//! | `original.<key>` | JSON: `true` if rhio's predecessor has written an author's messages to a destination stream |
//! | `control.<key>` | JSON: whether a subscription is paused, and its pending resync |
//! | `pins.<key>` | JSON: the prefixes that an on-demand subscription replicates |
//! | `denied.<key>` | JSON: whether a bucket subscription was refused, and not admitted since |
//! | `start.<key>` | JSON: the resolved `start` of a subscription |
//! | `consumers.<key>` | JSON: the consumers that rhio manages in a destination stream |
//! | `snapshot.<key>` | JSON: the last known state of the consumers at a subscription's source |
//! | `slots.<key>` | JSON: the prefixes of the subscriptions that share a local bucket and local prefix |
//! | `generation.<key>` | JSON: the generation of the bucket that a subscription's checkpoints or a publication's catalog describe |
//! | `adopted.<name>` | JSON: stands in for rhio's metadata on a destination object, such as one that already existed |
//! | `verified.<shard>` | JSON: digests of verified object versions whose metadata does not name their ETag |
//! | `inflight.<subscription>` | JSON: the object writes and deletes that the leader has in flight |
//! | `suspects.<subscription>` | JSON: the keys on which an earlier leader's request may still take effect |
//! | `receipt.<name>` | a subscriber's latest receipt for one log and subscription |
//! | `coverage.<name>` | JSON: what a destination stream stores of a log, or keys that a bucket has lost |
//! | `matched.<key>` | JSON: a stream or bucket that a pattern has accepted from an author |
//! | `role.<key>` | JSON: that a stream is or was a mirror, and how far its promotion or its refill has got |
//! | `peers` | JSON: the joined peers and the hashes of invites |
//! | `lease` | JSON: which of the node's processes is the leader; only the last message counts |
//! | `server.<log>` | the id of the NATS server that acknowledged the end of an own log |
//! | `retired.<log>` | JSON: `true` if an own log may be pruned to its last operation, because its stream was deleted |
//! | `seen.<log>` | how far an own log's source stream was checked for lost messages; only the last message counts |
//! | `landed.<log>.<subscription>` | which entries of a bucket's log are applied; only the last message counts |
//! | `charter.<author>.<offer>` | the newest forwarding grant of a publication; only the last message counts |
//! | `fork.<author>.<log>` | two operations of the log that contradict each other: see [`rhio_core::log::fork`] |
//! | `address.<node>` | a peer's signed addresses; only the last message counts |
//! | `upload.<name>` | a multipart upload in progress; only the last message counts |
//! | `blob.<hash>` | a blob that a message refers to, and that is not fetched yet |

use std::fmt::Display;

use rhio_core::id::{BlobHash, LogId, PublicKey};

/// A subject without the node's prefix. The [module's table](self) describes each one's content.
///
/// Every string is one subject token.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StateSubject {
    Operations {
        author: PublicKey,
        log: LogId,
        /// The id of the subscription that holds this copy, as 16 hex digits; `None` for an own log.
        subscription: Option<String>,
    },
    Descriptor {
        author: PublicKey,
        log: LogId,
    },
    Filter {
        stream: String,
        /// The destination stream's incarnation.
        created: u64,
        subscription: String,
    },
    Alias(String),
    Returned(String),
    Drained(String),
    Sent {
        /// The queue's id.
        stream: String,
        log: LogId,
        /// The subscriber.
        peer: PublicKey,
        /// A hash of the subscription's subjects.
        subjects: String,
    },
    Skipped(String),
    Rejected(String),
    Early(String),
    Intents(String),
    Reserve,
    Peaks(String),
    History(String),
    Original(String),
    Control(String),
    Pins(String),
    Denied(String),
    Start(String),
    Consumers(String),
    Snapshot(String),
    Slots(String),
    Generation(String),
    Adopted(String),
    Released(String),
    Verified(String),
    InFlight(String),
    Suspects(String),
    Receipt(String),
    Coverage(String),
    Matched(String),
    Role(String),
    Peers,
    Lease,
    Server(LogId),
    Retired(LogId),
    /// Stored as `seen`.
    LossCheckpoint(LogId),
    /// Stored as `landed`.
    CatalogProgress {
        log: LogId,
        subscription: String,
    },
    /// Stored as `charter`.
    Grant {
        author: PublicKey,
        /// The publication's id, as 16 hex digits.
        offer: String,
    },
    Fork {
        author: PublicKey,
        log: LogId,
    },
    Address(PublicKey),
    Upload(String),
    Blob(BlobHash),
}

pub(super) fn prefix(node: impl Display) -> String {
    format!("$RHIO.{node}")
}

impl StateSubject {
    /// The full subject under a node's key, or a filter over all nodes with `*`.
    pub fn of(&self, node: impl Display) -> String {
        let prefix = prefix(node);
        match self {
            Self::Operations { author, log, subscription: None } => format!("{prefix}.ops.{author}.{log}"),
            Self::Operations { author, log, subscription: Some(id) } => format!("{prefix}.ops.{author}.{log}.{id}"),
            Self::Descriptor { author, log } => format!("{prefix}.log.{author}.{log}"),
            Self::Filter { stream, created, subscription: id } => format!("{prefix}.filter.{stream}.{created}.{id}"),
            Self::Alias(key) => format!("{prefix}.alias.{key}"),
            Self::Returned(key) => format!("{prefix}.returned.{key}"),
            Self::Drained(key) => format!("{prefix}.drained.{key}"),
            Self::Sent { stream, log, peer, subjects } => format!("{prefix}.sent.{stream}.{log}.{peer}.{subjects}"),
            Self::Skipped(key) => format!("{prefix}.skipped.{key}"),
            Self::Rejected(key) => format!("{prefix}.rejected.{key}"),
            Self::Early(key) => format!("{prefix}.early.{key}"),
            Self::Intents(key) => format!("{prefix}.intents.{key}"),
            Self::Reserve => format!("{prefix}.reserve"),
            Self::Peaks(key) => format!("{prefix}.peaks.{key}"),
            Self::History(key) => format!("{prefix}.history.{key}"),
            Self::Original(key) => format!("{prefix}.original.{key}"),
            Self::Control(key) => format!("{prefix}.control.{key}"),
            Self::Pins(key) => format!("{prefix}.pins.{key}"),
            Self::Denied(key) => format!("{prefix}.denied.{key}"),
            Self::Start(key) => format!("{prefix}.start.{key}"),
            Self::Consumers(key) => format!("{prefix}.consumers.{key}"),
            Self::Snapshot(key) => format!("{prefix}.snapshot.{key}"),
            Self::Slots(key) => format!("{prefix}.slots.{key}"),
            Self::Generation(key) => format!("{prefix}.generation.{key}"),
            Self::Adopted(name) => format!("{prefix}.adopted.{name}"),
            Self::Released(key) => format!("{prefix}.released.{key}"),
            Self::Verified(shard) => format!("{prefix}.verified.{shard}"),
            Self::InFlight(id) => format!("{prefix}.inflight.{id}"),
            Self::Suspects(id) => format!("{prefix}.suspects.{id}"),
            Self::Receipt(name) => format!("{prefix}.receipt.{name}"),
            Self::Coverage(name) => format!("{prefix}.coverage.{name}"),
            Self::Matched(key) => format!("{prefix}.matched.{key}"),
            Self::Role(key) => format!("{prefix}.role.{key}"),
            Self::Peers => format!("{prefix}.peers"),
            Self::Lease => format!("{prefix}.lease"),
            Self::Server(log) => format!("{prefix}.server.{log}"),
            Self::Retired(log) => format!("{prefix}.retired.{log}"),
            Self::LossCheckpoint(log) => format!("{prefix}.seen.{log}"),
            Self::CatalogProgress { log, subscription } => format!("{prefix}.landed.{log}.{subscription}"),
            Self::Grant { author, offer } => format!("{prefix}.charter.{author}.{offer}"),
            Self::Fork { author, log } => format!("{prefix}.fork.{author}.{log}"),
            Self::Address(of) => format!("{prefix}.address.{of}"),
            Self::Upload(name) => format!("{prefix}.upload.{name}"),
            Self::Blob(hash) => format!("{prefix}.blob.{hash}"),
        }
    }

    /// Parses a full subject; `None` if it is another node's, or of an unknown kind.
    pub fn parse(node: PublicKey, subject: &str) -> Option<Self> {
        let rest = subject.strip_prefix(&prefix(node))?.strip_prefix('.')?;
        let tokens: Vec<&str> = rest.split('.').collect();
        Some(match tokens[..] {
            ["ops", author, log] => {
                Self::Operations { author: author.parse().ok()?, log: log.parse().ok()?, subscription: None }
            }
            ["ops", author, log, id] => Self::Operations {
                author: author.parse().ok()?,
                log: log.parse().ok()?,
                subscription: Some(id.to_owned()),
            },
            ["log", author, log] => Self::Descriptor { author: author.parse().ok()?, log: log.parse().ok()? },
            ["filter", stream, created, id] => {
                Self::Filter { stream: stream.to_owned(), created: created.parse().ok()?, subscription: id.to_owned() }
            }
            ["alias", key] => Self::Alias(key.to_owned()),
            ["returned", key] => Self::Returned(key.to_owned()),
            ["drained", key] => Self::Drained(key.to_owned()),
            ["sent", stream, log, peer, subjects] => Self::Sent {
                stream: stream.to_owned(),
                log: log.parse().ok()?,
                peer: peer.parse().ok()?,
                subjects: subjects.to_owned(),
            },
            ["skipped", key] => Self::Skipped(key.to_owned()),
            ["rejected", key] => Self::Rejected(key.to_owned()),
            ["early", key] => Self::Early(key.to_owned()),
            ["intents", key] => Self::Intents(key.to_owned()),
            ["reserve"] => Self::Reserve,
            ["peaks", key] => Self::Peaks(key.to_owned()),
            ["history", key] => Self::History(key.to_owned()),
            ["original", key] => Self::Original(key.to_owned()),
            ["control", key] => Self::Control(key.to_owned()),
            ["pins", key] => Self::Pins(key.to_owned()),
            ["denied", key] => Self::Denied(key.to_owned()),
            ["start", key] => Self::Start(key.to_owned()),
            ["consumers", key] => Self::Consumers(key.to_owned()),
            ["snapshot", key] => Self::Snapshot(key.to_owned()),
            ["slots", key] => Self::Slots(key.to_owned()),
            ["generation", key] => Self::Generation(key.to_owned()),
            ["adopted", name] => Self::Adopted(name.to_owned()),
            ["released", key] => Self::Released(key.to_owned()),
            ["verified", shard] => Self::Verified(shard.to_owned()),
            ["inflight", id] => Self::InFlight(id.to_owned()),
            ["suspects", id] => Self::Suspects(id.to_owned()),
            ["receipt", name] => Self::Receipt(name.to_owned()),
            ["coverage", name] => Self::Coverage(name.to_owned()),
            ["matched", key] => Self::Matched(key.to_owned()),
            ["role", key] => Self::Role(key.to_owned()),
            ["peers"] => Self::Peers,
            ["lease"] => Self::Lease,
            ["server", log] => Self::Server(log.parse().ok()?),
            ["retired", log] => Self::Retired(log.parse().ok()?),
            ["seen", log] => Self::LossCheckpoint(log.parse().ok()?),
            ["landed", log, id] => Self::CatalogProgress { log: log.parse().ok()?, subscription: id.to_owned() },
            ["charter", author, offer] => Self::Grant { author: author.parse().ok()?, offer: offer.to_owned() },
            ["fork", author, log] => Self::Fork { author: author.parse().ok()?, log: log.parse().ok()? },
            ["address", of] => Self::Address(of.parse().ok()?),
            ["upload", name] => Self::Upload(name.to_owned()),
            ["blob", hash] => Self::Blob(hash.parse().ok()?),
            _ => return None,
        })
    }
}

/// A wildcard filter over one kind of [`StateSubject`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatePattern {
    Everything,
    /// All own logs and copies.
    Operations,
    /// An own log.
    Log(LogId),
    /// The copies of a log whose author is not known.
    CopiesOf(LogId),
    Copies {
        author: PublicKey,
        log: LogId,
    },
    Descriptors(PublicKey),
    /// The filters of one incarnation of a destination stream.
    Filters {
        stream: String,
        created: u64,
    },
    /// The filters of all incarnations of a destination stream.
    Destinations(String),
    /// The copies of all logs under a subscription's id.
    Checkpoints(String),
    /// The progress in all catalogs under a subscription's id.
    CatalogProgress(String),
    /// What was sent of a published queue, by the queue's id.
    Sent(String),
    Matched,
    Roles,
    Grants,
    Receipts,
    Forks,
    Addresses,
    Uploads,
    Blobs,
}

impl StatePattern {
    /// The full filter under a node's key, or over all nodes with `*`.
    pub fn of(&self, node: impl Display) -> String {
        let prefix = prefix(node);
        match self {
            Self::Everything => format!("{prefix}.>"),
            Self::Operations => format!("{prefix}.ops.>"),
            Self::Log(log) => format!("{prefix}.ops.*.{log}"),
            Self::CopiesOf(log) => format!("{prefix}.ops.*.{log}.*"),
            Self::Copies { author, log } => format!("{prefix}.ops.{author}.{log}.*"),
            Self::Descriptors(author) => format!("{prefix}.log.{author}.*"),
            Self::Filters { stream, created } => format!("{prefix}.filter.{stream}.{created}.*"),
            Self::Destinations(stream) => format!("{prefix}.filter.{stream}.*.*"),
            Self::Checkpoints(subscription) => format!("{prefix}.ops.*.*.{subscription}"),
            Self::CatalogProgress(subscription) => format!("{prefix}.landed.*.{subscription}"),
            Self::Sent(stream) => format!("{prefix}.sent.{stream}.>"),
            Self::Matched => format!("{prefix}.matched.*"),
            Self::Roles => format!("{prefix}.role.*"),
            Self::Grants => format!("{prefix}.charter.>"),
            Self::Receipts => format!("{prefix}.receipt.*"),
            Self::Forks => format!("{prefix}.fork.>"),
            Self::Addresses => format!("{prefix}.address.*"),
            Self::Uploads => format!("{prefix}.upload.*"),
            Self::Blobs => format!("{prefix}.blob.*"),
        }
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::subject::Filter;

    use super::*;

    #[test]
    fn each_pattern_matches_only_its_subjects() {
        let key = |fill| p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into();
        let (node, author): (PublicKey, PublicKey) = (key(1), key(2));
        let (log, other) = (LogId::from_bytes([5; 32]), LogId::from_bytes([6; 32]));
        let (id, stream, created) = ("0123456789abcdef".to_owned(), "S".to_owned(), 17);
        let own = StateSubject::Operations { author, log, subscription: None };
        let copy = StateSubject::Operations { author, log, subscription: Some(id.clone()) };
        let elsewhere = StateSubject::Operations { author: node, log: other, subscription: Some(id.clone()) };
        let all = [
            own.clone(),
            copy.clone(),
            elsewhere.clone(),
            StateSubject::Descriptor { author, log },
            StateSubject::Filter { stream: stream.clone(), created, subscription: id.clone() },
            StateSubject::CatalogProgress { log, subscription: id.clone() },
            StateSubject::Grant { author, offer: id.clone() },
            StateSubject::Fork { author, log },
            StateSubject::Address(author),
            StateSubject::Upload(id.clone()),
            StateSubject::Blob(BlobHash::from_bytes([6; 32])),
        ];
        let of_this = |subject: &StateSubject| vec![subject.clone()];
        for (pattern, found) in [
            (StatePattern::Everything, all.to_vec()),
            (StatePattern::Operations, all[..3].to_vec()),
            (StatePattern::Log(log), of_this(&own)),
            (StatePattern::CopiesOf(log), of_this(&copy)),
            (StatePattern::Copies { author: node, log: other }, of_this(&elsewhere)),
            (StatePattern::Descriptors(author), of_this(&all[3])),
            (StatePattern::Filters { stream, created }, of_this(&all[4])),
            (StatePattern::CatalogProgress(id), of_this(&all[5])),
            (StatePattern::Grants, of_this(&all[6])),
            (StatePattern::Forks, of_this(&all[7])),
            (StatePattern::Addresses, of_this(&all[8])),
            (StatePattern::Uploads, of_this(&all[9])),
            (StatePattern::Blobs, of_this(&all[10])),
        ] {
            let filter = Filter::parse(&pattern.of(node)).unwrap();
            let matching: Vec<_> = all.iter().filter(|subject| filter.matches(&subject.of(node))).cloned().collect();
            assert_eq!(matching, found, "{pattern:?}");
        }
    }

    #[test]
    fn subjects_round_trip_and_foreign_ones_do_not_parse() {
        let key = |fill| p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into();
        let (node, author): (PublicKey, PublicKey) = (key(1), key(2));
        let log = LogId::from_bytes([5; 32]);
        let id = || "0123456789abcdef".to_owned();
        for (subject, text) in [
            (StateSubject::Operations { author, log, subscription: None }, format!("ops.{author}.{log}")),
            (
                StateSubject::Operations { author, log, subscription: Some(id()) },
                format!("ops.{author}.{log}.{}", id()),
            ),
            (StateSubject::Descriptor { author, log }, format!("log.{author}.{log}")),
            (
                StateSubject::Filter { stream: "S".to_owned(), created: 17, subscription: id() },
                format!("filter.S.17.{}", id()),
            ),
            (StateSubject::Alias(id()), format!("alias.{}", id())),
            (StateSubject::Returned(id()), format!("returned.{}", id())),
            (StateSubject::Drained(id()), format!("drained.{}", id())),
            (StateSubject::Early(id()), format!("early.{}", id())),
            (StateSubject::Role(id()), format!("role.{}", id())),
            (StateSubject::Peaks(id()), format!("peaks.{}", id())),
            (StateSubject::History(id()), format!("history.{}", id())),
            (StateSubject::Denied(id()), format!("denied.{}", id())),
            (StateSubject::Original(id()), format!("original.{}", id())),
            (StateSubject::Released(id()), format!("released.{}", id())),
            (StateSubject::Verified(id()), format!("verified.{}", id())),
            (StateSubject::InFlight(id()), format!("inflight.{}", id())),
            (StateSubject::Suspects(id()), format!("suspects.{}", id())),
            (StateSubject::Server(log), format!("server.{log}")),
            (StateSubject::Retired(log), format!("retired.{log}")),
            (StateSubject::LossCheckpoint(log), format!("seen.{log}")),
            (StateSubject::CatalogProgress { log, subscription: id() }, format!("landed.{log}.{}", id())),
            (StateSubject::Grant { author, offer: id() }, format!("charter.{author}.{}", id())),
            (StateSubject::Fork { author, log }, format!("fork.{author}.{log}")),
            (StateSubject::Address(author), format!("address.{author}")),
            (StateSubject::Upload(id()), format!("upload.{}", id())),
            (StateSubject::Blob(BlobHash::from_bytes([6; 32])), format!("blob.{}", "06".repeat(32))),
        ] {
            assert_eq!(subject.of(node), format!("$RHIO.{node}.{text}"));
            assert_eq!(StateSubject::parse(node, &subject.of(node)), Some(subject.clone()));
            assert_eq!(StateSubject::parse(author, &subject.of(node)), None, "another node's");
        }
        assert_eq!(StateSubject::parse(node, &format!("$RHIO.{node}.unknown.{author}.{log}")), None);
        assert_eq!(StateSubject::parse(node, "orders.new"), None);
    }
}
