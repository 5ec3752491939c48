//! `rhio keygen --kubernetes-secret`: creates the node's key in a Secret, from a pod. The daemon does not use this module.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use p2panda_core::SigningKey;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Client, RequestBuilder, StatusCode, Url, redirect};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cli::output;
use crate::error_chain::root_cause;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A new RoleBinding or NetworkPolicy takes a moment to apply, so even a refusal is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A Secret holds 1 MiB at most, in base64.
const MAX_RESPONSE: usize = 4 << 20;

/// Annotations that stop deployment tools from deleting a Secret that is not in their manifests.
const RETAIN: [(&str, &str); 4] = [
    ("helm.sh/resource-policy", "keep"),
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
];

/// Creates the Secret `name` with a new private key under `key`, unless it exists.
pub async fn keygen(name: String, key: String, json: bool) -> ExitCode {
    let created = match async { SecretApi::in_cluster(&name)?.ensure(&key).await }.await {
        Ok(created) => created,
        Err(error) => return output::failed(&format!("Secret {name}: {error:#}"), json),
    };
    let text = format!("{} the private key in Secret {name}", if created { "created" } else { "kept" });
    output::print_result(&json!({ "secret": name, "created": created }), &text, json);
    ExitCode::SUCCESS
}

/// The parts of a Secret, or of an error's Status, that are read. Secret values are skipped.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    data: BTreeMap<String, IgnoredAny>,
    message: String,
}

/// One Secret in the pod's namespace.
struct SecretApi {
    client: Client,
    url: Url,
    token: String,
    name: String,
}

impl SecretApi {
    fn in_cluster(name: &str) -> Result<Self> {
        let variable =
            |name| std::env::var(name).with_context(|| format!("cannot read {name}; run this command in a pod"));
        let read = |file| {
            let path = Path::new(SERVICE_ACCOUNT).join(file);
            std::fs::read_to_string(&path)
                .with_context(|| format!("cannot read {}; the pod needs a service account token", path.display()))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let namespace = read("namespace")?;
        let url = format!("https://{host}:{port}/api/v1/namespaces/{}/secrets/{name}", namespace.trim());
        rhio_tls::install_provider();
        let client = Client::builder()
            .user_agent(concat!("rhio/", env!("CARGO_PKG_VERSION")))
            .timeout(REQUEST_TIMEOUT)
            .redirect(redirect::Policy::none())
            .no_proxy()
            .tls_certs_only(Certificate::from_pem_bundle(read("ca.crt")?.as_bytes())?)
            .build()?;
        let url = Url::parse(&url).context("invalid address of the Kubernetes API")?;
        Ok(Self { client, url, token: read("token")?.trim().to_owned(), name: name.to_owned() })
    }

    /// Returns whether it created the Secret.
    async fn ensure(&self, key: &str) -> Result<bool> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.create_or_retain(key).await {
                Ok(None) => return Ok(true),
                Ok(Some(existing)) => {
                    ensure!(
                        existing.data.contains_key(key),
                        "it exists without the key \"{key}\" and is never changed; name one of its keys: {}",
                        existing.data.into_keys().collect::<Vec<_>>().join(", ")
                    );
                    return Ok(false);
                }
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Returns the Secret if it existed.
    async fn create_or_retain(&self, key: &str) -> Result<Option<Response>> {
        let metadata = json!({ "name": self.name, "annotations": BTreeMap::from(RETAIN) });
        if let Some(existing) = self.patch("merge-patch+json", json!({ "metadata": metadata })).await? {
            return Ok(Some(existing));
        }
        // Unlike POST, server-side apply lets RBAC limit `create` to one name. It cannot replace a key that appeared meanwhile:
        // ours is immutable, and anyone else's is a field conflict.
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "immutable": true,
            "data": { key: data_encoding::BASE64.encode(SigningKey::generate().to_hex().as_bytes()) },
        });
        self.patch("apply-patch+yaml", secret).await?.context("the namespace does not exist")?;
        Ok(None)
    }

    /// `None`: not found.
    async fn patch(&self, format: &str, body: Value) -> Result<Option<Response>> {
        let mut url = self.url.clone();
        url.set_query(Some("fieldManager=rhio-keygen"));
        let request = self.client.patch(url).bearer_auth(&self.token);
        match send(request.header(CONTENT_TYPE, format!("application/{format}")).body(body.to_string())).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, response) if status.is_success() => Ok(Some(response)),
            (status, response) => Err(anyhow!("the Kubernetes API returned {status}: {}", response.message)),
        }
    }
}

async fn send(request: RequestBuilder) -> Result<(StatusCode, Response)> {
    let unreachable = |error: reqwest::Error| anyhow!("cannot reach the Kubernetes API: {}", root_cause(&error));
    let mut response = request.send().await.map_err(unreachable)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
        ensure!(body.len() + chunk.len() <= MAX_RESPONSE, "the response of the Kubernetes API is too large");
        body.extend_from_slice(&chunk);
    }
    // A parse error could quote the Secret.
    let parsed = serde_json::from_slice(&body)
        .map_err(|_| anyhow!("the Kubernetes API returned {} with an unexpected body", response.status()))?;
    Ok((response.status(), parsed))
}
