//! Repairs a destination bucket after a restart or a failover. A PUT or DELETE that the former leader had in flight may take effect
//! late, over a newer version. So each such key is checked repeatedly against its entry in the catalog, the author's
//! log of the bucket's changes, and that entry is applied again if the object differs.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::sources::balancer::WantedContent;
use rhio_net::priority::Priority;
use rhio_objects_proto::subscriber::replica::CatalogCopy;
use rhio_objects_proto::subscriber::transfer_plan::{Outcome, PriorState, Task};
use rhio_objects_proto::writer::bucket::{ExpectedEntry, LateWriteDamage, Recheck};
use rhio_replication::runtime::clock::now_millis;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::transfer::Transfer;
use crate::subscriber::checkpoint::LocalCatalog;
use crate::subscriber::error::SubscribeError;
use crate::subscriber::missing;
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;
use crate::writer::inspect::Inspection;
use crate::writer::only_copies::Expendable;
use crate::writer::tables::TableChanges;

const MAX_CONCURRENT: usize = 8;

/// The result of a check: what it has repaired, if anything.
pub struct RepairResult(Recheck, Result<Option<LateWriteDamage>, TransferError>);

struct Running {
    stop: CancellationToken,
    /// Cancelled when its task has ended.
    ended: CancellationToken,
}

pub struct Repairs<'a> {
    destination: &'a Arc<Destination>,
    running: HashMap<ObjectKey, Running>,
    tasks: JoinSet<RepairResult>,
}

impl<'a> Repairs<'a> {
    pub fn new(destination: &'a Arc<Destination>) -> Self {
        Self { destination, running: HashMap::new(), tasks: JoinSet::new() }
    }

    /// Starts the checks that are due. The `fence` has their schedule. A check
    /// waits until its entry in the current catalog is done (in `progress`), and no transfer has the key (`is_busy`).
    pub fn start(&mut self, catalog: &LocalCatalog, has_moves: bool, is_busy: impl Fn(&ObjectKey) -> bool) {
        let Some(fence) = &self.destination.fence else { return };
        let is_idle = |ExpectedEntry { key, log, entry, .. }: &ExpectedEntry| {
            catalog.copy().map(CatalogCopy::log) == Some(*log)
                && catalog.plan.progress().contains(*entry)
                // A delete without a catalog entry needs the author's confirmation, which a repair does not request.
                && !catalog.plan.is_omitted(key)
                && !is_busy(key)
                && !self.running.contains_key(key)
        };
        let due = fence.rechecks.lock().schedule.due(now_millis(), MAX_CONCURRENT - self.running.len(), is_idle);
        if catalog.plan.failure().is_some() {
            return;
        }
        for check in due {
            let stop = CancellationToken::new();
            let ended = CancellationToken::new();
            self.running.insert(check.expected.key.clone(), Running { stop: stop.clone(), ended: ended.clone() });
            let destination = Arc::clone(self.destination);
            let expendable = Expendable::new(has_moves, || catalog.plan.tracked(&check.expected.key));
            self.tasks.spawn(async move {
                let _ended = ended.drop_guard();
                let outcome = run(destination, &check, expendable, stop).await;
                RepairResult(check, outcome)
            });
        }
    }

    /// Stops the check of a key that has a newer entry. Its transfer has to wait for the returned token.
    pub fn supersede(&self, key: &ObjectKey) -> Option<CancellationToken> {
        let running = self.running.get(key)?;
        running.stop.cancel();
        Some(running.ended.clone())
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> RepairResult {
        match self.tasks.join_next().await {
            Some(Ok(checked)) => checked,
            _ => pending().await,
        }
    }

    pub fn complete(&mut self, checked: RepairResult) -> Result<(), SubscribeError> {
        let RepairResult(check, outcome) = checked;
        let Destination { cx, subscription, fence, .. } = &**self.destination;
        let key = &check.expected.key;
        let is_superseded = self.running.remove(key).is_some_and(|running| running.stop.is_cancelled());
        let Some(fence) = fence else { return Ok(()) };
        match outcome {
            Ok(repaired) => {
                fence.rechecks.lock().schedule.passed(&check, repaired, now_millis());
                if !is_superseded {
                    subscription.failures.clear(key.as_str());
                }
                if let Some(damage) = repaired {
                    cx.store.transfers.count_repair();
                    warn!(
                        parent: subscription.status.span(),
                        code = "object_repaired",
                        %key,
                        damage = damage.name(),
                        "a delayed request of an earlier leader or session changed an object; repaired it"
                    );
                }
            }
            Err(TransferError::State(error)) => return Err(error.into()),
            Err(error) if error.is_connection() => return Err(SubscribeError::Write(error)),
            Err(_) if is_superseded => {}
            Err(error) => {
                fence.rechecks.lock().schedule.failed(&check, now_millis());
                // The failure count is 1 because with 0, unavailable content would be expected, and not reported.
                missing::report_failure(subscription, &task(&check.expected), &error, 1);
            }
        }
        Ok(())
    }

    /// Aborts all checks. They stay due.
    pub async fn shutdown(&mut self) {
        self.tasks.shutdown().await;
        self.running.clear();
    }
}

/// The task that applies an entry again. `Store` writes an object, and `Other` assumes nothing about the existing one.
fn task(expected: &ExpectedEntry) -> Task {
    let key = expected.key.clone();
    let entry = expected.entry;
    match expected.put.clone() {
        Some(put) => Task::Store { key, entry, put, before: PriorState::Other },
        // A delete checks the object's author, not its hash.
        None => Task::Remove { key, entry, hash: BlobHash::from_bytes([0; 32]) },
    }
}

async fn run(
    destination: Arc<Destination>,
    check: &Recheck,
    expendable: Expendable,
    stop: CancellationToken,
) -> Result<Option<LateWriteDamage>, TransferError> {
    let ExpectedEntry { key, log, entry, put } = &check.expected;
    if !destination.subscription.selects(key.as_str()) {
        return Ok(None);
    }
    let key = destination.subscription.keys.local(key)?;
    let put = put.clone().map(|put| Put { key: key.clone(), ..put });
    let found = stop.run_until_cancelled(destination.bucket().head(&key)).await.ok_or(TransferError::Superseded)??;
    let damage = match found {
        None => check.on_absent(),
        Some(object) if put.is_none() && !expendable.includes(&key, &object) => None,
        Some(object) => {
            let mut inspection = Inspection::new(&destination, &key, &object, put.as_ref());
            inspection.decide(&stop, |existing, evidence| check.on_existing(existing, evidence)).await?
        }
    };
    if damage.is_none() {
        return Ok(None);
    }
    let transfer = Transfer {
        // The plan has already allowed this version.
        may_overwrite: true,
        expendable,
        tables: TableChanges::default(),
        destination,
        task: task(&check.expected),
        wanted: WantedContent { log: *log, entry: *entry, is_rare: false, spares_author: false },
        priority: Priority::Live,
        deferral: None,
        copy_from: None,
        is_nested: false,
        omitted_since: None,
        is_marker: false,
        rejection: None,
        is_volatile: false,
        release: None,
        after: None,
        superseded: stop.clone(),
        stop,
    };
    let outcome = transfer.run().await.outcome?;
    Ok(damage.filter(|_| outcome == Outcome::Done))
}
