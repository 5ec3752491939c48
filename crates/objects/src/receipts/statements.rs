//! The task that keeps a bucket subscription's receipts current. A receipt is this node's signed statement of which
//! entries of the author's catalog (the log of the bucket's changes) it has stored. This task posts those entries to
//! the node's receipt board, which signs them. It also runs audits, which find lost objects so that receipts leave them
//! out.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rhio_core::object::ObjectKey;
use rhio_core::receipts::format::{NumberSet, ReceiptScope};
use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_replication::audit_queue::respond;
use rhio_replication::receipt_store::board::{DEBOUNCE, Posting, RECOVERY_GRACE, Statement, max_numbers_len};
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{audit, move_stamp};
use crate::context::Context;
use crate::integrity::query;
use crate::subscription::BucketSubscription;
use crate::subscription::queries::StoredEntries;
use crate::writer::same_bucket;

/// The pause after a scan of the changed objects, as a multiple of its duration. Replication waits during a scan.
const SCAN_PAUSE: u32 = 20;
/// The pause after a round of audits equals its duration, within these bounds.
const MIN_AUDIT_PAUSE: Duration = Duration::from_millis(100);
const MAX_AUDIT_PAUSE: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How many lost keys the record names. Their content is checked after a restart.
const MAX_RECORDED: usize = 100;
/// The name under which a truncated receipt is listed among the notices.
const NOTICE: &str = "receipt";

pub fn run(cx: &Arc<Context>, subscription: Arc<BucketSubscription>) -> BoxedTask {
    let cx = Arc::clone(cx);
    let of = Arc::clone(&subscription);
    let board = &cx.replication.receipts.board;
    // While the author is not connected, receipts go to the provider: the peer from which the catalog is replicated.
    let posting = board.register(subscription.author, subscription.status.id(), Box::new(move || of.provider()));
    Box::pin(async move {
        let task = ReceiptTask { cx: &cx, subscription: &subscription, posting: Mutex::new(posting) };
        let running = async { tokio::join!(task.run(), move_stamp::watch(&cx, &subscription)) };
        subscription.stop.run_until_cancelled(Box::pin(running)).await;
    })
}

struct ReceiptTask<'a> {
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    /// Locked from a scan to its post, so that an earlier scan never replaces a later one.
    posting: Mutex<Posting>,
}

impl ReceiptTask<'_> {
    async fn run(&self) {
        let recorded = loop {
            self.loaded().await;
            match self.recover().await {
                Ok(recorded) => break recorded,
                Err(error) => {
                    debug!(parent: self.subscription.status.span(), %error, "failed to check for earlier losses");
                    self.posting.lock().await.post(Vec::new());
                    let outcome = Err(error.to_string());
                    self.subscription.losses.audits.take().into_values().for_each(|of| respond(of, &outcome));
                    self.subscription
                        .losses
                        .take_key_audits()
                        .into_iter()
                        .for_each(|(_, of)| respond(vec![of], &outcome));
                    sleep(RETRY_INTERVAL).await;
                }
            }
        };
        tokio::join!(self.follow_changes(), self.serve_audits(recorded));
    }

    /// Waits until the catalog is loaded, and each key that a former leader was writing is scheduled for a recheck.
    async fn ready(&self) {
        let mut awaits_rechecks = self.subscription.awaits_rechecks.subscribe();
        loop {
            self.subscription.queries.loaded().await;
            if !*awaits_rechecks.borrow_and_update() {
                return;
            }
            let _ = awaits_rechecks.changed().await;
        }
    }

    /// Waits until it is [`ready`](Self::ready). If that takes too long, it withdraws the receipts by posting an empty list.
    async fn loaded(&self) {
        while timeout(RECOVERY_GRACE, self.ready()).await.is_err() {
            self.posting.lock().await.post(Vec::new());
        }
    }

    /// The subject of the record of lost keys in rhio's state stream. The checkpoint still counts them as stored.
    fn subject(&self) -> StateSubject {
        StateSubject::Coverage(self.subscription.id())
    }

    /// Finds the losses that an earlier process knew. Returns its record.
    async fn recover(&self) -> Result<Vec<String>> {
        let recorded: Vec<String> = match self.cx.state.record(&self.subject()).await {
            // The placeholder names no key, but causes the audit below and a rewrite of the corrupt record.
            Err(StateError::Corrupt { .. }) => vec![String::new()],
            stored => stored?.1.unwrap_or_default(),
        };
        if !recorded.is_empty() {
            let keys = recorded.iter().filter_map(|key| ObjectKey::new(key.clone()).ok());
            self.subscription.losses.keys.lock().suspects.extend(keys);
            audit::prefix(self.cx, self.subscription, &self.subscription.keys.prefix).await?;
            self.subscription.losses.keys.lock().suspects.clear();
        }
        Ok(recorded)
    }

    /// Posts the stored entries, and returns how long to wait before the next post.
    async fn post(&self) -> Duration {
        let posting = self.posting.lock().await;
        let subscription = self.subscription;
        let stored = async {
            loop {
                let stored = subscription.queries.stored_entries(Arc::clone(&subscription.losses)).await;
                if !*subscription.awaits_rechecks.borrow() {
                    return stored;
                }
                self.ready().await;
            }
        };
        let held = timeout(RECOVERY_GRACE, stored).await;
        // If the destination is the author's own bucket, there is no separate copy, so the receipt lists nothing.
        let is_copy = !same_bucket::is_detected(subscription);
        let statement = |StoredEntries { log, head, entries }| Statement {
            log,
            head: Some(head),
            scope: ReceiptScope::Objects,
            numbers: self.fit(if is_copy { NumberSet::from(&entries) } else { NumberSet::default() }),
        };
        // A timeout withdraws the receipts. Signalling a change causes another post.
        if held.is_err() {
            subscription.queries.notify();
        }
        posting.post(held.ok().flatten().map(statement).into_iter().collect())
    }

    /// Drops the highest entries that a receipt cannot hold, and reports that.
    fn fit(&self, mut numbers: NumberSet) -> NumberSet {
        let BucketSubscription { notices, status, .. } = self.subscription;
        let dropped = numbers.truncate(max_numbers_len());
        if dropped == 0 {
            notices.clear(NOTICE);
            return numbers;
        }
        let message = format!("the receipt is at its size limit, and leaves out the newest {dropped} stored objects");
        let diagnostic = Diagnostic::new(ErrorCode::ReceiptTruncated, message);
        if notices.record(NOTICE, &diagnostic) {
            status.report_error(&diagnostic);
        }
        numbers
    }

    async fn follow_changes(&self) {
        let mut changes = self.subscription.queries.changes();
        loop {
            changes.mark_unchanged();
            self.loaded().await;
            let started = Instant::now();
            let interval = self.post().await;
            sleep(interval.max((started.elapsed() * SCAN_PAUSE).min(RECOVERY_GRACE))).await;
            if changes.changed().await.is_err() {
                return;
            }
            sleep(DEBOUNCE).await;
        }
    }

    /// Checks the suspects, which are keys whose copies may be lost, and runs the requested audits of key prefixes.
    async fn serve_audits(&self, mut recorded: Vec<String>) {
        let cx = self.cx;
        let subscription = self.subscription;
        let losses = &self.subscription.losses;
        loop {
            let started = Instant::now();
            let suspects = std::mem::take(&mut losses.keys.lock().suspects);
            if !suspects.is_empty() {
                if let Err(error) = audit::suspects(cx, subscription, suspects.clone()).await {
                    debug!(parent: subscription.status.span(), %error, "failed to check copies; retrying");
                    losses.keys.lock().suspects.extend(suspects);
                }
                self.record(&mut recorded).await;
                self.post().await;
            }
            for (prefix, requesters) in losses.audits.take() {
                if requesters.iter().all(|requester| requester.is_closed()) {
                    continue;
                }
                let outcome = audit::prefix(cx, subscription, &prefix).await.map_err(|error| error.to_string());
                self.record(&mut recorded).await;
                self.post().await;
                respond(requesters, &outcome);
            }
            for (keys, requester) in losses.take_key_audits() {
                let outcome = audit::keys(cx, subscription, keys).await.map_err(|error| error.to_string());
                self.record(&mut recorded).await;
                self.post().await;
                respond(vec![requester], &outcome);
            }
            let has_numbers = self.renumber_losses().await;
            let is_done = self.record(&mut recorded).await && has_numbers && losses.keys.lock().suspects.is_empty();
            sleep(started.elapsed().clamp(MIN_AUDIT_PAUSE, MAX_AUDIT_PAUSE)).await;
            if is_done {
                losses.changed.notified().await;
            } else {
                let _ = timeout(RETRY_INTERVAL, losses.changed.notified()).await;
            }
        }
    }

    /// Finds the losses again that are known only by their entries in an earlier catalog. Returns whether none is left.
    async fn renumber_losses(&self) -> bool {
        let subscription = self.subscription;
        let keys = &subscription.losses.keys;
        let needs_audit = || keys.lock().further.needs_audit();
        if needs_audit() && query(subscription, TransferPlan::is_complete).await.unwrap_or(false) {
            keys.lock().further.begin_audit();
            match audit::prefix(self.cx, subscription, &subscription.keys.prefix).await {
                Ok(_) => keys.lock().further.end_audit(),
                Err(error) => debug!(parent: subscription.status.span(), %error, "failed to check copies; retrying"),
            }
            self.post().await;
        }
        !needs_audit()
    }

    /// Updates the record. Returns whether it is current.
    async fn record(&self, recorded: &mut Vec<String>) -> bool {
        let lost: Vec<_> = {
            let keys = self.subscription.losses.keys.lock();
            let placeholder = (!keys.further.is_empty()).then(String::new);
            keys.lost.keys().map(ToString::to_string).chain(placeholder).take(MAX_RECORDED).collect()
        };
        let written = if lost == *recorded {
            Ok(())
        } else if lost.is_empty() {
            self.cx.state.drop_subject(&self.subject()).await
        } else {
            self.cx.state.put_record(&self.subject(), &lost).await
        };
        match &written {
            Ok(()) => *recorded = lost,
            Err(error) => debug!(parent: self.subscription.status.span(), %error, "failed to record losses; retrying"),
        }
        written.is_ok()
    }
}
