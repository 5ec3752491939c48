//! Signs a receipt when a comparison finds the mirror complete, and withdraws it when none does any more.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::session::Session;
use crate::error::Error;
use crate::wire::{Receipt, Report};

/// How long a receipt for the whole source stands while comparisons fail or hang.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Receipts<'a> {
    session: &'a Session<'a>,
    /// The one that the author has.
    current: Option<Receipt>,
    /// When the first comparison began that has not found the mirror complete.
    unproven_since: Option<Instant>,
}

impl<'a> Receipts<'a> {
    pub fn new(session: &'a Session<'a>) -> Self {
        Self { session, current: None, unproven_since: None }
    }

    /// Awaits a comparison, and withdraws the receipt if evidence becomes overdue meanwhile. A receipt for a part of the
    /// source stays, because the author shows a lag for it anyway.
    pub async fn during<T>(
        &mut self,
        report: &Report,
        mut comparison: impl Future<Output = T> + Unpin,
    ) -> Result<T, Error> {
        let deadline = *self.unproven_since.get_or_insert_with(Instant::now) + EVIDENCE_TIMEOUT;
        let covers_source = self.current.is_some_and(|receipt| report.state.messages_after(receipt.last) == 0);
        tokio::select! {
            biased;
            () = sleep_until(deadline), if covers_source => {}
            outcome = &mut comparison => return Ok(outcome),
        }
        self.withdraw().await?;
        Ok(comparison.await)
    }

    /// A comparison has found every message of this report in the mirror.
    pub async fn confirm(&mut self, report: &Report) -> Result<(), Error> {
        self.unproven_since = None;
        let receipt = Receipt { round: report.round, created: report.state.created, last: report.state.last };
        if self.current.replace(receipt) == Some(receipt) { Ok(()) } else { self.send(receipt).await }
    }

    pub async fn withdraw(&mut self) -> Result<(), Error> {
        let Some(outdated) = self.current.take() else { return Ok(()) };
        self.send(outdated.withdrawn()).await
    }

    async fn send(&self, receipt: Receipt) -> Result<(), Error> {
        self.session.requests.lock().await.confirm(self.session.cx, receipt).await
    }
}
