//! Requests the status repeatedly over one transport.

use rhio_config::Config;
use rhio_core::id::PublicKey;
use rhio_nats::client::Client;
use rhio_nats::client::connect::{ConnectSettings, connect};

use super::http::Http;
use super::nats::leader_status;
use super::order::Step;
use super::reply::{StatusError, StatusReply, TOKEN_REMEDY};

/// Polls the status, and keeps its connection between requests.
pub struct StatusPoller<'a> {
    config: &'a Config,
    source: Source,
    /// The last poll was refused for its token.
    is_unauthorized: bool,
}

enum Source {
    Url(Http),
    Local(Http),
    /// `None` until it has connected.
    Nats(Option<Client>),
}

impl<'a> StatusPoller<'a> {
    pub(super) fn new(step: Step<'_>, config: &'a Config) -> Result<Self, StatusError> {
        let source = match step {
            Step::Url(url) => Source::Url(Http::new(url, config)?),
            Step::LocalHttp => Source::Local(Http::local(config)?),
            Step::Nats => Source::Nats(None),
        };
        Ok(Self { config, source, is_unauthorized: false })
    }

    /// The status of whichever node responds. Over NATS it prefers the node `wanted`.
    pub async fn poll(&mut self, wanted: Option<PublicKey>) -> Result<StatusReply, String> {
        let reply = match &mut self.source {
            Source::Url(http) | Source::Local(http) => http.status().await,
            Source::Nats(client) => {
                let connected = match client.take() {
                    Some(client) => client,
                    None => connect(&self.config.nats, "status", ConnectSettings::default())
                        .await
                        .map_err(|error| error.to_string())?,
                };
                leader_status(client.insert(connected), wanted, self.config).await
            }
        };
        self.is_unauthorized = matches!(reply, Err(StatusError::Unauthorized(_)));
        reply.map_err(|error| error.to_string())
    }

    /// What to do when a poll fails.
    pub fn remedy(&self) -> String {
        match &self.source {
            _ if self.is_unauthorized => TOKEN_REMEDY.to_owned(),
            Source::Local(_) if self.config.api_tls.is_some() => {
                "check that the daemon is running, and restart it if api.tls is new; --nats needs no TLS".to_owned()
            }
            Source::Url(http) if http.name.starts_with("https:") => {
                "check that the daemon is running at --url with api.tls; SSL_CERT_FILE names a private CA".to_owned()
            }
            Source::Url(_) => {
                "check that the daemon is running, and that --url names its host and http_bind_port".to_owned()
            }
            Source::Local(_) => format!(
                "check that the daemon is running with http_bind_port {}, or pass --url or --nats; `rhio check` diagnoses \
                 the configuration",
                self.config.http_bind_port
            ),
            Source::Nats(_) => {
                "check that the daemon is running and uses this nats.endpoint, or pass --url; `rhio check` diagnoses \
                 the configuration"
                    .to_owned()
            }
        }
    }
}
