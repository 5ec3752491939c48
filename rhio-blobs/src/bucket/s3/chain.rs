//! Where credentials come from that the configuration does not name: the places that every S3 tool looks at.
//!
//! What a place is like, reqsign knows: the forms of files, the questions to Amazon's services, how long an answer holds.
//! The order is ours. Whoever is set up and fails ends the search: otherwise a pod whose role can't be had would go on
//! as the machine that it runs on.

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

use super::S3Credentials;
use super::words::words;

/// How long a service of the machine or the container may take to be reached: it is near, or it is not there.
const NEAR: Duration = Duration::from_secs(1);
/// How long any service may take to answer.
const ANSWER: Duration = Duration::from_secs(10);
/// Most bytes of a file or an answer.
const MAX_LEN: u64 = 1 << 20;

/// The last place: the machine's own service for what runs on it.
pub(super) const INSTANCE: &str = "the instance metadata service";

/// What a search found.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) credentials: S3Credentials,
    /// Until when they are good; `None` for those that never end by themselves.
    pub(super) until: Option<SystemTime>,
    /// Where they are from, in words.
    pub(super) place: &'static str,
}

/// The places, in their order.
pub(super) struct Chain {
    /// The variable that is missing where only one of two is set.
    half: Option<&'static str>,
    /// The profile in the shared files that was asked for.
    profile: Option<String>,
    context: Context,
    roles: AssumeRoleWithWebIdentityCredentialProvider,
    files: DefaultCredentialProvider,
    container: ECSCredentialProvider,
    instance: IMDSv2CredentialProvider,
}

impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // There are secrets in its variables.
        f.debug_struct("Chain").finish_non_exhaustive()
    }
}

impl Chain {
    /// With these variables as its environment. `ca_pem` is trusted besides the system's certificates.
    pub(super) fn new(variables: HashMap<String, String>, ca_pem: Option<&[u8]>) -> Self {
        let has = |name: &str| variables.get(name).is_some_and(|value| !value.is_empty());
        let half = match (has("AWS_ACCESS_KEY_ID"), has("AWS_SECRET_ACCESS_KEY")) {
            (true, false) => Some("AWS_SECRET_ACCESS_KEY"),
            (false, true) => Some("AWS_ACCESS_KEY_ID"),
            _ => None,
        };
        let profile = variables.get("AWS_PROFILE").filter(|profile| !profile.is_empty()).cloned();
        let session = variables.get("AWS_ROLE_SESSION_NAME").cloned().unwrap_or_else(|| "rhio".to_owned());
        let home_dir = variables.get("HOME").map(PathBuf::from);
        let context = Context::new()
            .with_env(StaticEnv { home_dir, envs: variables })
            .with_file_read(Files)
            .with_http_send(Services { ca_pem: ca_pem.map(<[u8]>::to_vec), ..Services::default() })
            .with_crypto(Ring);
        Self {
            half,
            profile,
            context,
            roles: AssumeRoleWithWebIdentityCredentialProvider::new().with_role_session_name(session),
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

    /// Looks at one place after the other. `None` when none of them is set up.
    ///
    /// # Errors
    /// Which place is set up and gives nothing, and why.
    pub(super) async fn search(&self) -> Result<Option<Found>, String> {
        if let Some(missing) = self.half {
            return Err(format!(
                "the environment: {missing} is not set; set both the access key ID and the secret access key"
            ));
        }
        let environment = EnvCredentialProvider::new();
        if let Some(found) = ask("the environment", environment.provide_credential(&self.context)).await? {
            return Ok(Some(found));
        }
        if let Some(found) = ask("the web identity token", self.roles.provide_credential(&self.context)).await? {
            return Ok(Some(found));
        }
        if let Some(found) = ask("the shared AWS config files", self.files.provide_credential(&self.context)).await? {
            return Ok(Some(found));
        }
        if let Some(profile) = &self.profile {
            return Err(format!(
                "the shared AWS config files: no credentials for profile '{profile}'; add them or unset AWS_PROFILE"
            ));
        }
        if let Some(found) =
            ask("the container credentials endpoint", self.container.provide_credential(&self.context)).await?
        {
            return Ok(Some(found));
        }
        // Nobody has to set it up, so that one which does not answer is none.
        match ask(INSTANCE, self.instance.provide_credential(&self.context)).await {
            Ok(found) => Ok(found),
            Err(reason) => {
                tracing::debug!("no S3 credentials from {reason}");
                Ok(None)
            }
        }
    }
}

/// What a place gives.
async fn ask(
    place: &'static str,
    answer: impl Future<Output = reqsign_core::Result<Option<Credential>>>,
) -> Result<Option<Found>, String> {
    let found = answer.await.map_err(|error| {
        let context = error.context().iter().map(|more| format!("; {more}")).collect::<String>();
        format!("{place}: {}{context}", words(&error))
    })?;
    Ok(found.map(|found| Found {
        credentials: S3Credentials {
            access_key: found.access_key_id,
            secret_key: found.secret_access_key,
            session_token: found.session_token.filter(|token| !token.is_empty()),
        },
        until: found.expires_in.and_then(|until| {
            SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(until.as_second()).ok()?))
        }),
        place,
    }))
}

/// Files, as far as they are small.
#[derive(Debug)]
struct Files;

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        let read = async {
            let mut bytes = Vec::new();
            tokio::fs::File::open(path).await?.take(MAX_LEN).read_to_end(&mut bytes).await?;
            std::io::Result::Ok(bytes)
        };
        read.await.map_err(|error| Error::config_invalid(format!("{path}: {error}")))
    }
}

/// The services that give credentials.
#[derive(Debug, Default)]
struct Services {
    /// On this machine or beside it, over HTTP.
    near: OnceLock<Client>,
    /// Anywhere, over TLS.
    far: OnceLock<Client>,
    ca_pem: Option<Vec<u8>>,
}

impl Services {
    fn client(&self, is_near: bool) -> Result<&Client, String> {
        let place = if is_near { &self.near } else { &self.far };
        if let Some(client) = place.get() {
            return Ok(client);
        }
        let mut builder = Client::builder().timeout(ANSWER).redirect(redirect::Policy::none());
        if is_near {
            // Without TLS the system's certificates need not exist.
            builder = builder.connect_timeout(NEAR).no_proxy().tls_certs_only([]);
        } else if let Some(pem) = &self.ca_pem {
            builder = builder.tls_certs_merge(Certificate::from_pem_bundle(pem).map_err(|error| words(&error))?);
        }
        let client = builder.build().map_err(|error| words(&error))?;
        Ok(place.get_or_init(|| client))
    }

    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, String> {
        let client = self.client(request.uri().scheme_str() == Some("http"))?;
        let request = Request::try_from(request).map_err(|error| words(&error))?;
        let failed = |error: reqwest::Error| words(&error.without_url());
        let mut answer = client.execute(request).await.map_err(failed)?;
        let mut bytes = BytesMut::new();
        while let Some(chunk) = answer.chunk().await.map_err(failed)? {
            if (bytes.len() + chunk.len()) as u64 > MAX_LEN {
                return Err("the response exceeds the size limit".to_owned());
            }
            bytes.extend_from_slice(&chunk);
        }
        let mut response = http::Response::new(bytes.freeze());
        *response.status_mut() = answer.status();
        *response.headers_mut() = std::mem::take(answer.headers_mut());
        Ok(response)
    }
}

impl HttpSend for Services {
    async fn http_send(&self, request: http::Request<Bytes>) -> reqsign_core::Result<http::Response<Bytes>> {
        self.send(request).await.map_err(Error::unexpected)
    }
}

/// What signing for a role takes.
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
