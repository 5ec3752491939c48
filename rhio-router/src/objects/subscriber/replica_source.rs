//! What is different when a holder feeds a subscription, because the author is away.

use std::time::Duration;

use rhio_core::wire::CloseCode;
use rhio_net::stream::StreamError;

use super::error::SubscribeError;
use super::session::Session;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// How long nothing must have come before it is said that a holder has nothing more.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a holder is asked at least, before another one is that has more.
const TURN: Duration = Duration::from_secs(20);

impl Session<'_> {
    /// The holder has nothing more: another one may, or that is what is said.
    pub(super) fn rest(&self) -> Result<(), SubscribeError> {
        let is_behind = self.held.copy().is_some_and(|copy| {
            let furthest = self.subscription.sources.furthest(copy.log());
            furthest.is_some_and(|seq| seq >= copy.chain.next())
        });
        if is_behind && self.begun.elapsed() > TURN {
            return Err(StreamError::Closed(CloseCode::Done).into());
        }
        if self.moved.elapsed() > PATIENCE {
            let words = format!("replica {} has no newer objects from the author", self.provider.peer);
            self.subscription.status.waiting(Diagnostic::new(ErrorCode::PeerUnavailable, words));
        }
        Ok(())
    }
}
