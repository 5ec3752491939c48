//! What the two halves of a session share: feeding messages, and following everything else.

use std::sync::Arc;
use std::time::Duration;

use rhio_replication::status::{Diagnostic, ErrorCode};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::author::Requests;
use super::local;
use crate::context::Context;
use crate::error::Error;
use crate::mirror::{Mirror, Topic};
use crate::settings::Stage;
use crate::wire::Report;

/// How far the source's messages are stored in the mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    pub through: u64,
    /// The last such sequence at which the source had nothing newer. The mirror then had each subject's last message.
    pub caught_up: u64,
}

pub struct Session<'a> {
    pub cx: &'a Context,
    pub mirror: &'a Mirror,
    /// The source's creation time, which does not change in a session.
    pub created: u64,
    /// The author's last one.
    pub report: watch::Sender<Arc<Report>>,
    pub coverage: watch::Sender<Coverage>,
    pub requests: Mutex<Requests>,
    /// Held during an update, so that an older report's settings cannot replace a newer one's.
    pub updating: Mutex<()>,
}

impl<'a> Session<'a> {
    pub fn new(cx: &'a Context, mirror: &'a Mirror, requests: Requests, report: Report, position: u64) -> Self {
        let caught_up = if position >= report.state.last { position } else { 0 };
        let report = Arc::new(report);
        mirror.set_last_report(Arc::clone(&report));
        Self {
            cx,
            mirror,
            created: report.state.created,
            report: watch::Sender::new(report),
            coverage: watch::Sender::new(Coverage { through: position, caught_up }),
            requests: Mutex::new(requests),
            updating: Mutex::default(),
        }
    }

    pub fn report(&self) -> Arc<Report> {
        Arc::clone(&self.report.borrow())
    }

    /// Whether the coverage meets a condition within this time.
    pub async fn reaches(&self, limit: Duration, condition: impl FnMut(&Coverage) -> bool) -> bool {
        timeout(limit, self.coverage.subscribe().wait_for(condition)).await.is_ok()
    }

    /// Applies the settings of the last report. Only the removals that `checked` shows are known to be allowed, so limits
    /// are lowered only if it has those settings.
    pub async fn follow_settings(&self, checked: Option<&Report>) -> Result<(), Error> {
        let _updating = self.updating.lock().await;
        let latest = self.report();
        let stage = if checked.is_some_and(|it| it.config == latest.config) { Stage::Exact } else { Stage::Loosen };
        local::follow_settings(self.cx, self.mirror, &latest.description(), stage).await
    }

    /// Turns the failure of a step into a finding, so that messages keep arriving.
    pub fn attempted<T>(&self, topic: Topic, outcome: Result<T, Error>) -> Result<Option<T>, Error> {
        let failure = match &outcome {
            Ok(_) => None,
            Err(Error::Failed(cause)) => Some(Diagnostic::new(ErrorCode::MirrorNotFollowing, cause.to_string())),
            Err(Error::Restart(_) | Error::Rewind(_) | Error::Rebuild(_)) => return outcome.map(Some),
        };
        self.mirror.find(topic, failure);
        Ok(outcome.ok())
    }
}
