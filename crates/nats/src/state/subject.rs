//! The subjects of the state stream: what stands where. They all begin with `$RHIO.<node>.`, so nodes can share a stream.
//!
//! | subject | what the messages hold |
//! | --- | --- |
//! | `ops.<node>.<log>` | own log: one commit with one operation each |
//! | `ops.<author>.<log>.<subscription>` | a log as it was applied: commits; the last one is the cursor |
//! | `log.<author>.<log>` | the log's descriptor |
//! | `catalog.<author>.<log>` | a bucket log's descriptor in [format 1](super::format1); no longer written |
//! | `filter.<stream>.<created>.<subscription>` | a filter under which a local stream, in this life of it, is written to or was |
//! | `alias.<key>` | JSON: the id of a source or destination stream whose `Created` time has changed |
//! | `returned.<key>` | JSON: where a publication's stream holds messages that a failback has copied back |
//! | `drained.<key>` | JSON: the position before which every message has left a published queue |
//! | `sent.<stream>.<log>.<peer>.<subjects>` | JSON: the payloads of a published queue that a subscription was sent |
//! | `skipped.<key>` | JSON: the last position at which a subscription has skipped a message while a replica served it |
//! | `rejected.<key>` | JSON: the last writes of a subscription among which its destination queue rejected one |
//! | `intents.<key>` | JSON: the uncommitted writes to an exclusive destination stream |
//! | `reserve` | padding that is purged when storage is full, so that a source queue can drain |
//! | `peaks.<key>` | JSON: the positions in an applied log after which the source's clock went back |
//! | `control.<key>` | JSON: whether a subscription is paused, and its pending resync |
//! | `pins.<key>` | JSON: the prefixes that an on-demand subscription replicates |
//! | `denied.<key>` | JSON: whether a bucket subscription was refused, and not admitted since |
//! | `start.<key>` | JSON: the resolved `start` of a subscription |
//! | `consumers.<key>` | JSON: the consumers that rhio manages in a destination stream |
//! | `snapshot.<key>` | JSON: the last known state of the consumers at a subscription's source |
//! | `slots.<key>` | JSON: the prefixes of the subscriptions that share a local bucket and local prefix |
//! | `generation.<key>` | JSON: the generation of the bucket that a subscription's checkpoints or a publication's catalog describe |
//! | `adopted.<name>` | JSON: an object that was adopted without being marked |
//! | `verified.<shard>` | JSON: digests of verified object versions whose metadata does not name their ETag |
//! | `inflight.<subscription>` | JSON: the object writes and deletes that the leader has in flight |
//! | `suspects.<subscription>` | JSON: the keys on which an earlier leader's request may still land |
//! | `receipt.<name>` | a reader's latest receipt for one log and subscription |
//! | `coverage.<name>` | JSON: what a destination stream stores of a log, or keys that a bucket has lost |
//! | `peers` | JSON: the joined peers and the hashes of invites |
//! | `lease` | JSON: the replica that leads; only the last message counts |
//! | `server.<log>` | id of the NATS server that acknowledged the end of an own log |
//! | `seen.<log>` | how far an own log's stream was looked at, of which not every message is in the log; only the last one counts |
//! | `landed.<log>.<subscription>` | which entries of a bucket's log are settled; only the last message counts |
//! | `charter.<author>.<offer>` | the newest charter about a publication; only the last message counts |
//! | `fork.<author>.<log>` | two operations of the log that contradict each other: see [`rhio_core::log::fork`] |
//! | `address.<node>` | where another node was; only the last message counts |
//! | `upload.<name>` | an upload in parts that is under way; only the last message counts |
//! | `blob.<hash>` | a blob that a message has named, and that is not here yet |

use std::fmt::Display;

use rhio_core::id::{BlobHash, LogId, PublicKey};

/// One subject.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StateSubject {
    /// Operations of a log: a subscription's copy, or the author's own when there is none.
    Operations {
        /// Who signs it.
        author: PublicKey,
        /// The log.
        log: LogId,
        /// Whose copy it is: 16 hex digits.
        subscription: Option<String>,
    },
    /// What a log is about.
    Descriptor {
        /// Who signs it.
        author: PublicKey,
        /// The log.
        log: LogId,
    },
    /// What a bucket's log in format 1 is about.
    Format1Catalog {
        /// Who signs it.
        author: PublicKey,
        /// The log.
        log: LogId,
    },
    /// The filter of a subscription.
    Filter {
        /// The local stream.
        stream: String,
        /// When that was created.
        created: u64,
        /// The subscription.
        subscription: String,
    },
    /// The id of a stream whose `Created` time has changed. Each of these four has a key of one token.
    Alias(String),
    /// Where a publication's stream holds returned messages.
    Returned(String),
    /// How far a published queue has been drained.
    Drained(String),
    /// The payloads of a published queue that a subscription was sent.
    Sent {
        /// The stream's id: one token.
        stream: String,
        /// The log.
        log: LogId,
        /// The subscriber.
        peer: PublicKey,
        /// A hash of the subscription's subjects: one token.
        subjects: String,
    },
    /// Where a subscription last skipped a message while a replica served it.
    Skipped(String),
    /// Where a destination queue last rejected a write.
    Rejected(String),
    /// The uncommitted writes to an exclusive destination stream.
    Intents(String),
    /// Padding that is purged when storage is full.
    Reserve,
    /// Where the source's clock went back in an applied log.
    Peaks(String),
    /// That a destination stream has messages of an author which the original rhio delivered.
    Original(String),
    /// A subscription's pause and pending resync.
    Control(String),
    /// A subscription's pinned prefixes.
    Pins(String),
    /// Whether a bucket subscription was refused, and not admitted since.
    Denied(String),
    /// A subscription's resolved start position.
    Start(String),
    /// The consumers that rhio manages in a destination stream.
    Consumers(String),
    /// The last known state of the consumers at a subscription's source.
    Snapshot(String),
    /// The prefixes of the subscriptions that share a local bucket and local prefix.
    Slots(String),
    /// The generation of a subscription's or publication's bucket.
    Generation(String),
    /// An object that was adopted without being marked, by a name of one token.
    Adopted(String),
    /// One shard of the verified object versions, by a name of one token.
    Verified(String),
    /// A bucket subscription's writes and deletes in flight.
    InFlight(String),
    /// The keys that a bucket subscription rechecks after a failover.
    Suspects(String),
    /// A reader's receipt, by a name of one token.
    Receipt(String),
    /// What a destination stream stores of a log, or what a destination bucket has lost, by a name of one token.
    Coverage(String),
    /// The joined peers and the invites.
    Peers,
    /// The leader's lease.
    Lease,
    /// Which server acknowledged the end of an own log.
    Server(LogId),
    /// How far the stream of an own log was looked at.
    Seen(LogId),
    /// What is settled of a bucket's log.
    Landed {
        /// The log.
        log: LogId,
        /// Which subscription has settled it.
        subscription: String,
    },
    /// What an author says about a publication.
    Charter {
        /// Who signs it.
        author: PublicKey,
        /// The publication: 16 hex digits.
        offer: String,
    },
    /// What proves that an author has signed two versions of a log.
    Fork {
        /// Who signed them.
        author: PublicKey,
        /// The log.
        log: LogId,
    },
    /// Where another node was.
    Address(PublicKey),
    /// An upload, by its name: one token.
    Upload(String),
    /// A blob that a message has named.
    Blob(BlobHash),
}

/// The beginning of every subject of a node.
fn prefix(node: impl Display) -> String {
    format!("$RHIO.{node}")
}

impl StateSubject {
    /// The subject in the stream of this node, or of all nodes with `*`.
    pub fn of(&self, node: impl Display) -> String {
        let prefix = prefix(node);
        match self {
            Self::Operations { author, log, subscription: None } => format!("{prefix}.ops.{author}.{log}"),
            Self::Operations { author, log, subscription: Some(id) } => format!("{prefix}.ops.{author}.{log}.{id}"),
            Self::Descriptor { author, log } => format!("{prefix}.log.{author}.{log}"),
            Self::Format1Catalog { author, log } => format!("{prefix}.catalog.{author}.{log}"),
            Self::Filter { stream, created, subscription: id } => format!("{prefix}.filter.{stream}.{created}.{id}"),
            Self::Alias(key) => format!("{prefix}.alias.{key}"),
            Self::Returned(key) => format!("{prefix}.returned.{key}"),
            Self::Drained(key) => format!("{prefix}.drained.{key}"),
            Self::Sent { stream, log, peer, subjects } => format!("{prefix}.sent.{stream}.{log}.{peer}.{subjects}"),
            Self::Skipped(key) => format!("{prefix}.skipped.{key}"),
            Self::Rejected(key) => format!("{prefix}.rejected.{key}"),
            Self::Intents(key) => format!("{prefix}.intents.{key}"),
            Self::Reserve => format!("{prefix}.reserve"),
            Self::Peaks(key) => format!("{prefix}.peaks.{key}"),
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
            Self::Verified(shard) => format!("{prefix}.verified.{shard}"),
            Self::InFlight(id) => format!("{prefix}.inflight.{id}"),
            Self::Suspects(id) => format!("{prefix}.suspects.{id}"),
            Self::Receipt(name) => format!("{prefix}.receipt.{name}"),
            Self::Coverage(name) => format!("{prefix}.coverage.{name}"),
            Self::Peers => format!("{prefix}.peers"),
            Self::Lease => format!("{prefix}.lease"),
            Self::Server(log) => format!("{prefix}.server.{log}"),
            Self::Seen(log) => format!("{prefix}.seen.{log}"),
            Self::Landed { log, subscription } => format!("{prefix}.landed.{log}.{subscription}"),
            Self::Charter { author, offer } => format!("{prefix}.charter.{author}.{offer}"),
            Self::Fork { author, log } => format!("{prefix}.fork.{author}.{log}"),
            Self::Address(of) => format!("{prefix}.address.{of}"),
            Self::Upload(name) => format!("{prefix}.upload.{name}"),
            Self::Blob(hash) => format!("{prefix}.blob.{hash}"),
        }
    }

    /// Reads a subject of this node; `None` for any other, and for an unknown kind.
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
            ["catalog", author, log] => Self::Format1Catalog { author: author.parse().ok()?, log: log.parse().ok()? },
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
            ["intents", key] => Self::Intents(key.to_owned()),
            ["reserve"] => Self::Reserve,
            ["peaks", key] => Self::Peaks(key.to_owned()),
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
            ["verified", shard] => Self::Verified(shard.to_owned()),
            ["inflight", id] => Self::InFlight(id.to_owned()),
            ["suspects", id] => Self::Suspects(id.to_owned()),
            ["receipt", name] => Self::Receipt(name.to_owned()),
            ["coverage", name] => Self::Coverage(name.to_owned()),
            ["peers"] => Self::Peers,
            ["lease"] => Self::Lease,
            ["server", log] => Self::Server(log.parse().ok()?),
            ["seen", log] => Self::Seen(log.parse().ok()?),
            ["landed", log, id] => Self::Landed { log: log.parse().ok()?, subscription: id.to_owned() },
            ["charter", author, offer] => Self::Charter { author: author.parse().ok()?, offer: offer.to_owned() },
            ["fork", author, log] => Self::Fork { author: author.parse().ok()?, log: log.parse().ok()? },
            ["address", of] => Self::Address(of.parse().ok()?),
            ["upload", name] => Self::Upload(name.to_owned()),
            ["blob", hash] => Self::Blob(hash.parse().ok()?),
            _ => return None,
        })
    }
}

/// Subjects that have something in common, to look for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatePattern {
    /// All that a node has.
    Everything,
    /// Operations, own ones and copies.
    Operations,
    /// Operations of a log as its author keeps them.
    Log(LogId),
    /// The copies of a log, whoever signs it.
    CopiesOf(LogId),
    /// The copies of a log that this author signs.
    Copies {
        /// Who signs it.
        author: PublicKey,
        /// The log.
        log: LogId,
    },
    /// What each log of an author is about.
    Descriptors(PublicKey),
    /// What each format 1 catalog of an author is about.
    Format1Catalogs(PublicKey),
    /// The filters under which a local stream is written to.
    Filters {
        /// The stream.
        stream: String,
        /// When it was created.
        created: u64,
    },
    /// The filters of a local stream under all of its ids.
    Destinations(String),
    /// The copies of all logs under a subscription's id.
    Checkpoints(String),
    /// What a subscription has settled of any log.
    Landings(String),
    /// What was sent of a published queue, by the stream's id.
    Sent(String),
    /// All charters.
    Charters,
    /// All receipts.
    Receipts,
    /// All forks.
    Forks,
    /// All addresses.
    Addresses,
    /// All uploads.
    Uploads,
    /// All blobs that messages have named.
    Blobs,
}

impl StatePattern {
    /// The filter that finds them in the stream of this node, or of all nodes with `*`.
    pub fn of(&self, node: impl Display) -> String {
        let prefix = prefix(node);
        match self {
            Self::Everything => format!("{prefix}.>"),
            Self::Operations => format!("{prefix}.ops.>"),
            Self::Log(log) => format!("{prefix}.ops.*.{log}"),
            Self::CopiesOf(log) => format!("{prefix}.ops.*.{log}.*"),
            Self::Copies { author, log } => format!("{prefix}.ops.{author}.{log}.*"),
            Self::Descriptors(author) => format!("{prefix}.log.{author}.*"),
            Self::Format1Catalogs(author) => format!("{prefix}.catalog.{author}.*"),
            Self::Filters { stream, created } => format!("{prefix}.filter.{stream}.{created}.*"),
            Self::Destinations(stream) => format!("{prefix}.filter.{stream}.*.*"),
            Self::Checkpoints(subscription) => format!("{prefix}.ops.*.*.{subscription}"),
            Self::Landings(subscription) => format!("{prefix}.landed.*.{subscription}"),
            Self::Sent(stream) => format!("{prefix}.sent.{stream}.>"),
            Self::Charters => format!("{prefix}.charter.>"),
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
    fn patterns_find_what_they_say_and_nothing_else() {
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
            StateSubject::Landed { log, subscription: id.clone() },
            StateSubject::Charter { author, offer: id.clone() },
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
            (StatePattern::Landings(id), of_this(&all[5])),
            (StatePattern::Charters, of_this(&all[6])),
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
    fn subjects_read_back_and_others_are_told_apart() {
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
            (StateSubject::Format1Catalog { author, log }, format!("catalog.{author}.{log}")),
            (StateSubject::Alias(id()), format!("alias.{}", id())),
            (StateSubject::Returned(id()), format!("returned.{}", id())),
            (StateSubject::Drained(id()), format!("drained.{}", id())),
            (StateSubject::Peaks(id()), format!("peaks.{}", id())),
            (StateSubject::Denied(id()), format!("denied.{}", id())),
            (StateSubject::Original(id()), format!("original.{}", id())),
            (StateSubject::Verified(id()), format!("verified.{}", id())),
            (StateSubject::InFlight(id()), format!("inflight.{}", id())),
            (StateSubject::Suspects(id()), format!("suspects.{}", id())),
            (StateSubject::Server(log), format!("server.{log}")),
            (StateSubject::Seen(log), format!("seen.{log}")),
            (StateSubject::Landed { log, subscription: id() }, format!("landed.{log}.{}", id())),
            (StateSubject::Charter { author, offer: id() }, format!("charter.{author}.{}", id())),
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
