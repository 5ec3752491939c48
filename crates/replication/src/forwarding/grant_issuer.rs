//! Signs the forwarding grant of one publication. A grant states who may read the publication's logs, which part of
//! them the author retains, and until when replicas (other nodes that store the logs) may serve them.
//!
//! A new grant is signed when these terms change, and long before the last one expires, so that replicas can keep
//! serving if this node fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::log::start::next_epoch;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::grant::{Admission, Grant, LogTerms, Offer, SignedGrant};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::info;

use crate::context::Context;
use crate::runtime::clock::now_millis;

/// How often the retained range of the logs is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum age of a grant that is replaced at a replica's request.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RENEW_INTERVAL: Duration = Duration::from_secs(3_600);
const RENEWALS_PER_VALIDITY: u32 = 10;

/// A grant's content, without its times.
#[derive(PartialEq, Eq)]
pub struct Terms {
    pub readers: AllowedPeers,
    pub logs: Vec<LogTerms>,
}

pub struct GrantIssuer {
    /// What is published: a subject filter of a stream, or a bucket.
    offer: Offer,
    /// The age at which an unchanged grant is renewed.
    renew: Duration,
    last: Option<Issued>,
    /// The last version signed, stored or not. Versions are timestamps in milliseconds that always increase.
    version: Option<u64>,
    is_expedited: bool,
}

/// The last stored grant.
struct Issued {
    terms: Terms,
    at: Instant,
    /// Its expiry, in Unix milliseconds by the clock at that time.
    until: u64,
}

impl GrantIssuer {
    pub fn new(cx: &Context, offer: Offer) -> Self {
        let valid_for = cx.forwarding.valid_for;
        let renew = if valid_for.is_zero() { MAX_RENEW_INTERVAL } else { valid_for / RENEWALS_PER_VALIDITY };
        Self { offer, renew: renew.min(MAX_RENEW_INTERVAL), last: None, version: None, is_expedited: false }
    }

    /// How often to call [`issue`](Self::issue) when nothing signals a change.
    pub fn poll_interval(&self) -> Duration {
        POLL_INTERVAL.min(self.renew)
    }

    /// Waits until [`issue`](Self::issue) is to be called again: for the poll interval, and then up to `max` while
    /// `observe` returns what it did at first.
    pub async fn wait_for_change<T: PartialEq>(&self, max: Duration, observe: impl Fn() -> T) {
        let started = Instant::now();
        let before = observe();
        let interval = self.poll_interval();
        loop {
            sleep(interval).await;
            if observe() != before || started.elapsed() + interval > max.min(self.renew / 2) {
                return;
            }
        }
    }

    /// Makes any change of terms due at the next [`issue`](Self::issue). Waits if the last grant is very recent.
    pub async fn expedite(&mut self) {
        if let Some(last) = &self.last {
            sleep_until(last.at + MIN_REFRESH_INTERVAL).await;
        }
        self.is_expedited = true;
    }

    /// Signs a grant with these terms, if one is due.
    pub fn issue(&mut self, cx: &Context, terms: Terms) -> Option<Arc<SignedGrant>> {
        let until = expiry(now_millis(), cx.forwarding.valid_for);
        let is_expedited = std::mem::take(&mut self.is_expedited);
        let due = self.last.as_ref().is_none_or(|last| {
            let trimmed = last.terms != terms && (is_expedited || last.at.elapsed() >= self.poll_interval());
            last.at.elapsed() >= self.renew
                || has_clock_jumped(last.until, until, self.renew)
                || trimmed
                || is_urgent(&last.terms, &terms)
        });
        if !due {
            return None;
        }
        let signed = self.sign(cx, &terms, until);
        self.last = Some(Issued { terms, at: Instant::now(), until });
        Some(signed)
    }

    /// Updates only the readers, while the logs cannot be inspected. `sent` is the last grant that this process sent.
    ///
    /// The result is not stored. Until a log is recovered, the stored grant has to admit every reader that may hold
    /// more of it, or the log would continue without asking them.
    pub fn amend(
        &mut self,
        cx: &Context,
        sent: Option<Arc<SignedGrant>>,
        readers: &AllowedPeers,
    ) -> Option<Arc<SignedGrant>> {
        let before = sent.or_else(|| cx.grants.get(cx.me, self.offer.name()))?;
        let last = before.statement();
        if last.until == 0 || last.admission.is_of(readers) {
            return None;
        }
        let version = self.next_version(Some(last.version));
        let admission = Admission::of(readers, salt(cx, version));
        // The next terms are issued and stored immediately.
        self.last = None;
        Some(Arc::new(SignedGrant::sign(&cx.key, Grant { version, admission, ..last.clone() })))
    }

    fn next_version(&mut self, before: Option<u64>) -> u64 {
        let version = next_epoch(now_millis(), before.max(self.version));
        self.version = Some(version);
        version
    }

    fn sign(&mut self, cx: &Context, terms: &Terms, until: u64) -> Arc<SignedGrant> {
        let before = cx.grants.get(cx.me, self.offer.name());
        let version = self.next_version(before.as_ref().map(|grant| grant.statement().version));
        let admission = Admission::of(&terms.readers, salt(cx, version));
        let grant = Grant { offer: self.offer.clone(), version, until, admission, logs: terms.logs.clone() };
        // Readers that lose access still have to be notified.
        if let Some(before) = before.filter(|before| !before.statement().admission.is_kept_by(&terms.readers)) {
            cx.grants.record_superseded(before);
        }
        let signed = SignedGrant::sign(&cx.key, grant);
        cx.grants.insert(signed.clone());
        failpoint::hit("charter-signed");
        Arc::new(signed)
    }
}

/// Revokes the grants of publications that are no longer configured. An `until` of 0 forbids forwarding.
pub fn revoke_unpublished(cx: &Context, offered: &BTreeSet<String>) {
    for grant in cx.grants.of(cx.me) {
        let last = grant.statement();
        if last.until > 0 && !offered.contains(&last.offer.name()) {
            let version = next_epoch(now_millis(), Some(last.version));
            let revoked = Grant { version, until: 0, ..last.clone() };
            cx.grants.insert(SignedGrant::sign(&cx.key, revoked));
            info!(
                code = "forwarding_grant_revoked",
                offer = %last.offer,
                "publication was removed from the configuration; revoked its forwarding grant"
            );
        }
    }
}

/// The expiry of a grant signed `now`, or 0, which forbids forwarding. It is not derived from the grant's version, a
/// timestamp that stays ahead after the clock is set back.
fn expiry(now: u64, valid_for: Duration) -> u64 {
    let valid_for = u64::try_from(valid_for.as_millis()).unwrap_or(u64::MAX);
    if valid_for == 0 { 0 } else { now.saturating_add(valid_for) }
}

/// Whether the last expiry differs from a new one by more than the renewal interval.
fn has_clock_jumped(last: u64, now: u64, renew: Duration) -> bool {
    u128::from(last.abs_diff(now)) > renew.as_millis()
}

/// Whether the change has to be issued immediately. A change of only the retained range can wait.
fn is_urgent(last: &Terms, now: &Terms) -> bool {
    let logs = |terms: &Terms| terms.logs.iter().map(|log| (log.epoch, log.created, log.closed)).collect::<Vec<_>>();
    last.readers != now.readers || logs(last) != logs(now)
}

/// A salt that is unpredictable and unique to the version. An `Admission` lists the readers as salted key hashes.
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
    fn a_grant_is_renewed_when_the_clock_jumps() {
        let (then, renew) = (1_790_000_000_000, MAX_RENEW_INTERVAL);
        let has_clock_jumped = |now: u64| has_clock_jumped(expiry(then, DAY), expiry(now, DAY), renew);
        assert!(!has_clock_jumped(then) && !has_clock_jumped(then + 3_600_000), "normal progress");
        assert!(has_clock_jumped(then + 3_600_001) && has_clock_jumped(then + 10 * 86_400_000), "a jump forward");
        assert!(has_clock_jumped(then - 3_600_001), "a jump back");
    }

    #[test]
    fn a_grant_that_forbids_forwarding_ignores_the_clock() {
        let never = |now| expiry(now, Duration::ZERO);
        assert_eq!([never(0), never(u64::MAX)], [0, 0]);
        assert!(!has_clock_jumped(never(5), never(1_790_000_000_000), MAX_RENEW_INTERVAL));
    }
}
