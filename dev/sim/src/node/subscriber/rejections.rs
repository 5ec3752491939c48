//! Records where a destination queue has rejected a write, so that recovery does not take that message for consumed.

use rhio_core::id::SourceSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_messages_proto::identity::source::precedes;

use super::session::{RejectedRange, Session};
use crate::nats::Lost;

fn subject(session: &Session<'_>, log: &LogDescriptor) -> String {
    format!("rejected.{}.{}", log.incarnation(), session.id)
}

/// Keeps a rejection until [`flush`] has stored it.
pub fn add(session: &Session<'_>, log: &LogDescriptor, range: RejectedRange) {
    session.retry.borrow_mut().rejection = Some((subject(session, log), range));
}

/// Stores the last rejection. After a failure, the next session retries.
pub async fn flush(session: &Session<'_>) {
    let Some((subject, range)) = session.retry.borrow().rejection.clone() else { return };
    let record = [range.acknowledged, range.sent].map(|position| (position.seq.0, position.time));
    if session.nats.put(&subject, serde_json::to_vec(&record).expect("JSON").into(), None).await.is_ok() {
        session.retry.borrow_mut().rejection = None;
    }
}

/// If `found` may have overtaken a rejected write: the last message that was acknowledged before that one.
pub async fn gap_before(session: &Session<'_>, log: &LogDescriptor, found: Position) -> Result<Option<Position>, Lost> {
    let subject = subject(session, log);
    let pending = session.retry.borrow().rejection.clone().filter(|(of, _)| *of == subject);
    let range = match pending {
        Some((_, range)) => Some(range),
        None => session.nats.state(Some(subject)).await?.last().map(|message| {
            let record: [(u64, u64); 2] = serde_json::from_slice(&message.payload).expect("a rejection record");
            let [acknowledged, sent] = record.map(|(seq, time)| Position { seq: SourceSeq(seq), time });
            RejectedRange { acknowledged, sent }
        }),
    };
    let was_in_flight = |range: &RejectedRange| precedes(found, range.sent) && !precedes(found, range.acknowledged);
    Ok(range.filter(was_in_flight).map(|range| range.acknowledged))
}
