//! Sends requests and reads their responses.

use std::sync::Arc;
use std::time::Duration;

use reqwest::header::CONTENT_LENGTH;
use reqwest::{Body, Certificate, Client, Response, StatusCode, Url, redirect};
use tokio::time::timeout;

use super::body::{LastByte, Outgoing};
use super::error::{Refused, access};
use super::request::Request;
use super::words::words;
use super::{S3Bucket, xml};
use crate::bucket::{BucketError, Content, Denied, Page};

/// How long a connection may take to come about.
const CONNECT: Duration = Duration::from_secs(10);
/// Most headers of an answer.
const MAX_HEADERS: usize = 2048;
/// Most bytes of an answer that is read as a whole. A page of 1000 keys has at most a few MB.
const MAX_ANSWER: usize = 16 << 20;
/// Most bytes of a failure's description.
const MAX_FAILURE: usize = 64 << 10;
/// Most characters of a server's words that are passed on.
const MAX_WORDS: usize = 300;

/// A client for requests to this endpoint.
pub(super) fn client(endpoint: &Url, ca_pem: Option<&[u8]>) -> Result<Client, String> {
    // The same as everywhere in this program; who has chosen before is not overruled.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = Client::builder()
        .user_agent(concat!("rhio/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT)
        // An object may have as many attributes as fit into its 2 KiB, and each is one.
        .http1_max_headers(MAX_HEADERS)
        // Several connections carry more than several requests on one.
        .http1_only()
        // A signature is for one host.
        .redirect(redirect::Policy::none())
        // Content is what is stored, also when it is compressed.
        .no_gzip()
        .no_brotli()
        .no_deflate()
        .no_zstd();
    if endpoint.scheme() == "http" {
        // Without TLS the system's certificates need not exist.
        builder = builder.tls_certs_only([]);
    } else if let Some(pem) = ca_pem {
        builder = builder.tls_certs_merge(Certificate::from_pem_bundle(pem).map_err(|e| words(&e))?);
    }
    let host = endpoint.host_str().unwrap_or_default();
    let loopback =
        host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
    if loopback {
        builder = builder.no_proxy();
    }
    builder.build().map_err(|e| words(&e))
}

impl S3Bucket {
    /// Sends a request without content of an object's.
    pub(super) async fn send(&self, request: Request) -> Result<Response, BucketError> {
        let mut again = request.is_read();
        loop {
            match self.send_once(&request, None).await {
                // The server may have closed the connection just when it was used again.
                Err(error) if again && !error.is_connect() && !error.is_timeout() => again = false,
                Err(error) => return Err(self.unavailable(error.words())),
                Ok(answer) => return answer,
            }
        }
    }

    /// Sends a request with content of an object's. Whatever goes wrong with the content, the server never gets all of it.
    pub(super) async fn send_content(&self, request: Request, content: Content) -> Result<Response, BucketError> {
        let outgoing = Outgoing::new(content).await?;
        let failed = outgoing.failed();
        match self.send_once(&request, Some(outgoing)).await {
            Ok(answer) => answer,
            Err(error) => Err(match failed.take() {
                Some(reason) => BucketError::Body(reason),
                None => self.unavailable(error.words()),
            }),
        }
    }

    async fn send_once(
        &self,
        request: &Request,
        content: Option<Outgoing>,
    ) -> Result<Result<Response, BucketError>, SendError> {
        let credentials = match self.server.keyring.now().await {
            Ok(credentials) => credentials.map(|(credentials, _)| credentials),
            Err(reason) => {
                let (bucket, why) = (self.name.clone(), Denied::Unsigned);
                return Ok(Err(BucketError::Forbidden { bucket, why, reason: short(&reason) }));
            }
        };
        let signed =
            request.signed((&self.name, &self.base), &self.server.config, credentials.as_deref(), content.is_some());
        let (url, headers) = match signed {
            Ok(signed) => signed,
            Err(error) => return Ok(Err(error)),
        };
        let mut sent = self.server.client.request(request.method.clone(), url).headers(headers);
        let mut progress = Arc::new(LastByte::new());
        if let Some(content) = content {
            progress = content.progress();
            sent = sent.header(CONTENT_LENGTH, content.len());
            sent = sent.body(if content.len() == 0 { Body::from("") } else { Body::wrap_stream(content) });
        } else if let Some(text) = &request.body {
            sent = sent.body(text.clone());
        }
        let mut sending = std::pin::pin!(sent.send());
        let stall = self.server.config.stall;
        loop {
            let left = stall.saturating_sub(progress.idle());
            match timeout(left, &mut sending).await {
                Ok(answer) => return answer.map(Ok).map_err(SendError::Failed),
                Err(_) if progress.idle() >= stall => return Err(SendError::Stalled(stall)),
                Err(_) => {}
            }
        }
    }

    /// Sends a request that is to succeed.
    async fn succeed(&self, request: Request) -> Result<Response, BucketError> {
        let answer = self.send(request).await?;
        match answer.status().is_success() {
            true => Ok(answer),
            false => Err(self.failure(answer).await.into_error()),
        }
    }

    /// Sends a request whose answer is text.
    pub(super) async fn text(&self, request: Request) -> Result<String, BucketError> {
        self.whole(self.succeed(request).await?).await
    }

    /// Sends a request for a page of a listing.
    pub(super) async fn page(&self, request: Request) -> Result<Page, BucketError> {
        let answer = self.body(self.succeed(request).await?, MAX_ANSWER).await?;
        xml::page_of(&answer).map_err(|reason| self.unavailable(reason))
    }

    /// The whole text of an answer.
    pub(super) async fn whole(&self, answer: Response) -> Result<String, BucketError> {
        self.body_text(answer, MAX_ANSWER).await
    }

    /// The text of an answer that may be a failure although it begins with success.
    pub(super) async fn result(&self, answer: Response) -> Result<Result<String, Refused>, BucketError> {
        let status = answer.status();
        let text = self.body_text(answer, MAX_ANSWER).await?;
        Ok(match xml::failure(&text) {
            Some((code, message)) => Err(self.described(status, code, &message)),
            None => Ok(text),
        })
    }

    /// What the server says about a request that it refused.
    pub(super) async fn failure(&self, answer: Response) -> Refused {
        let status = answer.status();
        let text = self.body_text(answer, MAX_FAILURE).await.unwrap_or_default();
        let (code, message) = xml::failure(&text).unwrap_or_default();
        self.described(status, code, &message)
    }

    fn described(&self, status: StatusCode, code: String, message: &str) -> Refused {
        if access(&code, status) == Some(Denied::Credentials) {
            self.server.keyring.refused();
        }
        Refused { bucket: self.name.clone(), status, code: short(&code), message: short(message) }
    }

    async fn body_text(&self, answer: Response, most: usize) -> Result<String, BucketError> {
        let bytes = self.body(answer, most).await?;
        String::from_utf8(bytes).map_err(|_| self.unavailable("the server's response is not valid UTF-8"))
    }

    async fn body(&self, mut answer: Response, most: usize) -> Result<Vec<u8>, BucketError> {
        let stall = self.server.config.stall;
        let mut bytes = Vec::new();
        loop {
            let chunk = timeout(stall, answer.chunk()).await;
            let chunk = chunk.map_err(|_| self.unavailable(SendError::Stalled(stall).words()))?;
            match chunk.map_err(|e| self.unavailable(words(&e.without_url())))? {
                Some(chunk) if bytes.len() + chunk.len() > most => {
                    return Err(self.unavailable(format!("the server's response exceeds {most} bytes")));
                }
                Some(chunk) => bytes.extend_from_slice(&chunk),
                None => return Ok(bytes),
            }
        }
    }

    pub(super) fn unavailable(&self, reason: impl Into<String>) -> BucketError {
        BucketError::Unavailable { bucket: self.name.clone(), reason: reason.into() }
    }
}

/// Why there is no answer.
#[derive(Debug)]
enum SendError {
    Failed(reqwest::Error),
    Stalled(Duration),
}

impl SendError {
    fn is_connect(&self) -> bool {
        matches!(self, Self::Failed(error) if error.is_connect())
    }

    fn is_timeout(&self) -> bool {
        matches!(self, Self::Stalled(_)) || matches!(self, Self::Failed(error) if error.is_timeout())
    }

    fn words(self) -> String {
        match self {
            Self::Failed(error) => words(&error.without_url()),
            Self::Stalled(time) => format!("request timeout: no bytes transferred for {}s", time.as_secs_f64()),
        }
    }
}

/// A server's words, fit for a log.
fn short(text: &str) -> String {
    let clean = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    clean.take(MAX_WORDS).collect::<String>().trim().to_owned()
}
