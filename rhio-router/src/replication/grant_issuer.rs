//! Signs charters: one when what it says changes, and now and then, so that others have time left when this node goes away.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::charter::{Admission, Charter, LogTerms, Offer, SignedCharter};
use rhio_core::log::start::next_epoch;
use rhio_core::policy::Readers;
use tokio::time::Instant;
use tracing::info;

use super::context::Context;
use crate::runtime::clock::now_millis;

/// How often it is looked at what the author still has.
const LOOK: Duration = Duration::from_secs(30);
/// Most time between two charters that say the same.
const RENEW: Duration = Duration::from_secs(3_600);
/// A charter is renewed when this part of its time is over.
const PARTS: u32 = 10;

/// What a charter says, but for its times.
#[derive(PartialEq, Eq)]
pub struct Terms {
    /// Who may read.
    pub readers: Readers,
    /// The logs.
    pub logs: Vec<LogTerms>,
}

/// Signs the charters of one publication.
pub struct GrantIssuer {
    offer: Offer,
    renew: Duration,
    last: Option<Said>,
    /// The version of the last one, also when it was not kept.
    version: Option<u64>,
}

/// What was said last.
struct Said {
    terms: Terms,
    at: Instant,
    /// Until when others may forward it, by the clock as it was then.
    until: u64,
}

impl GrantIssuer {
    /// Nothing has been said of this yet.
    pub fn new(cx: &Context, offer: Offer) -> Self {
        let valid_for = cx.forwarding.valid_for;
        let renew = if valid_for.is_zero() { RENEW } else { (valid_for / PARTS).min(RENEW) };
        Self { offer, renew, last: None, version: None }
    }

    /// How long to wait before the terms are looked at again, when nothing tells that they change.
    pub fn pause(&self) -> Duration {
        LOOK.min(self.renew)
    }

    /// Signs a charter with these terms, if it is time for one.
    pub fn issue(&mut self, cx: &Context, terms: Terms) -> Option<Arc<SignedCharter>> {
        let until = until(now_millis(), cx.forwarding.valid_for);
        let due = self.last.as_ref().is_none_or(|said| {
            let trimmed = said.terms != terms && said.at.elapsed() >= self.pause();
            said.at.elapsed() >= self.renew
                || is_off(said.until, until, self.renew)
                || trimmed
                || differs(&said.terms, &terms)
        });
        if !due {
            return None;
        }
        let signed = self.sign(cx, &terms, until);
        self.last = Some(Said { terms, at: Instant::now(), until });
        Some(signed)
    }

    /// Says who may read now, while nothing can be found out about the logs: what was said last of them stands. `told` is what this
    /// process has said last.
    ///
    /// This is told and not kept. As long as it is in doubt where a log ends, the charter that is kept must admit everybody who may
    /// hold more of it: else the log would be continued without having asked them.
    pub fn amend(
        &mut self,
        cx: &Context,
        told: Option<Arc<SignedCharter>>,
        readers: &Readers,
    ) -> Option<Arc<SignedCharter>> {
        let before = told.or_else(|| cx.grants.get(cx.me, self.offer.name()))?;
        let said = before.said();
        if said.until == 0 || said.admission.is_of(readers) {
            return None;
        }
        let version = self.next_version(Some(said.version));
        let admission = Admission::of(readers, salt(cx, version));
        // What is found out next is said at once, and kept.
        self.last = None;
        Some(Arc::new(SignedCharter::sign(&cx.key, Charter { version, admission, ..said.clone() })))
    }

    /// A greater one than any before.
    fn next_version(&mut self, before: Option<u64>) -> u64 {
        let version = next_epoch(now_millis(), before.max(self.version));
        self.version = Some(version);
        version
    }

    fn sign(&mut self, cx: &Context, terms: &Terms, until: u64) -> Arc<SignedCharter> {
        let before = cx.grants.get(cx.me, self.offer.name());
        let version = self.next_version(before.as_ref().map(|charter| charter.said().version));
        let charter = Charter {
            offer: self.offer.clone(),
            version,
            until,
            admission: Admission::of(&terms.readers, salt(cx, version)),
            logs: terms.logs.clone(),
        };
        // Whoever may not read it any more is still to hear that.
        if let Some(before) = before.filter(|before| !before.said().admission.is_kept_by(&terms.readers)) {
            cx.grants.remember(before);
        }
        let signed = SignedCharter::sign(&cx.key, charter);
        cx.grants.insert(signed.clone());
        failpoint::hit("charter-signed");
        Arc::new(signed)
    }
}

/// Ends the charters of what this node has published and publishes no more, so that whoever hears of it hands nothing of it on.
pub fn end_unpublished(cx: &Context, offered: &BTreeSet<String>) {
    for charter in cx.grants.of(cx.me) {
        let said = charter.said();
        if said.until > 0 && !offered.contains(&said.offer.name()) {
            let version = next_epoch(now_millis(), Some(said.version));
            let ended = Charter { version, until: 0, ..said.clone() };
            cx.grants.insert(SignedCharter::sign(&cx.key, ended));
            info!(
                code = "forwarding_grant_revoked",
                offer = %said.offer,
                "publication was removed from the configuration; revoked its forwarding grant"
            );
        }
    }
}

/// Until when others may forward what is said now, in milliseconds since the Unix epoch. Not from the charter's version on, which
/// may be far ahead after a clock was.
fn until(now: u64, valid_for: Duration) -> u64 {
    let valid_for = u64::try_from(valid_for.as_millis()).unwrap_or(u64::MAX);
    if valid_for == 0 { 0 } else { now.saturating_add(valid_for) }
}

/// Whether a charter's time is another than it would be now by more than goes by until it is renewed: the clock was put right.
fn is_off(said: u64, now: u64, renew: Duration) -> bool {
    u128::from(said.abs_diff(now)) > renew.as_millis()
}

/// Whether others must know at once: what was only trimmed since can wait.
fn differs(said: &Terms, now: &Terms) -> bool {
    let logs = |terms: &Terms| terms.logs.iter().map(|log| (log.epoch, log.created, log.closed)).collect::<Vec<_>>();
    said.readers != now.readers || logs(said) != logs(now)
}

/// Another one for each charter, which nobody can foresee.
fn salt(cx: &Context, version: u64) -> [u8; 16] {
    let text = [&cx.key.as_bytes()[..], &version.to_be_bytes()].concat();
    let mut salt = [0; 16];
    salt.copy_from_slice(&blake3::derive_key("rhio charter salt 1", &text)[..16]);
    salt
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn a_charter_is_signed_again_when_the_clock_was_put_right() {
        let (then, renew) = (1_790_000_000_000, RENEW);
        let is_off = |now: u64| is_off(until(then, DAY), until(now, DAY), renew);
        assert!(!is_off(then) && !is_off(then + 3_600_000), "time goes by");
        assert!(is_off(then + 3_600_001) && is_off(then + 10 * 86_400_000), "it was behind");
        assert!(is_off(then - 3_600_001), "it was ahead");
    }

    #[test]
    fn what_nobody_may_forward_needs_no_other_time() {
        let never = |now| until(now, Duration::ZERO);
        assert_eq!([never(0), never(u64::MAX)], [0, 0]);
        assert!(!is_off(never(5), never(1_790_000_000_000), RENEW));
    }
}
