//! Requests to the API server, each with a timeout.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service};
use kube::core::{ApiResource, DynamicObject};
use kube::{Api, Client};
use tokio::sync::Semaphore;

const TIMEOUT: Duration = Duration::from_secs(15);
const MAX_IN_FLIGHT: usize = 16;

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
}

impl Failure {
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
        match error {
            kube::Error::Api(status) => Self { code: Some(status.code), message: status.message },
            other => Self { code: None, message: other.to_string() },
        }
    }
}

pub struct Cluster {
    pub client: Client,
    permits: Semaphore,
}

impl Cluster {
    pub fn new(client: Client) -> Self {
        Self { client, permits: Semaphore::new(MAX_IN_FLIGHT) }
    }

    pub fn api(&self, namespace: &str, resource: &ApiResource) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), namespace, resource)
    }

    pub async fn call<T>(&self, request: impl Future<Output = kube::Result<T>>) -> Result<T, Failure> {
        let _permit = self.permits.acquire().await;
        let timed_out = |_| Failure { code: None, message: format!("the API server did not answer in {TIMEOUT:?}") };
        Ok(tokio::time::timeout(TIMEOUT, request).await.map_err(timed_out)??)
    }
}
