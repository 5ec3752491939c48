//! A collection's three streams in JetStream.
//!
//! | stream | subjects | holds |
//! | --- | --- | --- |
//! | `RHIO_DELTAS_C` | `rhio-deltas.C.<entity>.<key or _>.<w or r>` | every delta |
//! | `RHIO_INDEX_C` | `rhio-index.C.<random>.e.<4 shard digits>.<id in base64url>` | each entity's state |
//! | | `rhio-index.C.<random>.d.<sequence>` | a marker for each duplicate in the delta stream |
//! | | `rhio-index.C.<random>.checkpoint` | the checkpoint |
//! | `KV_rhio_C` | `$KV.rhio_C.<escaped id>` | the resolved view |

use std::sync::Arc;

use parking_lot::RwLock;

use bytes::Bytes;
use rhio_core::settings::nats;
use rhio_crdt::entity_token;
use rhio_nats::client::Client;
use rhio_nats::fault::ServerFault;
use rhio_nats::lease::Lease;
use rhio_nats::managed::{self, Layout, Lookup, ManagedStream, Put, Spec};
pub use rhio_nats::managed::{Error as StoreError, Rejection, StreamInfo};
use rhio_nats::read::Content;
pub use rhio_nats::read::scan::Scan;
pub use rhio_nats::read::{ScannedMessage as Record, StreamReader};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

mod subjects;

pub use subjects::{Origin, Slot, bucket, deltas_stream, index_stream, published_filter, streams};
pub(crate) use subjects::{SHARD_DEPTH, shard};

/// Scans that queries run at once. Each takes a connection and a consumer.
const MAX_QUERY_SCANS: usize = 4;
/// Messages that are read from one subject in a search for an idempotency key.
const MAX_KEYED: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Deltas,
    /// The entity states and the checkpoint.
    Index,
    /// The KV bucket.
    View,
}

/// One write of a batch.
#[derive(Clone, Debug)]
pub enum Op<'a> {
    /// Appends a local delta, which replication publishes.
    Append {
        /// Where it is filed.
        slot: &'a Slot,
        payload: Bytes,
    },
    /// Replaces an entity's state.
    State {
        id: &'a str,
        payload: Bytes,
        /// The index sequence of the state that it replaces; 0 for none.
        expected: Option<u64>,
    },
    /// Puts or deletes a key of the KV bucket.
    View {
        /// The key: the escaped id.
        key: &'a str,
        /// `None` deletes.
        value: Option<Bytes>,
    },
    /// The same, and removes the key's history.
    Rollup {
        /// The key: the escaped id.
        key: &'a str,
        /// `None` deletes.
        value: Option<Bytes>,
    },
    Checkpoint {
        payload: Bytes,
        /// The index sequence of the checkpoint that it replaces; 0 for none.
        expected: Option<u64>,
    },
    /// Marks a message of the delta stream as a repetition of an earlier one.
    Duplicate { seq: u64 },
}

#[derive(Debug)]
struct Streams {
    deltas: ManagedStream,
    index: ManagedStream,
    view: ManagedStream,
}

impl Streams {
    fn put(&self, op: &Op<'_>) -> Put<'_> {
        let (stream, key, payload, expected) = match op {
            Op::Append { slot, payload } => (&self.deltas, slot.key(Origin::Written), Some(payload.clone()), None),
            Op::State { id, payload, expected } => {
                (&self.index, subjects::state_key(id), Some(payload.clone()), *expected)
            }
            Op::View { key, value } | Op::Rollup { key, value } => (&self.view, (*key).to_owned(), value.clone(), None),
            Op::Checkpoint { payload, expected } => {
                (&self.index, subjects::CHECKPOINT.into(), Some(payload.clone()), *expected)
            }
            Op::Duplicate { seq } => (&self.index, subjects::duplicate_key(*seq), Some(Bytes::new()), None),
        };
        Put { stream, key, payload, expected, is_rollup: matches!(op, Op::Rollup { .. }) }
    }
}

/// Access to a collection's streams. Cheap to clone. Every method but [`ensure`](Self::ensure) fails until that has
/// succeeded, and whenever NATS fails or refuses. No read comes from a replica that lags.
#[derive(Clone, Debug)]
pub struct Store(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    client: Client,
    state: nats::State,
    name: String,
    lease: Lease,
    /// `rhio-deltas.C.`
    deltas_prefix: String,
    streams: RwLock<Option<Arc<Streams>>>,
    query_scans: Semaphore,
}

impl Store {
    /// Does no IO.
    pub fn new(client: &Client, state: &nats::State, name: &str, lease: Lease) -> Self {
        Self(Arc::new(Shared {
            client: client.clone(),
            state: state.clone(),
            name: name.to_owned(),
            lease,
            deltas_prefix: format!("{}.", subjects::deltas_prefix(name)),
            streams: RwLock::default(),
            query_scans: Semaphore::new(MAX_QUERY_SCANS),
        }))
    }

    /// Creates the streams that are missing and verifies the others. Call it again after an error, before the next
    /// [`writer`](Self::writer).
    pub async fn ensure(&self) -> Result<(), StoreError> {
        let Shared { client, state, name, .. } = &*self.0;
        let open = |(stream, prefix), content: &str, layout| {
            let spec =
                Spec { name: stream, prefix, description: format!("rhio: {content} of collection {name}"), layout };
            Box::pin(async move { ManagedStream::open(client, state, &spec).await })
        };
        // The bucket's name is the likeliest to be taken; nothing is created then.
        let [view, deltas, index] = streams(name);
        let view = open(view, "resolved view", Layout::Bucket).await?;
        let deltas = open(deltas, "deltas", Layout::Log).await?;
        let index = open(index, "index", Layout::Table).await?;
        *self.0.streams.write() = Some(Arc::new(Streams { deltas, index, view }));
        Ok(())
    }

    fn streams(&self) -> Result<Arc<Streams>, StoreError> {
        let streams = self.0.streams.read().clone();
        streams.ok_or_else(|| StoreError::new(ServerFault::Missing, "the collection's streams are not open yet"))
    }

    /// The server's limit for one message with its headers.
    pub fn max_payload(&self) -> usize {
        self.0.client.max_payload()
    }

    pub async fn info(&self, part: Part) -> Result<StreamInfo, StoreError> {
        let streams = self.streams()?;
        match part {
            Part::Deltas => streams.deltas.info().await,
            Part::Index => streams.index.info().await,
            Part::View => streams.view.info().await,
        }
    }

    /// Bytes of deltas that the account's limit still admits; `None` if they are unlimited or unknown.
    pub(crate) async fn free_account_bytes(&self) -> Option<u64> {
        self.streams().ok()?.deltas.free_account_bytes().await
    }

    /// Opens the only connection that writes, after any earlier one has ended. Read the checkpoint afterwards.
    pub async fn writer(&self) -> Result<Writer, StoreError> {
        let streams = self.streams()?;
        let writer = Box::pin(managed::Writer::open(&self.0.client, &self.0.lease, &streams.index)).await?;
        Ok(Writer { streams, writer: Arc::new(Mutex::new(writer)) })
    }

    /// Appends deltas that anti-entropy fetched. Returns each one's sequence.
    pub async fn append_fetched(&self, deltas: &[(Slot, Bytes)]) -> Result<Vec<Result<u64, Rejection>>, StoreError> {
        let streams = self.streams()?;
        let put = |(slot, payload): &(Slot, Bytes)| Put {
            stream: &streams.deltas,
            key: slot.key(Origin::Fetched),
            payload: Some(payload.clone()),
            expected: None,
            is_rollup: false,
        };
        let puts: Vec<_> = deltas.iter().map(put).collect();
        managed::publish(&self.0.client, &self.0.lease, &puts).await
    }

    /// Whether a message of the delta stream is in this slot. Scans of an entity miss a delta that is filed elsewhere.
    pub fn is_filed_under(&self, subject: &[u8], slot: &Slot) -> bool {
        subject.strip_prefix(self.0.deltas_prefix.as_bytes()).is_some_and(|key| slot.has_key(key))
    }

    pub async fn delta(&self, seq: u64) -> Result<Option<Record>, StoreError> {
        Ok(self.streams()?.deltas.get(&[Lookup::Sequence(seq)]).await?.pop().flatten())
    }

    /// The messages in each of these slots with a key, in stream order; at most 64 of each origin.
    pub async fn keyed(&self, slots: &[Slot]) -> Result<Vec<Vec<Record>>, StoreError> {
        let stream = &self.streams()?.deltas;
        let mut found = vec![Vec::new(); slots.len()];
        let keys: Vec<_> = slots.iter().flat_map(|slot| Origin::ALL.map(|origin| slot.key(origin))).collect();
        // The server knows the last message of a subject without a search.
        for (index, newest) in last(stream, keys).await?.into_iter().enumerate() {
            let (Some(newest), Some(records)) = (newest, found.get_mut(index / Origin::ALL.len())) else { continue };
            let subject = String::from_utf8_lossy(&newest.subject).into_owned();
            let mut from = 1;
            for _ in 1..MAX_KEYED {
                let next = stream.get(&[Lookup::Next(&subject, from)]).await?.pop().flatten();
                let Some(earlier) = next.filter(|next| next.seq < newest.seq) else { break };
                from = earlier.seq + 1;
                records.push(earlier);
            }
            records.push(newest);
            records.sort_by_key(|record| record.seq);
        }
        Ok(found)
    }

    /// Reads the delta stream from a sequence on, and waits for new messages.
    pub async fn follow(&self, from: u64) -> Result<StreamReader, StoreError> {
        Box::pin(self.streams()?.deltas.follow(from, "rhio-fold")).await
    }

    /// Reads the delta stream, or one entity's part, from a sequence to its end. Messages are unverified and may repeat.
    pub async fn scan(&self, entity: Option<&str>, from: u64) -> Result<Scan, StoreError> {
        let filter = entity.map_or(">".into(), |id| format!("{}{}.>", self.0.deltas_prefix, entity_token(id)));
        Box::pin(self.streams()?.deltas.scan(&filter, from, Content::WithPayloads)).await
    }

    /// Waits for a query's turn to scan.
    pub(crate) async fn scan_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.0.query_scans.acquire().await.ok()
    }

    /// The stored states of entities, in their order.
    pub async fn states(&self, ids: &[impl AsRef<str>]) -> Result<Vec<Option<Record>>, StoreError> {
        let keys: Vec<_> = ids.iter().map(|id| subjects::state_key(id.as_ref())).collect();
        last(&self.streams()?.index, keys).await
    }

    /// Reads all stored states. A state that is replaced meanwhile may come twice.
    pub async fn scan_states(&self) -> Result<Scan, StoreError> {
        let index = &self.streams()?.index;
        Box::pin(index.scan(&format!("{}{}>", index.prefix(), subjects::shard_prefix(0, 0)), 1, Content::WithPayloads))
            .await
    }

    /// Reads the subjects of the whole index. See [`record_id`].
    pub(crate) async fn scan_index(&self) -> Result<Scan, StoreError> {
        Box::pin(self.streams()?.index.scan(">", 1, Content::HeadersOnly)).await
    }

    /// The ids that have a state, deleted entities included, in the shards that share `depth` hex digits with `shard`.
    pub(crate) async fn ids(&self, shard: u16, depth: u32) -> Result<Vec<String>, StoreError> {
        let index = &self.streams()?.index;
        let found = index.subjects(&format!("{}{}>", index.prefix(), subjects::shard_prefix(shard, depth))).await?;
        Ok(found.iter().filter_map(|subject| subjects::state_id(subject)).collect())
    }

    pub async fn checkpoint(&self) -> Result<Option<Record>, StoreError> {
        Ok(last(&self.streams()?.index, [subjects::CHECKPOINT.to_owned()]).await?.pop().flatten())
    }

    /// Whether each of these messages of the delta stream is marked as a duplicate.
    pub async fn duplicates(&self, seqs: &[u64]) -> Result<Vec<bool>, StoreError> {
        let keys: Vec<_> = seqs.iter().copied().map(subjects::duplicate_key).collect();
        Ok(last(&self.streams()?.index, keys).await?.iter().map(Option::is_some).collect())
    }

    /// Removes every state, marker and the checkpoint.
    pub async fn purge_index(&self) -> Result<(), StoreError> {
        self.check_lease()?;
        self.streams()?.index.purge().await
    }

    /// Deletes messages of the delta stream. After an error, any part may be deleted.
    pub(crate) async fn delete_deltas(&self, seqs: &[u64]) -> Result<(), StoreError> {
        self.check_lease()?;
        self.streams()?.deltas.delete(seqs).await
    }

    fn check_lease(&self) -> Result<(), StoreError> {
        let is_held = self.0.lease.is_held();
        is_held.then_some(()).ok_or_else(|| StoreError::new(ServerFault::Other, "this instance's lease has expired"))
    }

    /// The last messages of KV keys, in their order.
    pub async fn views(&self, keys: &[impl AsRef<str>]) -> Result<Vec<Option<Record>>, StoreError> {
        let keys: Vec<_> = keys.iter().map(|key| key.as_ref().to_owned()).collect();
        last(&self.streams()?.view, keys).await
    }

    /// Reads the KV bucket from a sequence to its end. See [`view_key`].
    pub async fn scan_view(&self, from: u64) -> Result<Scan, StoreError> {
        Box::pin(self.streams()?.view.scan(">", from, Content::WithPayloads)).await
    }
}

/// The entity of a state in the index.
pub(crate) fn record_id(record: &Record) -> Option<String> {
    subjects::state_id(std::str::from_utf8(&record.subject).ok()?)
}

/// The key of a message of the KV bucket.
pub fn view_key(record: &Record) -> Option<&str> {
    std::str::from_utf8(&record.subject).ok()?.splitn(3, '.').nth(2)
}

async fn last(
    stream: &ManagedStream,
    keys: impl IntoIterator<Item = String>,
) -> Result<Vec<Option<Record>>, StoreError> {
    let subjects: Vec<_> = keys.into_iter().map(|key| [stream.prefix(), &key].concat()).collect();
    let lookups: Vec<_> = subjects.iter().map(|subject| Lookup::Last(subject)).collect();
    stream.get(&lookups).await
}

/// The only connection that writes a collection's local deltas, index and view. It never reconnects. Clones share it,
/// and write in turns.
#[derive(Clone, Debug)]
pub struct Writer {
    streams: Arc<Streams>,
    writer: Arc<Mutex<managed::Writer>>,
}

impl Writer {
    /// Fails if its connection has closed, unless a write is in flight. Does no IO.
    pub fn check_open(&self) -> Result<(), StoreError> {
        self.writer.try_lock().map_or(Ok(()), |writer| writer.check_open())
    }

    /// Writes a pipelined batch with at most one write for each state or key, and returns each write's sequence. After an
    /// error any part may be stored, and the writer must be dropped.
    pub async fn write(&mut self, ops: &[Op<'_>]) -> Result<Vec<Result<u64, Rejection>>, StoreError> {
        let puts: Vec<_> = ops.iter().map(|op| self.streams.put(op)).collect();
        self.writer.lock().await.publish(&puts).await
    }
}
