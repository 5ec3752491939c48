//! Requests to the pods' HTTP port. The API token is sent only over TLS, to a pod with the service's certificate. A pod
//! without TLS gets a token that opens only its status.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use reqwest::{Client, ClientBuilder, RequestBuilder, StatusCode};
use rhio_key::trust;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tracing::debug;

use crate::plan::config::HTTP_PORT;
use crate::plan::keyring::Keyring;
use crate::plan::pods::Pod;
use crate::plan::workload::READINESS_PATH;
use crate::report::daemon::Report;

const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// A standby waits 2 s for a leader before it answers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE: usize = 16 << 20;
/// Statuses that are downloaded at once.
const MAX_DOWNLOADS: usize = 8;

/// An HTTP client for the daemons.
pub struct Daemons {
    plain: Client,
    downloads: Semaphore,
}

impl Daemons {
    pub fn new() -> reqwest::Result<Self> {
        Ok(Self { plain: builder().tls_certs_only([]).build()?, downloads: Semaphore::new(MAX_DOWNLOADS) })
    }

    pub async fn revision(&self, pod: &Pod, keyring: &Keyring) -> Option<String> {
        #[derive(Deserialize)]
        struct Readiness {
            config_revision: Option<String>,
        }
        let readiness: Readiness = self.get(pod, keyring, "/readyz", PROBE_TIMEOUT).await?;
        Some(readiness.config_revision.unwrap_or_default())
    }

    /// Why the pod fails its readiness probe. `None` if it passes, or does not respond.
    pub async fn waits_for(&self, pod: &Pod, keyring: &Keyring) -> Option<String> {
        #[derive(Deserialize)]
        struct Failure {
            error: String,
        }
        let failure: Failure = self.get(pod, keyring, READINESS_PATH, PROBE_TIMEOUT).await?;
        Some(failure.error)
    }

    pub async fn report(&self, pod: &Pod, keyring: &Keyring) -> Option<Report> {
        let _permit = self.downloads.acquire().await;
        self.get(pod, keyring, "/api/v1/status", STATUS_TIMEOUT).await
    }

    async fn get<T: DeserializeOwned>(&self, pod: &Pod, keyring: &Keyring, path: &str, timeout: Duration) -> Option<T> {
        let address = SocketAddr::new(pod.address?, HTTP_PORT);
        let request = async {
            let body = if pod.has_tls {
                fetch_verified(&format!("https://{address}{path}"), keyring).await?
            } else {
                let request = self.plain.get(format!("http://{address}{path}"));
                fetch(keyring.status_token().into_iter().fold(request, RequestBuilder::bearer_auth)).await?
            };
            serde_json::from_slice::<T>(&body).context("unexpected response")
        };
        let result = tokio::time::timeout(timeout, request).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.inspect_err(|error| debug!(pod = pod.name, %address, path, ?error, "failed to poll")).ok()
    }
}

fn builder() -> ClientBuilder {
    Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).pool_max_idle_per_host(0)
}

async fn fetch_verified(url: &str, keyring: &Keyring) -> anyhow::Result<Vec<u8>> {
    let mut failure = anyhow!("the pod's certificate is unknown");
    for (certificate, token) in keyring.attempts() {
        let tls = trust::client_config(certificate)?;
        let mut request = builder().tls_backend_preconfigured(tls).build()?.get(url);
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        match fetch(request).await {
            Ok(body) => return Ok(body),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn fetch(request: RequestBuilder) -> anyhow::Result<Vec<u8>> {
    let mut response = request.send().await?;
    ensure!(response.status() != StatusCode::UNAUTHORIZED, "the token is missing or refused");
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        ensure!(body.len() + chunk.len() <= MAX_RESPONSE, "the response exceeds {MAX_RESPONSE} bytes");
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}
