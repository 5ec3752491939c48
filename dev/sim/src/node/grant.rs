//! The author's side: says now and then what others may do with its logs.

use std::cell::RefCell;
use std::rc::Rc;

use rhio_core::id::SourceSeq;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::grant::{Admission, Grant, LogTerms, Offer, RetainedRange, SignedGrant};
use rhio_core::subject::Filter;
use rhio_messages_proto::publisher::signer::{TailRecord, tail_record};

use super::recover::Users;
use super::shared::{OwnLog, Shared};
use super::store::{Stored, ops_subject, source};
use crate::base::MS;
use crate::broken::Broken;
use crate::exec::Cx;
use crate::nats::{Info, Lost, Nats, Which};

pub async fn keep(cx: Cx, filter: Filter, shared: Rc<RefCell<Shared>>) {
    loop {
        let (nats, generation) = (shared.borrow().nats.clone(), shared.borrow().generation);
        if let Some(nats) = nats
            && let Ok(logs) = terms(&cx, &nats, &shared).await
            && shared.borrow().generation == generation
        {
            // From here on nothing can change until it is signed.
            let (key, readers, valid_for) = cx.with(|w| {
                let may_read = (1..w.sites.len()).filter(|reader| !w.revoked.contains_key(reader));
                let keys = may_read.map(|reader| w.public_key(reader)).collect();
                let valid_for = w.config.replicas.as_ref().map_or(0, |replicas| replicas.valid_for);
                (w.key(cx.node), AllowedPeers::Listed(keys), valid_for)
            });
            let version = cx.now() / MS;
            let (offer, admission) = (
                Offer::Messages { stream: "data".to_owned(), filter: filter.clone() },
                Admission::of(&readers, [0; 16]),
            );
            let grant = Grant { offer, version, until: version + valid_for / MS, admission, logs };
            shared.borrow_mut().grant = Some(SignedGrant::sign(&key, grant).raw().clone());
            cx.touch();
        }
        cx.sleep(cx.between(100 * MS, 600 * MS)).await;
    }
}

async fn terms(cx: &Cx, nats: &Nats, shared: &Rc<RefCell<Shared>>) -> Result<Vec<LogTerms>, Lost> {
    let info = nats.info(Which::Data).await?;
    let logs: Vec<_> = shared.borrow().logs.values().cloned().collect();
    let mut all = Vec::new();
    for log in logs {
        let mut trimmed = trimmed(nats, info, &log).await?;
        if cx.breaks(Broken::OmitTruncatedRange) {
            trimmed.to = SourceSeq(u64::MAX);
        }
        let closed = log.closed.then_some(log.tail.head);
        all.push(LogTerms { epoch: log.descriptor.epoch, created: source(&log.descriptor).created, closed, trimmed });
    }
    Ok(all)
}

async fn trimmed(nats: &Nats, info: Info, log: &OwnLog) -> Result<RetainedRange, Lost> {
    let stored = nats.state(Some(ops_subject(log.descriptor.author, log.descriptor.id()))).await?;
    let first = stored.first().map(|message| Stored::read(message).operations[0].seq()).unwrap_or_default();
    if source(&log.descriptor).created != info.created {
        return Ok(RetainedRange { first, from: SourceSeq(u64::MAX), to: SourceSeq(u64::MAX) });
    }
    let to = match tail_record(&Users { nats, broken: None }, log.tail).await? {
        TailRecord::Forgotten(through) if log.closed => through.seq,
        _ => SourceSeq(u64::MAX),
    };
    Ok(RetainedRange { first, from: SourceSeq(info.first), to })
}
