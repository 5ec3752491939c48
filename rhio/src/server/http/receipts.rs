//! The handlers of receipts and waits.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use rhio_api::CommandError;
use rhio_api::model::{self, MissingUnit, ReceiptState, WaitState};
use rhio_router::{AuditState, Kind, Missing, MissingReason, NodeAudit, ReaderReceipts, WaitRequest};
use serde::Deserialize;

use super::error::refusal;
use crate::server::command;
use crate::status::overview::Overview;
use crate::status::times::rfc3339;

/// The longest poll, in seconds.
const MAX_POLL: f64 = 30.0;
/// The poll without the `wait` parameter.
const DEFAULT_POLL: f64 = 1.0;

pub async fn receipts(State(overview): State<Arc<Overview>>) -> Response {
    match command::router(&overview) {
        Ok(router) => Json(router.receipts().await.into_iter().map(reader).collect::<Vec<_>>()).into_response(),
        Err(error) => refusal(error),
    }
}

fn reader(of: ReaderReceipts) -> model::ReaderReceipt {
    let node = of.name.unwrap_or_else(|| of.reader.to_string());
    let unit = if of.bucket.is_some() { MissingUnit::Objects } else { MissingUnit::Messages };
    let (state, detail) = match &of.missing {
        _ if of.is_unsupported => (ReceiptState::Unsupported, "receipts not supported"),
        Err(error) => (ReceiptState::Unknown, error.as_str()),
        Ok(_) if of.signed_at.is_none() => (ReceiptState::NoReceipt, "no receipt"),
        Ok(missing) if !missing.is_empty() => (ReceiptState::Behind, "behind"),
        Ok(_) if of.gets_nothing => (ReceiptState::Unknown, "nothing to sign for"),
        Ok(_) if of.notice.is_some() => (ReceiptState::Synced, "own items synced"),
        Ok(_) => (ReceiptState::Synced, "fully synced"),
    };
    let (detail, (stream, subject)) = (detail.to_owned(), of.stream.unzip());
    let lacks = of.missing.ok().filter(|_| !of.is_unsupported).unwrap_or_default();
    model::ReaderReceipt {
        publication: of.publication,
        stream,
        subject,
        bucket: of.bucket,
        public_key: of.reader.to_string(),
        state,
        synced: state == ReceiptState::Synced,
        detail,
        notice: of.notice,
        missing: lacks.into_iter().map(|lack| missing(lack, unit, |_| Some(node.clone()))).collect(),
        signed_at: of.signed_at.map(rfc3339),
        node,
    }
}

fn missing(of: Missing, unit: MissingUnit, name: impl Fn(usize) -> Option<String>) -> model::Missing {
    let reason = match of.reason {
        MissingReason::NoReceipt => model::MissingReason::NoReceipt,
        MissingReason::Unsigned => model::MissingReason::Unsigned,
        MissingReason::Unpublished => model::MissingReason::Unpublished,
        MissingReason::Unreadable => model::MissingReason::Unreadable,
        MissingReason::Deleted => model::MissingReason::Deleted,
    };
    model::Missing { node: of.node.and_then(name), reason, unit, count: of.count, examples: of.examples }
}

fn audit(of: NodeAudit, node: &str) -> model::Audit {
    let state = match of.state {
        AuditState::Pending => model::AuditState::Pending,
        AuditState::Failed => model::AuditState::Failed,
        AuditState::Offline => model::AuditState::Offline,
        AuditState::Audited => model::AuditState::Audited,
    };
    let NodeAudit { error, lost, follows_deletes, receipt_age, .. } = of;
    let receipt_age_seconds = receipt_age.map(|age| age.as_secs());
    model::Audit { node: node.to_owned(), state, error, lost, follows_deletes, receipt_age_seconds }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WaitQuery {
    target: String,
    /// Separated by commas.
    nodes: String,
    copies: Option<usize>,
    token: Option<String>,
    wait: Option<f64>,
}

pub async fn wait(State(overview): State<Arc<Overview>>, query: Result<Query<WaitQuery>, QueryRejection>) -> Response {
    let outcome = async {
        let Query(query) = query.map_err(|rejection| CommandError::invalid(rejection.body_text()))?;
        poll(&overview, query).await
    };
    outcome.await.map_or_else(refusal, |wait| Json(wait).into_response())
}

async fn poll(overview: &Overview, query: WaitQuery) -> Result<model::Wait, CommandError> {
    let WaitQuery { target, nodes, copies, token, wait } = query;
    let seconds = Some(wait.unwrap_or(DEFAULT_POLL)).filter(|seconds| (0.0..=MAX_POLL).contains(seconds));
    let seconds = seconds.ok_or_else(|| CommandError::invalid(format!("wait must be 0 to {MAX_POLL} seconds")))?;
    let nodes = nodes.split(',').map(ToOwned::to_owned).collect();
    let request =
        WaitRequest { target: target.clone(), nodes, copies, token, timeout: Duration::from_secs_f64(seconds) };
    let progress = command::router(overview)?.wait(request).await?;
    let nodes: Vec<_> = progress.nodes.into_iter().map(|(key, name)| name.unwrap_or_else(|| key.to_string())).collect();
    let (mut objects, mut messages, mut foreign, mut lacks) = (None, None, 0, Vec::new());
    for part in progress.parts {
        let (unit, total) = match part.kind {
            Kind::Objects => (MissingUnit::Objects, &mut objects),
            Kind::Messages => (MissingUnit::Messages, &mut messages),
        };
        *total = Some(part.total);
        foreign += part.foreign;
        lacks.extend(part.missing.into_iter().map(|lack| missing(lack, unit, |index| nodes.get(index).cloned())));
    }
    let state = match progress.verdict {
        Some(true) => WaitState::Done,
        Some(false) => WaitState::Failed,
        None => WaitState::Waiting,
    };
    let audits = progress.audits.into_iter().zip(&nodes).map(|(of, node)| audit(of, node)).collect();
    let (token, error) = (progress.token, progress.error);
    Ok(model::Wait { target, nodes, state, token, objects, messages, foreign, missing: lacks, audits, error })
}
