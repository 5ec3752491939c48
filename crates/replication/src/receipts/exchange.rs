//! Both ends of a QUIC stream of receipts: subscribers' signed statements of what they store of one author's logs. A
//! receipt's key is the signer, the log and the subscription, and one with a higher rank replaces the earlier one of
//! its key. Its `numbers` are the stored source sequences or catalog entries, up to the log operation `head`.
//!
//! The *uplink* is a background task. Subscriptions post their unsigned statements in a table, the board, and it signs
//! and sends them: to the author if it is connected, and otherwise to the providers, the peers that forward its logs to
//! this node. It passes on the receipts of this node's own readers in the same way.
//!
//! The *downlink* runs at the author or a provider, and keeps the receipts of signers that may read the log. It first
//! sends back the latest receipts that the peer has signed, so that the peer can correct them after losing its state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rhio_core::codec::DecodeError;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::receipts::format::{MAX_RECEIPT_LEN, NumberSet, Receipt, ReceiptClaim};
use rhio_core::wire::CloseCode;
use rhio_net::protocol::receipts::{RECEIPT, REQUEST};
use rhio_net::{Connection, FrameReader, FrameWriter, Incoming, StreamError, stream};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::context::Context;
use crate::receipt_store::board::Statement;
use crate::receipt_store::{Rank, RankedReceipt, ReceiptKey, Receipts};
use crate::runtime::clock::{now_micros, now_millis};
use crate::runtime::supervisor::BoxedTask;
use crate::runtime::timeouts::FRAME_TIMEOUT;

/// How often the routes are checked for a changed provider.
const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between receipts to their author on a metered link, unless it waits for them.
const METERED_INTERVAL: Duration = Duration::from_secs(10);
/// How long an author is assumed to wait for receipts after it has requested an audit, a check of the destination.
const EXPEDITE_FOR: Duration = Duration::from_secs(300);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// How long the request may take to arrive, and the stored receipts to load.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often rejected receipts are reconsidered.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_REJECTED: usize = 1024;
/// A pass visits every receipt, so the pause after it grows with their number.
const PAUSE_PER_RECEIPT: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// One end of a stream about one author's logs.
struct Exchange<'a> {
    store: &'a Receipts,
    author: PublicKey,
    /// The latest receipt of each key that the peer is known to have.
    known: Mutex<BTreeMap<ReceiptKey, Rank>>,
}

impl<'a> Exchange<'a> {
    fn new(store: &'a Receipts, author: PublicKey) -> Self {
        Self { store, author, known: Mutex::default() }
    }

    /// The next receipt, verified; `None` for the end of the initial list.
    async fn read(&self, reader: &mut FrameReader) -> Result<Option<Receipt>, StreamError> {
        let raw = reader.next_extension(RECEIPT, MAX_RECEIPT_LEN).await?.ok_or(StreamError::Closed(CloseCode::Done))?;
        if raw.is_empty() {
            return Ok(None);
        }
        // A copy does not keep the stream's buffer alive.
        let receipt = Receipt::decode(Bytes::copy_from_slice(&raw)).ok();
        let receipt = receipt.filter(|receipt| receipt.claim().author == self.author);
        Ok(Some(receipt.ok_or(DecodeError::Invalid("receipt"))?))
    }

    /// Keeps a receipt that the peer has sent.
    fn accept(&self, receipt: Receipt) {
        let key = receipt.key();
        let new = RankedReceipt::from(receipt);
        self.known.lock().insert(key, new.rank);
        self.store.insert(new);
        // This bounds the map by the store.
        if self.store.get(&key).is_none() {
            self.known.lock().remove(&key);
        }
    }

    /// Lets the changes of many busy logs share one pass.
    async fn pause(&self) {
        let count = u32::try_from(self.known.lock().len()).unwrap_or(u32::MAX);
        sleep((PAUSE_PER_RECEIPT * count).min(MAX_PAUSE)).await;
    }

    /// Sends the receipts of which the peer has an earlier version, and those for which `is_wanted` holds.
    async fn push(&self, writer: &mut FrameWriter, is_wanted: impl Fn(&ReceiptKey) -> bool) -> Result<(), StreamError> {
        let due = {
            let known = self.known.lock();
            self.store.select(|RankedReceipt { receipt, rank }| {
                let key = receipt.key();
                receipt.claim().author == self.author
                    && known.get(&key).map_or_else(|| is_wanted(&key), |had| had < rank)
            })
        };
        for RankedReceipt { receipt, rank } in due {
            self.known.lock().insert(receipt.key(), rank);
            send(writer, RECEIPT, &receipt.encode()).await?;
        }
        Ok(())
    }
}

async fn send(writer: &mut FrameWriter, kind: u8, payload: &[u8]) -> Result<(), StreamError> {
    timeout(FRAME_TIMEOUT, writer.send_extension(kind, payload)).await.map_err(|_| StreamError::Timeout)?
}

/// Keeps a stream open for each author and next hop.
pub fn run_uplink(cx: Arc<Context>) -> BoxedTask {
    Box::pin(async move {
        let mut links = cx.links.changes();
        let mut board = cx.receipts.board.changes();
        let mut running = BTreeMap::new();
        loop {
            let mut routes = BTreeSet::new();
            for (author, providers) in cx.receipts.board.providers() {
                let hops = if cx.links.get(&author).is_some() { BTreeSet::from([author]) } else { providers };
                routes.extend(hops.into_iter().map(|peer| (author, peer)));
            }
            running.retain(|route, _| routes.contains(route));
            for (author, peer) in routes {
                let spawn = || AbortOnDropHandle::new(tokio::spawn(keep_open(Arc::clone(&cx), author, peer)));
                running.entry((author, peer)).or_insert_with(spawn);
            }
            tokio::select! {
                Ok(()) = links.changed() => {}
                _ = board.changed() => {}
                () = sleep(ROUTE_INTERVAL) => {}
            }
            sleep(BACKOFF.min).await;
        }
    })
}

async fn keep_open(cx: Arc<Context>, author: PublicKey, peer: PublicKey) {
    let mut backoff = BACKOFF.start();
    loop {
        let connection = cx.links.wait(&peer).await;
        let started = Instant::now();
        let Err(error) = session(&cx, author, peer, &connection).await;
        debug!(%peer, %error, "receipt stream ended");
        if started.elapsed() > BACKOFF.max {
            backoff.reset();
        }
        if timeout(backoff.next_delay(), connection.closed()).await.is_ok() {
            backoff.reset();
        }
        sleep(BACKOFF.min).await;
    }
}

async fn session(cx: &Context, author: PublicKey, peer: PublicKey, connection: &Connection) -> Result<!, StreamError> {
    let store = &cx.receipts;
    let exchange = Exchange::new(store, author);
    let accept_if_known = |receipt: Receipt| {
        if receipt.signer() == cx.me || store.get(&receipt.key()).is_some() {
            exchange.accept(receipt);
        }
    };
    let opening = async {
        let (mut writer, mut reader) = stream::open(connection).await?;
        send(&mut writer, REQUEST, author.as_bytes()).await?;
        while let Some(receipt) = exchange.read(&mut reader).await? {
            accept_if_known(receipt);
        }
        Ok::<_, StreamError>((writer, reader))
    };
    let (mut writer, mut reader) = timeout(FRAME_TIMEOUT, opening).await.map_err(|_| StreamError::Timeout)??;
    let receiving = async {
        while let Some(receipt) = exchange.read(&mut reader).await? {
            accept_if_known(receipt);
        }
        Err(StreamError::Unexpected)
    };
    let sending = async {
        let mut receipts = store.changes();
        let mut board = store.board.changes();
        let mut next = Instant::now();
        loop {
            // A link that is worth compressing counts as metered. Only receipts that go straight to the author are
            // delayed: its `rhio wait` ends the delay with an audit, which cannot reach a node behind a replica.
            let is_delayed =
                peer == author && writer.is_compression_worthwhile() && Instant::now() < next && !is_expedited(cx);
            if !is_delayed {
                sign(cx, author);
                next = Instant::now() + METERED_INTERVAL;
            }
            exchange.push(&mut writer, |_| true).await?;
            exchange.pause().await;
            tokio::select! {
                _ = receipts.changed() => {}
                _ = board.changed() => {}
                () = sleep_until(next), if is_delayed => {}
            }
        }
    };
    tokio::select! {
        outcome = receiving => outcome,
        outcome = sending => outcome,
    }
}

/// Suspends [`METERED_INTERVAL`], because an author waits.
pub(super) fn expedite(cx: &Context) {
    *cx.receipts.audited.lock() = Some(Instant::now());
}

fn is_expedited(cx: &Context) -> bool {
    cx.receipts.audited.lock().is_some_and(|at| at.elapsed() < EXPEDITE_FOR)
}

/// Signs the statements that differ from the latest known receipts. A receipt without a statement is withdrawn: it is
/// replaced by an empty one without a head. A subscription that is still recovering has `None` in place of its
/// statements, and keeps its receipts.
pub(super) fn sign(cx: &Context, author: PublicKey) {
    let _signing = cx.receipts.signing.lock();
    let store = &cx.receipts;
    let board = cx.receipts.board.of(author);
    let own = store.signed_by(cx.me, author);
    for claim in own.iter().map(Receipt::claim) {
        let has_statement = board.get(&claim.subscription).is_some_and(|statements| {
            statements.as_ref().is_none_or(|statements| statements.iter().any(|of| of.log == claim.log))
        });
        if !has_statement {
            let log = claim.log;
            let scope = claim.scope.clone();
            let numbers = NumberSet::default();
            update(cx, author, claim.subscription, &Statement { log, head: None, scope, numbers });
        }
    }
    for (subscription, statements) in &board {
        statements.as_deref().into_iter().flatten().for_each(|of| update(cx, author, *subscription, of));
    }
}

fn update(cx: &Context, author: PublicKey, subscription: u64, statement: &Statement) {
    let Statement { log, head, scope, numbers } = statement;
    let previous = cx.receipts.get(&(cx.me, *log, subscription));
    let is_signed = |numbers: &NumberSet| match &previous {
        Some(receipt) => (&receipt.claim().head, &receipt.claim().scope, receipt.numbers()) == (head, scope, numbers),
        None => head.is_none(),
    };
    if is_signed(numbers) {
        return;
    }
    let version = previous.as_ref().map_or(0, |receipt| receipt.claim().version.saturating_add(1)).max(now_micros());
    let time = now_millis();
    let claim = ReceiptClaim { author, log: *log, subscription, version, time, head: *head, scope: scope.clone() };
    let receipt = Receipt::sign(&cx.key, claim, numbers.clone());
    // Signing drops the numbers that do not fit.
    if !is_signed(receipt.numbers()) {
        cx.receipts.insert(receipt.into());
    }
}

/// Serves one receipt stream. `admits(reader, author, log)` returns whether a node may read a log.
pub async fn serve_downlink(
    cx: &Context,
    incoming: Incoming,
    admits: impl Fn(&PublicKey, &PublicKey, LogId) -> bool,
) -> Result<(), StreamError> {
    let Incoming { peer, mut reader, mut writer, .. } = incoming;
    let store = &cx.receipts;
    let opening = async {
        store.loaded().await;
        reader.next_extension(REQUEST, 32).await
    };
    let request = timeout(OPEN_TIMEOUT, opening).await.map_err(|_| StreamError::Timeout)??.unwrap_or_default();
    let author = <[u8; 32]>::try_from(&*request).ok().and_then(|bytes| PublicKey::from_bytes(bytes).ok());
    let author = author.ok_or(DecodeError::Invalid("author"))?;
    let Some(_permit) = store.streams.try_acquire(peer).filter(|_| author == cx.me || cx.forwarding.enabled) else {
        writer.reset(CloseCode::Unavailable);
        return Ok(());
    };
    let exchange = Exchange::new(store, author);
    let evictions = store.evictions();
    let mut changes = store.changes();
    let is_admitted = |(signer, log): &(PublicKey, LogId)| *signer != cx.me && admits(signer, &author, *log);
    let rejected = Mutex::new(BTreeSet::new());
    let rejected = || rejected.lock();
    let receiving = async {
        while let Some(receipt) = exchange.read(&mut reader).await? {
            let of = (receipt.signer(), receipt.claim().log);
            // An update of a known receipt counts even while its publication is suspended between two attempts.
            if is_admitted(&of) || store.get(&receipt.key()).is_some() {
                exchange.accept(receipt.clone());
                store.record_sender(&receipt, peer);
            } else if rejected().len() < MAX_REJECTED {
                rejected().insert(of);
            }
        }
        Err(StreamError::Unexpected)
    };
    let sending = async {
        exchange.push(&mut writer, |key| key.0 == peer).await?;
        // An empty frame ends the initial list.
        send(&mut writer, RECEIPT, &[]).await?;
        while changes.changed().await.is_ok() {
            exchange.push(&mut writer, |key| key.0 == peer).await?;
            exchange.pause().await;
        }
        Ok(())
    };
    // Ends the stream once the store evicts a receipt, or a rejected one is admissible. The peer then resends them all.
    let outdated = async {
        while store.evictions() == evictions && !rejected().iter().any(is_admitted) {
            sleep(RECHECK_INTERVAL).await;
        }
    };
    let outcome = tokio::select! {
        outcome = receiving => outcome,
        outcome = sending => outcome,
        () = outdated => Ok(()),
    };
    writer.reset(CloseCode::Done);
    outcome
}
