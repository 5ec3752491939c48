//! Decides which objects the named nodes store, as `rhio wait --strict` does: by the receipts that follow an audit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rhio_core::id::PublicKey;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::receipts::format::Receipt;
use rhio_replication::receipts::audit::{AUDIT_TIMEOUT, AuditProgress, Auditor, Audits, Request};
use rhio_replication::receipts::chain::{ChainCheck, LogState};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use rhio_replication::status::text::counted;
use tokio::time::{Instant, timeout};

use super::stamps::Stamps;
use rhio_objects::context::Context;
use rhio_objects::publication::moves::{Node, Rule};
use rhio_objects::publication::{BucketPublication, CatalogEnd};

/// An older audit lets no object move.
const MAX_AUDIT_AGE: Duration = Duration::from_secs(30);
/// How long after the first sufficient audits the others, and their receipts, are awaited.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Candidate {
    pub put: Put,
    pub entry: u64,
}

pub struct Confirmed {
    pub puts: Vec<Put>,
    /// When the audits are too old for a delete.
    pub expires: Instant,
}

/// The receipts of the named nodes that are connected.
pub struct Evidence {
    receipts: BTreeMap<PublicKey, Vec<Receipt>>,
    copies: usize,
}

impl Evidence {
    /// The receipts as they are, which may be outdated.
    pub async fn stored(cx: &Context, publication: &BucketPublication, view: &CatalogEnd, rule: &Rule) -> Result<Self> {
        Self::collect(cx, publication, view, rule, |_| true).await
    }

    async fn collect(
        cx: &Context,
        publication: &BucketPublication,
        view: &CatalogEnd,
        rule: &Rule,
        is_wanted: impl Fn(&Receipt) -> bool,
    ) -> Result<Self> {
        let mut nodes = rule.keys();
        nodes.retain(|node| cx.replication.links.get(node).is_some() && publication.access_list.admits(node));
        let counts = |receipt: &Receipt| nodes.contains(&receipt.signer()) && is_wanted(receipt);
        // The marks of earlier batches have extended the catalog.
        let head = publication.view().borrow().as_ref().filter(|now| now.log == view.log).and_then(|now| now.head);
        let mut receipts = BTreeMap::<_, Vec<_>>::new();
        for receipt in ChainCheck::default().receipts(&cx.replication, view.log, head, LogState::Live, counts).await? {
            receipts.entry(receipt.signer()).or_default().push(receipt);
        }
        Ok(Self { receipts, copies: rule.copies.max(1) })
    }

    pub fn covers(&self, entry: u64) -> bool {
        self.receipts.values().filter(|of| of.iter().any(|it| it.covers_entry(entry))).count() >= self.copies
    }

    pub fn has_enough_nodes(&self) -> bool {
        self.receipts.len() >= self.copies
    }

    pub fn versions(&self) -> Vec<u64> {
        self.receipts.values().flatten().map(|receipt| receipt.claim().version).collect()
    }

    /// The nodes that have signed for fewer than the published objects.
    pub fn waiting_for(&self, rule: &Rule, objects: usize) -> Vec<String> {
        let signed = |node: &Node| {
            let receipts = node.key.and_then(|key| self.receipts.get(&key));
            receipts.into_iter().flatten().map(|receipt| receipt.numbers().count()).sum::<u64>()
        };
        rule.nodes.iter().filter(|node| signed(node) < objects as u64).map(|node| node.name.clone()).collect()
    }
}

/// The nodes whose audit counts, each with its time.
fn audited(audits: &Audits) -> BTreeMap<PublicKey, Instant> {
    let recent = audits.0.iter().filter_map(|(node, progress)| match progress {
        AuditProgress::Audited(result, at) if result.keeps_moved && at.elapsed() < MAX_AUDIT_AGE => Some((*node, *at)),
        _ => None,
    });
    recent.collect()
}

/// Has the nodes check their copies, and returns the objects that enough of them still store. Fails if too few can.
pub async fn confirm(
    cx: &Arc<Context>,
    publication: &BucketPublication,
    view: &CatalogEnd,
    rule: &Rule,
    stamps: &Stamps<'_>,
    mut batch: Vec<Candidate>,
) -> Result<Confirmed> {
    // Two nodes with one destination have one copy.
    let request = Request {
        identify: rule.copies > 1,
        stamps: stamps.known(),
        ..audit_request(publication, batch.iter().map(|it| &it.put.key))
    };
    let mut auditor = Auditor::start(&cx.replication, &rule.keys(), &request, Instant::now());
    let mut changes = cx.replication.receipts.changes();
    let mut deadline = Instant::now() + AUDIT_TIMEOUT;
    loop {
        let audits = auditor.audits.borrow_and_update().clone();
        let nodes = audited(&audits);
        let is_recent = |receipt: &Receipt| nodes.contains_key(&receipt.signer()) && audits.admits(receipt);
        let evidence = Evidence::collect(cx, publication, view, rule, is_recent).await?;
        let pending = audits.0.values().filter(|it| matches!(it, AuditProgress::Pending)).count();
        if nodes.len() >= rule.copies {
            deadline = deadline.min(Instant::now() + RECEIPT_TIMEOUT);
        } else if nodes.len() + pending < rule.copies {
            if let Some(first) = batch.first() {
                check_refusals(rule, &audits).with_context(|| format!("'{}' stays", first.put.key))?;
            }
            deadline = Instant::now();
        }
        let has_all_receipts = pending == 0 && evidence.receipts.len() == nodes.len();
        let is_over = has_all_receipts || Instant::now() >= deadline || !publication.has_log(view.log);
        if is_over || batch.iter().all(|it| evidence.covers(it.entry)) {
            if let Some(losses) = describe_losses(rule, &audits) {
                publication.status.report_error(&Diagnostic::new(ErrorCode::MoveBlocked, losses));
            }
            stamps.update(&audits);
            batch.retain(|it| evidence.covers(it.entry));
            let expires = nodes.into_values().min().unwrap_or_else(Instant::now) + MAX_AUDIT_AGE;
            return Ok(Confirmed { puts: batch.into_iter().map(|it| it.put).collect(), expires });
        }
        let changed = async {
            tokio::select! {
                _ = auditor.audits.changed() => {}
                _ = changes.changed() => {}
            }
        };
        let _ = timeout(POLL_INTERVAL, changed).await;
    }
}

pub fn audit_request<'a>(publication: &BucketPublication, keys: impl IntoIterator<Item = &'a ObjectKey>) -> Request {
    Request {
        bucket: Some(publication.bucket.name().to_owned()),
        prefix: publication.filter.prefix.clone(),
        keys: keys.into_iter().map(ToString::to_string).collect(),
        ..Request::default()
    }
}

/// Names the nodes whose audit has found lost copies.
pub fn describe_losses(rule: &Rule, audits: &Audits) -> Option<String> {
    let describe = |node: &Node| match audits.0.get(&node.key?)? {
        AuditProgress::Audited(result, _) if result.lost > 0 => {
            let objects = counted(result.lost, "object");
            Some(format!("node '{}' has lost or altered its copies of at least {objects}", node.name))
        }
        _ => None,
    };
    let nodes: Vec<_> = rule.nodes.iter().filter_map(describe).collect();
    let advice = "`rhio verify` there names them; a copy has to stay in place until its original has moved";
    (!nodes.is_empty()).then(|| format!("{}; {advice}", nodes.join(", and ")))
}

/// Fails with the reason why a connected node's copies do not count.
fn check_refusals(rule: &Rule, audits: &Audits) -> Result<()> {
    for Node { name, key } in &rule.nodes {
        match key.and_then(|key| audits.0.get(&key)) {
            Some(AuditProgress::Failed(reason)) => bail!("node '{name}' cannot confirm its copies: {reason}"),
            Some(AuditProgress::Audited(result, _)) if !result.keeps_moved => {
                bail!("node '{name}' would replace a moved object whose name is used again; upgrade it to 0.7")
            }
            _ => {}
        }
    }
    Ok(())
}
