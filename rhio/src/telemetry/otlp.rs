//! Sends spans to a collector: OTLP over HTTP, as protobuf.
//!
//! `docs/decisions/0012-traces.md` explains why this does not use `opentelemetry-otlp`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use prost::Message;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Client, StatusCode, Url, redirect};
use rhio_config::Tracing;
use rhio_core::backoff::Backoff;
use rhio_core::id::PublicKey;
use rhio_core::throttle::Throttle;
use rhio_router::Metrics;
use rhio_router::traces::{Traces, text};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

/// The capacity of the span queue. Further spans are dropped.
const QUEUE_LEN: usize = 4096;
/// How long the last spans may take to be sent when the process ends.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_BATCH: usize = 512;
/// How long a span may wait for its batch to fill.
const LINGER: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff while the collector is unavailable.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The maximum size of a response that is read, in bytes.
const MAX_RESPONSE_LEN: usize = 64 * 1024;
const DROP_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The export of one process's spans.
#[derive(Default)]
pub struct Export(Option<(JoinHandle<()>, CancellationToken)>);

impl Export {
    /// Starts the exporter, if tracing is configured. Fails if no HTTP client can be built, as without system CAs.
    pub fn start(config: Option<&Tracing>, me: PublicKey, metrics: &Arc<Metrics>) -> Result<(Traces, Self), String> {
        let Some(config) = config else { return Ok(Default::default()) };
        let exporter = Exporter::new(config, me, Arc::clone(metrics))?;
        let (spans, queue) = mpsc::channel(QUEUE_LEN);
        let stop = CancellationToken::new();
        let task = tokio::spawn(exporter.run(queue, stop.clone()));
        info!(code = "otlp_enabled", endpoint = config.otlp_endpoint, "exporting traces over OTLP");
        Ok((Traces::new(config.sample, spans, Arc::clone(metrics)), Self(Some((task, stop)))))
    }

    /// Flushes the queue and stops, within two seconds.
    pub async fn shutdown(self) {
        let Some((mut task, stop)) = self.0 else { return };
        stop.cancel();
        if tokio::time::timeout(FLUSH_TIMEOUT, &mut task).await.is_err() {
            task.abort();
        }
    }
}

struct SendFailure {
    reason: String,
    is_transient: bool,
}

struct Exporter {
    client: Client,
    url: Url,
    headers: HeaderMap,
    resource: Resource,
    metrics: Arc<Metrics>,
    /// A failure was logged, and no request has succeeded since.
    is_failing: bool,
    /// The count of dropped spans at the last log line about them.
    logged_drops: u64,
    drop_log: Throttle<Instant>,
}

impl Exporter {
    fn new(config: &Tracing, me: PublicKey, metrics: Arc<Metrics>) -> Result<Self, String> {
        let path = if config.otlp_endpoint.ends_with("/v1/traces") { "" } else { "/v1/traces" };
        let url = format!("{}{path}", config.otlp_endpoint).parse::<Url>().map_err(|error| error.to_string())?;
        let mut headers = HeaderMap::new();
        for (name, value) in &config.headers {
            let name = name.parse::<HeaderName>().map_err(|error| error.to_string())?;
            let mut value = HeaderValue::from_str(value.expose()).map_err(|error| error.to_string())?;
            value.set_sensitive(true);
            headers.append(name, value);
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        rhio_tls::install_provider();
        let mut builder = Client::builder()
            .user_agent(concat!("rhio/", env!("CARGO_PKG_VERSION")))
            .dns_resolver(rhio_dial::HttpResolver)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            // A redirect could send secret headers to another host.
            .redirect(redirect::Policy::none())
            .no_proxy();
        if url.scheme() == "http" {
            // Without TLS the system's certificates need not exist.
            builder = builder.tls_certs_only([]);
        }
        let client = builder.build().map_err(|error| error_message(&error))?;
        let version = text("service.version", env!("CARGO_PKG_VERSION"));
        let attributes = vec![text("service.name", "rhio"), version, text("service.instance.id", me)];
        let resource = Resource { attributes, ..Resource::default() };
        let drop_log = Throttle::new(DROP_LOG_INTERVAL);
        Ok(Self { client, url, headers, resource, metrics, is_failing: false, logged_drops: 0, drop_log })
    }

    /// Exports batches until stopped, and then flushes the queue without retries.
    async fn run(mut self, mut spans: mpsc::Receiver<Span>, stop: CancellationToken) {
        let mut unsent = None;
        while let Some(batch) = next_batch(&mut spans, &stop).await {
            unsent = self.deliver(batch, &stop).await;
            if stop.is_cancelled() {
                break;
            }
        }
        loop {
            if let Some((body, count)) = unsent.take() {
                if let Err(failure) = self.send(body).await {
                    debug!("failed to flush spans at shutdown: {}", failure.reason);
                    return;
                }
                self.metrics.spans.with_label_values(&["exported"]).inc_by(count);
            }
            let batch: Vec<_> = std::iter::from_fn(|| spans.try_recv().ok()).take(MAX_BATCH).collect();
            if batch.is_empty() {
                return;
            }
            unsent = Some(self.encode(batch));
        }
    }

    /// Retries a batch until it is accepted or permanently rejected. Returns it if stopped first.
    async fn deliver(&mut self, batch: Vec<Span>, stop: &CancellationToken) -> Option<(Bytes, u64)> {
        let (body, count) = self.encode(batch);
        let mut backoff = BACKOFF.start();
        while let Some(outcome) = stop.run_until_cancelled(self.send(body.clone())).await {
            match outcome {
                Ok(rejected) => {
                    self.metrics.spans.with_label_values(&["exported"]).inc_by(count.saturating_sub(rejected));
                    self.metrics.spans.with_label_values(&["dropped"]).inc_by(rejected.min(count));
                    self.log_success();
                    return None;
                }
                Err(failure) => {
                    self.log_failure(&failure.reason);
                    if !failure.is_transient {
                        self.metrics.spans.with_label_values(&["dropped"]).inc_by(count);
                        return None;
                    }
                }
            }
            if stop.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await.is_none() {
                break;
            }
        }
        Some((body, count))
    }

    fn encode(&self, spans: Vec<Span>) -> (Bytes, u64) {
        let count = spans.len() as u64;
        let scope = InstrumentationScope {
            name: "rhio".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..InstrumentationScope::default()
        };
        let scope_spans = vec![ScopeSpans { scope: Some(scope), spans, schema_url: String::new() }];
        let resource = Some(self.resource.clone());
        let request = ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans { resource, scope_spans, schema_url: String::new() }],
        };
        (request.encode_to_vec().into(), count)
    }

    /// Sends one request, and returns how many of its spans the collector rejected.
    async fn send(&self, body: Bytes) -> Result<u64, SendFailure> {
        let transient = |error: &reqwest::Error| SendFailure { reason: error_message(error), is_transient: true };
        let request = self.client.post(self.url.clone()).headers(self.headers.clone()).body(body);
        let mut response = request.send().await.map_err(|error| transient(&error))?;
        let status = response.status();
        if !status.is_success() {
            // OTLP lists 429, 502, 503 and 504 as retryable. A gateway's 500 is not caused by the spans either.
            let is_transient = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
            return Err(SendFailure { reason: format!("collector returned HTTP {status}"), is_transient });
        }
        let mut content = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| transient(&error))? {
            if content.len() + chunk.len() > MAX_RESPONSE_LEN {
                return Ok(0);
            }
            content.extend_from_slice(&chunk);
        }
        let partial =
            ExportTraceServiceResponse::decode(&content[..]).ok().and_then(|response| response.partial_success);
        Ok(partial.map_or(0, |partial| u64::try_from(partial.rejected_spans).unwrap_or(0)))
    }

    fn log_failure(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.is_failing, true) {
            self.mark_drops_logged();
            warn!(
                code = "otlp_export_failed",
                endpoint = %self.url,
                error = reason,
                "failed to export spans; retrying, replication is unaffected; check the collector and tracing.otlp_endpoint"
            );
        }
    }

    fn log_success(&mut self) {
        let dropped = self.metrics.spans.with_label_values(&["dropped"]).get() - self.logged_drops;
        if std::mem::take(&mut self.is_failing) {
            info!(code = "otlp_export_recovered", endpoint = %self.url, dropped, "span export recovered");
            self.mark_drops_logged();
        } else if dropped > 0 && self.drop_log.allow(Instant::now()) {
            warn!(
                code = "otlp_spans_dropped",
                endpoint = %self.url,
                dropped,
                "dropped spans because the collector is too slow or rejects them; lower tracing.sample or check the collector"
            );
            self.mark_drops_logged();
        }
    }

    fn mark_drops_logged(&mut self) {
        self.logged_drops = self.metrics.spans.with_label_values(&["dropped"]).get();
    }
}

/// The next batch, once it is full or [`LINGER`] has passed. `None` if stopped while waiting for the first span.
async fn next_batch(spans: &mut mpsc::Receiver<Span>, stop: &CancellationToken) -> Option<Vec<Span>> {
    let first = stop.run_until_cancelled(spans.recv()).await.flatten()?;
    let mut batch = vec![first];
    let until = tokio::time::sleep(LINGER);
    tokio::pin!(until);
    while batch.len() < MAX_BATCH {
        let capacity = MAX_BATCH - batch.len();
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = &mut until => break,
            count = spans.recv_many(&mut batch, capacity) => if count == 0 { break },
        }
    }
    Some(batch)
}

/// The message of the innermost error, which is the most specific. The log line already has the URL.
fn error_message(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "request timed out".to_owned();
    }
    crate::error_chain::root_cause(error)
}
