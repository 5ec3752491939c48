//! Records where a destination work queue or interest stream has rejected a write, for example because it was full.
//!
//! After a failure, recovery presumes that the jobs before the first one that it finds in the stream were consumed. If that
//! one overtook a rejected job, only this record distinguishes the rejected job from the consumed ones.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::messages::identity::source::precedes;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tracing::debug;

use crate::messages::records::{self, Rejection};

/// The rejection that is not in rhio's state stream yet. Full storage rejects both the job and this record.
#[derive(Debug, Default)]
pub struct Rejections(Option<(StateSubject, Rejection)>);

impl Rejections {
    /// Records a rejection after `acknowledged`, among the writes up to `sent`.
    pub fn add(&mut self, log: &LogDescriptor, subscription: &str, acknowledged: Position, sent: Position) {
        let rejection = Rejection { acknowledged: acknowledged.into(), sent: sent.into() };
        self.0 = Some((records::rejected(log, subscription), rejection));
    }

    /// Stores the pending rejection. After a failure, the next session retries.
    pub async fn flush(&mut self, state: &StateStore) {
        let Some((subject, rejection)) = &self.0 else { return };
        let storing = async {
            match state.record::<Rejection>(subject).await? {
                (_, Some(stored)) if stored == *rejection => Ok(()),
                (record, _) => state.write_record(record, rejection).await,
            }
        };
        match storing.await {
            Ok(()) => self.0 = None,
            Err(error) => debug!(%error, "failed to record a rejected write"),
        }
    }

    /// If `found` may have overtaken a rejected job: the last job that was acknowledged before that one.
    pub async fn gap_before(
        &self,
        state: &StateStore,
        log: &LogDescriptor,
        subscription: &str,
        found: Position,
    ) -> Result<Option<Position>, StateError> {
        let subject = records::rejected(log, subscription);
        let rejection = match &self.0 {
            Some((of, rejection)) if *of == subject => Some(*rejection),
            _ => state.record::<Rejection>(&subject).await?.1,
        };
        let was_in_flight =
            |it: &Rejection| precedes(found, it.sent.into()) && !precedes(found, it.acknowledged.into());
        Ok(rejection.filter(was_in_flight).map(|it| it.acknowledged.into()))
    }
}
