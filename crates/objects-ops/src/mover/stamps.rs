//! Remembers the serials of the named nodes' [move stamps](rhio_objects_proto::move_stamp), and tells each node its own when
//! it connects. A node that was restored with its state stream has no other sign that it has lost moved objects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_replication::receipts::audit::{AuditProgress, Auditor, Audits, Request, StampSerials};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publication::moves::{load_stamps, save_stamps};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The most destinations of one node, and the longest id of one.
const MAX_STAMPS: usize = 64;
const MAX_ID_LEN: usize = 64;

pub struct Stamps<'a> {
    cx: &'a Arc<Context>,
    publication: &'a BucketPublication,
    serials: Mutex<BTreeMap<PublicKey, StampSerials>>,
}

impl<'a> Stamps<'a> {
    /// Waits for the state stream, whose failure the publication reports.
    pub async fn load(cx: &'a Arc<Context>, publication: &'a BucketPublication) -> Self {
        loop {
            if let Ok(serials) = load_stamps(&cx.state, publication.bucket.name()).await {
                return Self { cx, publication, serials: Mutex::new(serials) };
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub fn known(&self) -> BTreeMap<PublicKey, StampSerials> {
        self.serials.lock().clone()
    }

    /// Takes the serials that the nodes have responded with.
    pub fn update(&self, audits: &Audits) {
        let mut serials = self.serials.lock();
        for (node, progress) in &audits.0 {
            if let AuditProgress::Audited(result, _) = progress {
                let told = result.stamps.iter().filter(|(id, _)| id.len() <= MAX_ID_LEN).take(MAX_STAMPS);
                serials.insert(*node, told.map(|(id, serial)| (id.clone(), *serial)).collect());
            }
        }
    }

    /// Call it after a delete: on a full disk, an earlier write would fail, and close the state stream.
    pub async fn save(&self) {
        if let Err(error) = save_stamps(&self.cx.state, self.publication.bucket.name(), &self.known()).await {
            debug!(parent: self.publication.status.span(), %error, "failed to record the move stamps; the next move retries");
        }
    }

    /// Tells each node its serials, once for each connection.
    pub async fn announce(&self) {
        let mut told = BTreeMap::new();
        loop {
            let mut nodes = self.publication.moves.rule.borrow().keys();
            nodes.retain(|node| self.serials.lock().get(node).is_some_and(|serials| !serials.is_empty()));
            for node in nodes {
                let Some(connection) = self.cx.replication.links.get(&node).map(|link| link.id()) else {
                    told.remove(&node);
                    continue;
                };
                if told.get(&node) != Some(&connection) && self.tell(node).await.is_ok() {
                    told.insert(node, connection);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn tell(&self, node: PublicKey) -> Result<()> {
        let bucket = Some(self.publication.bucket.name().to_owned());
        let prefix = self.publication.filter.prefix.clone();
        let request = Request { bucket, prefix, stamps: self.known(), ..Request::default() };
        let mut auditor = Auditor::start(&self.cx.replication, &[node], &request, Instant::now());
        let is_over = |audits: &Audits| audits.0.values().all(|it| matches!(it, AuditProgress::Audited(..)));
        timeout(AUDIT_TIMEOUT, auditor.audits.wait_for(is_over)).await??;
        Ok(())
    }
}
