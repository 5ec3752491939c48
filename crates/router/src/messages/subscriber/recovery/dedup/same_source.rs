//! Tells whether another node's checkpoint is in the same source stream as a signed log, although the two authors know
//! that stream under different ids. It compares manifests only, so an unrelated author costs no scan of the destination.

use rhio_core::log::manifest::ManifestEntry;
use rhio_core::messages::identity::source::precedes;
use rhio_core::messages::subscriber::applier::Cursor;
use rhio_core::wire::LogState;
use rhio_net::connection::Connection;
use tokio::sync::watch;

use super::BACKLOG_GRACE;
use crate::messages::subscriber::error::ApplyError;
use crate::messages::subscriber::manifests::ManifestReader;
use crate::messages::subscriber::recovery::checkpoint::Recovery;
use crate::messages::subscriber::recovery::other_logs::OtherLog;

struct Candidate<'a> {
    log: &'a OtherLog,
    /// The last record of the compared log that its checkpoint should cover.
    last: Option<ManifestEntry>,
    is_confirmed: bool,
}

/// Those of `others` that list a record which the log has after `cursor`. `logs` are those that the peer announces.
pub(super) async fn confirm<'a>(
    recovery: &Recovery<'_>,
    others: Vec<&'a OtherLog>,
    cursor: &Cursor,
    connection: &Connection,
    logs: &watch::Receiver<Vec<LogState>>,
) -> Result<Vec<&'a OtherLog>, ApplyError> {
    let descriptor = recovery.descriptor;
    let mut candidates: Vec<_> =
        others.into_iter().map(|log| Candidate { log, last: None, is_confirmed: false }).collect();
    let mut manifests = ManifestReader::new(connection, descriptor, &recovery.subscription.filter, cursor.head);
    let mut next = cursor.next();
    let mut through = cursor.through;
    while candidates.iter().any(|candidate| !candidate.is_confirmed && precedes(through, candidate.log.through)) {
        let state = logs.borrow().iter().find(|state| state.descriptor == *descriptor).cloned();
        let grace = match state {
            Some(state) if state.head.is_some_and(|head| head.seq >= next) => None,
            Some(state) if !state.closed && state.pending.is_some_and(|pending| pending > 0) => Some(BACKLOG_GRACE),
            _ => break,
        };
        let Some(operation) = manifests.next(grace).await? else { break };
        for Candidate { log, last, is_confirmed } in &mut candidates {
            for record in operation.records().iter().filter(|record| precedes(record.position, log.through)) {
                *is_confirmed |= log.anchors.contains(record);
                *last = Some(*record);
            }
        }
        next = operation.seq().next();
        through = operation.through();
    }
    drop(manifests);
    let mut confirmed = Vec::new();
    for Candidate { log, last, is_confirmed } in candidates {
        let Some(last) = last else { continue };
        if is_confirmed || log.record(&recovery.cx.state, last.position.seq).await? == Some(last) {
            confirmed.push(log);
        }
    }
    Ok(confirmed)
}
