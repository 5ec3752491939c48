//! The AWS credential chain: environment, web identity token, shared files, container endpoint, instance metadata.
//!
//! reqsign implements the providers, and this module orders them. A provider that is configured but fails ends the
//! lookup. Otherwise a pod that cannot assume its role would silently use the role of its node.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use reqsign_aws_core::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider,
};
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{Context, Error, FileRead, HttpSend, ProvideCredential, StaticEnv};
use reqwest::{Certificate, Client, Request, redirect};
use ring::{digest, hmac};
use tokio::io::AsyncReadExt as _;

use crate::bucket::s3::client::error_chain::error_chain;
use crate::bucket::s3::config::S3Credentials;

/// The connect timeout for the instance and container endpoints, which are either local or absent.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a request to any credential service.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a file or response, in bytes.
const MAX_LEN: u64 = 1 << 20;

/// The last source of the chain.
pub(super) const INSTANCE_METADATA: &str = "the instance metadata service";

#[derive(Debug)]
pub(super) struct Resolved {
    pub(super) credentials: S3Credentials,
    /// `None` for credentials that do not expire.
    pub(super) expires_at: Option<SystemTime>,
    /// Describes the provider, for logs and status.
    pub(super) source: &'static str,
}

pub(super) struct Chain {
    /// The unset variable, if only one of the access key ID and the secret access key is set.
    missing_variable: Option<&'static str>,
    profile: Option<String>,
    context: Context,
    web_identity: AssumeRoleWithWebIdentityCredentialProvider,
    files: DefaultCredentialProvider,
    container: ECSCredentialProvider,
    instance: IMDSv2CredentialProvider,
}

impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Its variables contain secrets.
        f.debug_struct("Chain").finish_non_exhaustive()
    }
}

impl Chain {
    /// `variables` replaces the process environment. `ca_pem` is trusted in addition to the system's certificates.
    pub(super) fn new(variables: HashMap<String, String>, ca_pem: Option<&[u8]>) -> Self {
        let has = |name: &str| variables.get(name).is_some_and(|value| !value.is_empty());
        let missing_variable = match (has("AWS_ACCESS_KEY_ID"), has("AWS_SECRET_ACCESS_KEY")) {
            (true, false) => Some("AWS_SECRET_ACCESS_KEY"),
            (false, true) => Some("AWS_ACCESS_KEY_ID"),
            _ => None,
        };
        let profile = variables.get("AWS_PROFILE").filter(|profile| !profile.is_empty()).cloned();
        let session = variables.get("AWS_ROLE_SESSION_NAME").cloned().unwrap_or_else(|| "rhio".to_owned());
        let home_dir = variables.get("HOME").map(PathBuf::from);
        let context = Context::new()
            .with_env(StaticEnv { home_dir, envs: variables })
            .with_file_read(FileReader)
            .with_http_send(HttpSender { ca_pem: ca_pem.map(<[u8]>::to_vec), ..HttpSender::default() })
            .with_crypto(Ring);
        Self {
            missing_variable,
            profile,
            context,
            web_identity: AssumeRoleWithWebIdentityCredentialProvider::new().with_role_session_name(session),
            files: DefaultCredentialProvider::builder()
                .no_env()
                .no_web_identity()
                .no_process()
                .no_ecs()
                .no_imds()
                .build(),
            container: ECSCredentialProvider::new(),
            instance: IMDSv2CredentialProvider::new(),
        }
    }

    /// Tries each provider in order. `None` if none is configured. The error names the provider that failed.
    pub(super) async fn resolve(&self) -> Result<Option<Resolved>, String> {
        if let Some(missing) = self.missing_variable {
            return Err(format!(
                "the environment: {missing} is not set; set both the access key ID and the secret access key"
            ));
        }
        let context = &self.context;
        let environment = EnvCredentialProvider::new();
        if let Some(found) = query("the environment", environment.provide_credential(context)).await? {
            return Ok(Some(found));
        }
        if let Some(found) = query("the web identity token", self.web_identity.provide_credential(context)).await? {
            return Ok(Some(found));
        }
        if let Some(found) = query("the shared AWS config files", self.files.provide_credential(context)).await? {
            return Ok(Some(found));
        }
        if let Some(profile) = &self.profile {
            return Err(format!(
                "the shared AWS config files: no credentials for profile '{profile}'; add them or unset AWS_PROFILE"
            ));
        }
        if let Some(found) =
            query("the container credentials endpoint", self.container.provide_credential(context)).await?
        {
            return Ok(Some(found));
        }
        // This provider needs no configuration, so a failure counts as absence.
        let found = query(INSTANCE_METADATA, self.instance.provide_credential(context)).await;
        Ok(found.inspect_err(|reason| tracing::debug!("no S3 credentials from {reason}")).unwrap_or(None))
    }
}

async fn query(
    source: &'static str,
    response: impl Future<Output = reqsign_core::Result<Option<Credential>>>,
) -> Result<Option<Resolved>, String> {
    let found = response.await.map_err(|error| {
        let context = error.context().iter().map(|more| format!("; {more}")).collect::<String>();
        format!("{source}: {}{context}", error_chain(&error))
    })?;
    Ok(found.map(|found| Resolved {
        credentials: S3Credentials {
            access_key: found.access_key_id,
            secret_key: found.secret_access_key,
            session_token: found.session_token.filter(|token| !token.is_empty()),
        },
        expires_at: found.expires_in.and_then(|expires_at| {
            SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(expires_at.as_second()).ok()?))
        }),
        source,
    }))
}

/// Reads at most [`MAX_LEN`] bytes of a file for reqsign.
#[derive(Debug)]
struct FileReader;

impl FileRead for FileReader {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        let read = async {
            let mut bytes = Vec::new();
            tokio::fs::File::open(path).await?.take(MAX_LEN).read_to_end(&mut bytes).await?;
            std::io::Result::Ok(bytes)
        };
        read.await.map_err(|error| Error::config_invalid(format!("{path}: {error}")))
    }
}

#[derive(Debug, Default)]
struct HttpSender {
    /// For the local instance and container endpoints, over plain HTTP.
    local: OnceLock<Client>,
    /// For remote services such as STS, over TLS.
    remote: OnceLock<Client>,
    ca_pem: Option<Vec<u8>>,
}

impl HttpSender {
    fn client(&self, is_local: bool) -> Result<&Client, String> {
        let cell = if is_local { &self.local } else { &self.remote };
        if let Some(client) = cell.get() {
            return Ok(client);
        }
        let mut builder = Client::builder()
            .dns_resolver(rhio_dial::HttpResolver)
            .timeout(REQUEST_TIMEOUT)
            .redirect(redirect::Policy::none());
        if is_local {
            // Without TLS the system's certificates need not exist.
            builder = builder.connect_timeout(LOCAL_CONNECT_TIMEOUT).no_proxy().tls_certs_only([]);
        } else if let Some(pem) = &self.ca_pem {
            builder = builder.tls_certs_merge(Certificate::from_pem_bundle(pem).map_err(|error| error_chain(&error))?);
        }
        let client = builder.build().map_err(|error| error_chain(&error))?;
        Ok(cell.get_or_init(|| client))
    }

    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, String> {
        let client = self.client(request.uri().scheme_str() == Some("http"))?;
        let request = Request::try_from(request).map_err(|error| error_chain(&error))?;
        let failed = |error: reqwest::Error| error_chain(&error.without_url());
        let mut response = client.execute(request).await.map_err(failed)?;
        let mut bytes = BytesMut::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if (bytes.len() + chunk.len()) as u64 > MAX_LEN {
                return Err("the response exceeds the size limit".to_owned());
            }
            bytes.extend_from_slice(&chunk);
        }
        let mut buffered = http::Response::new(bytes.freeze());
        *buffered.status_mut() = response.status();
        *buffered.headers_mut() = std::mem::take(response.headers_mut());
        Ok(buffered)
    }
}

impl HttpSend for HttpSender {
    async fn http_send(&self, request: http::Request<Bytes>) -> reqsign_core::Result<http::Response<Bytes>> {
        self.send(request).await.map_err(Error::unexpected)
    }
}

/// The hash functions with which reqsign signs STS requests.
#[derive(Debug)]
struct Ring;

impl CryptoProvider for Ring {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        fixed(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input).as_ref())
    }

    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        fixed(digest::digest(&digest::SHA256, input).as_ref())
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        fixed(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), input).as_ref())
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        fixed(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input).as_ref())
    }
}

fn fixed<const N: usize>(bytes: &[u8]) -> reqsign_core::Result<[u8; N]> {
    bytes.try_into().map_err(|_| Error::unexpected("unexpected digest length; this is a bug; please report it"))
}
