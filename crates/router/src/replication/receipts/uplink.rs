//! A background task that signs and sends receipts: this node's statements of what it stores of each author's logs.
//!
//! Subscriptions post their unsigned statements in a table, the board. The receipts go to the author if it is
//! connected, and otherwise to the providers, the peers that forward its logs to this node. So do the receipts of this
//! node's own readers.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::id::PublicKey;
use rhio_core::receipts::format::{NumberSet, Receipt, ReceiptClaim};
use rhio_net::connection::Connection;
use rhio_net::protocol::receipts::{CAPABILITY, REQUEST};
use rhio_net::stream::{self, StreamError};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::exchange::{Exchange, send};
use crate::replication::context::Context;
use crate::replication::receipt_store::board::Statement;
use crate::runtime::clock::{now_micros, now_millis};
use crate::runtime::timeouts::FRAME_TIMEOUT;

/// How often the routes are checked for a changed provider.
const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between receipts to their author on a metered link, unless it waits for them.
const METERED_INTERVAL: Duration = Duration::from_secs(10);
/// How long an author is assumed to wait for receipts after it has requested an audit, a check of the destination.
const EXPEDITE_FOR: Duration = Duration::from_secs(300);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// Keeps a stream open for each author and next hop.
pub async fn run(cx: Arc<Context>) {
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
}

async fn keep_open(cx: Arc<Context>, author: PublicKey, peer: PublicKey) {
    let mut backoff = BACKOFF.start();
    loop {
        let connection = cx.links.wait(&peer).await;
        let started = Instant::now();
        if connection.supports(CAPABILITY).await {
            let Err(error) = session(&cx, author, peer, &connection).await;
            debug!(%peer, %error, "receipt stream ended");
        }
        if started.elapsed() > BACKOFF.max {
            backoff.reset();
        }
        if timeout(backoff.next_delay(), connection.closed()).await.is_ok() {
            backoff.reset();
        }
        sleep(BACKOFF.min).await;
    }
}

async fn session(
    cx: &Context,
    author: PublicKey,
    peer: PublicKey,
    connection: &Connection,
) -> Result<Infallible, StreamError> {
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
            // Every wait audits the connected nodes, but not those behind a replica.
            let is_delayed =
                peer == author && writer.is_compression_worthwhile() && Instant::now() < next && !is_expedited(cx);
            if !is_delayed {
                sign(cx, author);
                next = Instant::now() + METERED_INTERVAL;
            }
            exchange.push(&mut writer, |_| true).await?;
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

/// Signs the statements that differ from the latest known receipts, and withdraws the receipts without a statement.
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
    let claim = ReceiptClaim {
        author,
        log: *log,
        subscription,
        version,
        time: now_millis(),
        head: *head,
        scope: scope.clone(),
    };
    let receipt = Receipt::sign(&cx.key, claim, numbers.clone());
    // Signing drops the numbers that do not fit.
    if !is_signed(receipt.numbers()) {
        cx.receipts.insert(receipt.into());
    }
}
