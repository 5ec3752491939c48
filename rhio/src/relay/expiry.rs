//! Announces that the relay's certificate is about to expire, or has.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rhio_api::times::rfc3339;
use rhio_core::throttle::Throttle;
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use crate::certificate::{Certificate, Validity};

/// The wall clock is polled, because it may step.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRING_LOG_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const EXPIRED_LOG_INTERVAL: Duration = Duration::from_secs(3600);

/// Why nodes reject a certificate of this validity, if they do.
pub(super) fn unusable(validity: Validity, now: SystemTime) -> Option<String> {
    if now < validity.not_before {
        return Some(format!("the TLS certificate is not valid before {}", rfc3339(validity.not_before)));
    }
    (now > validity.not_after).then(|| format!("the TLS certificate expired at {}", rfc3339(validity.not_after)))
}

/// Logs while the certificate needs renewal. Never returns.
pub(super) async fn announce(certificate: Arc<Certificate>) {
    let file = certificate.files.cert.display().to_string();
    let mut expiring_log = Throttle::new(EXPIRING_LOG_INTERVAL);
    let mut expired_log = Throttle::new(EXPIRED_LOG_INTERVAL);
    loop {
        let now = SystemTime::now();
        let validity = certificate.leaf_validity();
        if let Some(reason) = validity.and_then(|validity| unusable(validity, now)) {
            if expired_log.allow(Instant::now()) {
                error!(
                    code = "relay_certificate_expired",
                    certificate = file,
                    "{reason}; nodes cannot connect; replace the files in relay.tls, or correct this host's clock"
                );
            }
        } else if let Some(validity) = validity.filter(|validity| validity.problem(now).is_some()) {
            expired_log.reset();
            if expiring_log.allow(Instant::now()) {
                warn!(
                    code = "relay_certificate_expiring",
                    certificate = file,
                    expires = rfc3339(validity.not_after),
                    "the TLS certificate expires soon; replace the files in relay.tls, no restart is needed"
                );
            }
        } else {
            expired_log.reset();
            expiring_log.reset();
        }
        sleep(POLL_INTERVAL).await;
    }
}
