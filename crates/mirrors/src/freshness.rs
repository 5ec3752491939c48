//! Tracks how many of its source's last writes a mirror may lack.

use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Freshness(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    heard_at: Option<SystemTime>,
    /// A session is open, and the mirror has all that the author has reported.
    is_complete: bool,
    /// The mirror has the source's writes up to this time.
    complete_at: Option<SystemTime>,
}

impl Freshness {
    /// The author has sent something.
    pub fn hear(&self) {
        let mut state = self.0.lock();
        if state.is_complete {
            state.complete_at = state.complete_at.max(state.heard_at);
        }
        state.heard_at = Some(SystemTime::now());
    }

    /// `newest` is the source timestamp of the last message that the mirror got.
    pub fn set_lag(&self, messages: u64, newest: Option<SystemTime>) {
        let mut state = self.0.lock();
        state.is_complete = messages == 0;
        state.complete_at = state.complete_at.max(if messages == 0 { state.heard_at } else { newest });
    }

    pub fn end_session(&self) {
        let mut state = self.0.lock();
        if std::mem::take(&mut state.is_complete) {
            state.complete_at = state.complete_at.max(state.heard_at);
        }
    }

    /// Like [`Self::at_risk`] for an author that does not respond, although its session may not have timed out yet.
    pub fn at_risk_if_lost(&self) -> Option<Duration> {
        let state = self.0.lock();
        let complete_at = state.complete_at.max(state.heard_at.filter(|_| state.is_complete));
        Some(complete_at?.elapsed().unwrap_or_default())
    }

    /// The time whose writes it may lack. `None` until this process has heard from the author.
    pub fn at_risk(&self) -> Option<Duration> {
        let state = self.0.lock();
        if state.is_complete { Some(Duration::ZERO) } else { Some(state.complete_at?.elapsed().unwrap_or_default()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_author_may_have_written_since_it_was_last_heard() {
        let freshness = Freshness::default();
        assert_eq!(freshness.at_risk(), None);
        let silence = Duration::from_secs(15);
        freshness.0.lock().heard_at = Some(SystemTime::now() - silence);
        freshness.set_lag(0, None);
        assert_eq!(freshness.at_risk(), Some(Duration::ZERO));
        assert!(freshness.at_risk_if_lost() >= Some(silence));
        freshness.end_session();
        assert!(freshness.at_risk() >= Some(silence));
    }
}
