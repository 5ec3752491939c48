//! Requests to the API server, each with a timeout.

use std::error::Error;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service};
use kube::core::{ApiResource, DynamicObject};
use kube::{Api, Client, Config};
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

pub const TIMEOUT: Duration = Duration::from_secs(15);
/// Below [`TIMEOUT`], so that the log distinguishes an unreachable server from a slow one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(24));
const MAX_IN_FLIGHT: usize = 16;

/// Creates a client from the kubeconfig or the pod's service account.
pub async fn connect() -> anyhow::Result<Client> {
    let mut config = Config::infer().await?;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    // kube would retry 429, 503 and 504 until our timeout, which hides the cause.
    config.default_retry = false;
    Ok(Client::try_from(config)?)
}

/// The kinds that the operator applies, and of which it reads Secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ObjectKind {
    Service,
    Secret,
    ConfigMap,
    StatefulSet,
}

impl ObjectKind {
    pub const ALL: [Self; 4] = [Self::Service, Self::Secret, Self::ConfigMap, Self::StatefulSet];

    pub fn api_resource(self) -> ApiResource {
        match self {
            Self::Service => ApiResource::erase::<Service>(&()),
            Self::Secret => ApiResource::erase::<Secret>(&()),
            Self::ConfigMap => ApiResource::erase::<ConfigMap>(&()),
            Self::StatefulSet => ApiResource::erase::<StatefulSet>(&()),
        }
    }
}

pub fn pods() -> ApiResource {
    ApiResource::erase::<Pod>(&())
}

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The HTTP status, if there was a response.
    pub code: Option<u16>,
    message: String,
    /// The delay that the response's body asks for.
    retry_after: Duration,
}

impl Failure {
    /// A failure without a response.
    pub fn new(message: String) -> Self {
        Self { code: None, message, retry_after: Duration::ZERO }
    }

    pub fn is_throttled(&self) -> bool {
        self.code == Some(429)
    }

    /// The delay after `retries` earlier failures: 1 to 30 s, with jitter.
    pub fn retry_delay(&self, retries: u32) -> Duration {
        let delay = BACKOFF.delay(retries).max(self.retry_after).min(BACKOFF.max);
        delay * rand::random_range(100..=125_u32) / 100
    }

    /// Whether the same request would get the same answer. A schema violation in an apply is a 500.
    pub fn is_permanent(&self) -> bool {
        matches!(self.code, Some(400 | 403 | 413 | 422)) || self.message.contains("failed to create typed patch object")
    }

    /// Whether the object was deleted or replaced meanwhile, which a watch will report.
    pub fn is_stale(&self) -> bool {
        matches!(self.code, Some(404 | 409))
    }
}

impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Self {
        let status = match error {
            kube::Error::Api(status) => *status,
            other => return Self::new(with_causes(&other)),
        };
        let message = match status.code {
            429 => format!("the API server is throttling requests: {}", status.message),
            code if status.message.is_empty() => format!("HTTP status {code}"),
            _ => status.message,
        };
        let seconds = status.details.map_or(0, |details| details.retry_after_seconds);
        Self { code: Some(status.code), message, retry_after: Duration::from_secs(seconds.into()) }
    }
}

/// An error's text, followed by those of its causes that it does not include.
fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = anyhow::Chain::new(error).skip(1).map(|cause| cause.to_string());
    causes.fold(error.to_string(), |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") })
}

/// Limits a wait for the API server.
pub async fn within<F: Future>(limit: Duration, response: F) -> Result<F::Output, Failure> {
    timeout(limit, response).await.map_err(|_| Failure::new(format!("the API server did not answer in {limit:?}")))
}

/// The backoff that all workers share while the server throttles.
struct Pause {
    until: Instant,
    retries: u32,
}

impl Pause {
    fn record(&mut self, failure: Option<&Failure>, now: Instant) {
        // Requests that were in flight together count once.
        if now < self.until {
            return;
        }
        match failure.filter(|failure| failure.is_throttled()) {
            Some(failure) => {
                self.until = now + failure.retry_delay(self.retries);
                self.retries = self.retries.saturating_add(1);
            }
            None => self.retries = 0,
        }
    }
}

pub struct Cluster {
    pub client: Client,
    permits: Semaphore,
    pause: Mutex<Pause>,
}

impl Cluster {
    pub fn new(client: Client) -> Self {
        let pause = Mutex::new(Pause { until: Instant::now(), retries: 0 });
        Self { client, permits: Semaphore::new(MAX_IN_FLIGHT), pause }
    }

    pub fn api(&self, namespace: &str, resource: &ApiResource) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), namespace, resource)
    }

    pub async fn call<T>(&self, request: impl Future<Output = kube::Result<T>>) -> Result<T, Failure> {
        let _permit = self.permits.acquire().await;
        let until = self.pause.lock().until;
        sleep_until(until).await;
        let result = within(TIMEOUT, request).await?.map_err(Failure::from);
        self.pause.lock().record(result.as_ref().err(), Instant::now());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_doubles_the_pause_once_per_round_until_a_success() {
        let throttled = Failure { code: Some(429), ..Failure::new(String::new()) };
        let mut pause = Pause { until: Instant::now(), retries: 0 };
        for (failure, seconds) in [(Some(&throttled), 1), (Some(&throttled), 2), (None, 0), (Some(&throttled), 1)] {
            let now = pause.until;
            for _ in 0..MAX_IN_FLIGHT {
                pause.record(failure, now);
            }
            assert_eq!((pause.until - now).as_secs(), seconds);
        }
    }
}
