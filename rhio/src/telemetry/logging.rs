//! Logs: one line per event to standard error, as text or JSON, through a filter that a reload can replace.

mod escape;
mod panic;
mod rate_limit;
mod spans;

use std::io::IsTerminal;
use std::sync::OnceLock;

use prometheus::IntCounter;
pub use rhio_config::{LogFilter, LogFilterError, LogFormat};
use rhio_process::stderr;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Metadata, Subscriber, info};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use escape::{JsonEvents, TextEvents, TextFields};
pub use panic::exit_on_panic;
use rate_limit::RateLimitLayer;
use spans::SpanFields;

/// Sends this process's log lines to standard error from now on. Each call site is rate-limited.
pub fn init(filter: &LogFilter, format: LogFormat) -> Result<(), TryInitError> {
    let rate_limit = RateLimitLayer::default();
    let filter = ReloadableFilter::install(&directives(filter));
    let registry = tracing_subscriber::registry().with(filter).with(rate_limit.clone());
    // NO_COLOR by its own convention: any value but the empty one.
    let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
    registry.with(output(format, colours, || stderr::Writer)).try_init()?;
    // If the thread cannot start, rate-limited lines are dropped without a summary.
    let _ = rate_limit.spawn_reporter();
    Ok(())
}

/// Applies a reloaded `log_level`, which the configuration has validated.
pub fn set_level(level: &str) {
    if LogFilter::parse(level).is_ok_and(|filter| replace_filter(&directives(&filter))) {
        info!(code = "log_level_changed", log_level = level, "applied the new log level");
    }
}

/// The number of log lines that could not be written to standard error.
pub fn dropped_lines_metric() -> prometheus::Result<IntCounter> {
    let counter =
        IntCounter::new("rhio_log_lines_dropped_total", "Log lines lost to a blocked or failing standard error")?;
    counter.inc_by(stderr::dropped_lines());
    Ok(counter)
}

/// A panic is logged at every level.
fn directives(filter: &LogFilter) -> String {
    format!("{filter},{}=error", panic::TARGET)
}

/// The layer that formats events and writes them to `writer`.
fn output<S, W>(format: LogFormat, colours: bool, writer: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    // Reporting a failed write on standard error would panic.
    let lines = tracing_subscriber::fmt::layer().with_writer(writer).log_internal_errors(false);
    match format {
        LogFormat::Json => {
            let json = lines.json().flatten_event(true).with_current_span(false).with_span_list(false);
            Box::new(SpanFields.and_then(json.map_event_format(JsonEvents)))
        }
        LogFormat::Text => {
            Box::new(SpanFields.and_then(lines.with_ansi(colours).fmt_fields(TextFields).event_format(TextEvents)))
        }
    }
}

static FILTER_HANDLE: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// [`reload::Layer`] takes a lock whenever a span is entered or left. Our directives name only targets and levels, so this
/// forwards only the calls whose results `tracing` caches for each call site.
struct ReloadableFilter(reload::Layer<EnvFilter, Registry>);

impl ReloadableFilter {
    /// Only the first one in a process can be replaced.
    fn install(directives: &str) -> Self {
        let (layer, handle) = reload::Layer::new(EnvFilter::new(directives));
        let _ = FILTER_HANDLE.set(handle);
        Self(layer)
    }
}

/// Returns whether the filter has changed.
fn replace_filter(directives: &str) -> bool {
    let (Some(handle), new) = (FILTER_HANDLE.get(), EnvFilter::new(directives)) else { return false };
    handle.with_current(|current| current.to_string() != new.to_string()).unwrap_or(false) && handle.reload(new).is_ok()
}

impl Layer<Registry> for ReloadableFilter {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        self.0.register_callsite(metadata)
    }

    fn enabled(&self, metadata: &Metadata<'_>, context: Context<'_, Registry>) -> bool {
        self.0.enabled(metadata, context)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        self.0.max_level_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tracing_subscriber::EnvFilter;

    use super::*;

    /// Which of some typical events get through.
    fn logged(text: &str) -> String {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let writer = {
            let lines = Arc::clone(&lines);
            move || Lines(Arc::clone(&lines))
        };
        let filter = EnvFilter::new(LogFilter::parse(text).unwrap().to_string());
        let layer = tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(false).without_time();
        tracing::subscriber::with_default(tracing_subscriber::registry().with(filter).with(layer), || {
            tracing::info!(target: "rhio::app", "a");
            tracing::debug!(target: "rhio::app", "b");
            tracing::info!(target: "rhio_core::seal", "c");
            tracing::warn!(target: "iroh::magicsock", "d");
            tracing::error!(target: "noq_proto::connection", "e");
            tracing::warn!(target: "hyper_util", "f");
            tracing::info!(target: "hyper_util", "g");
            tracing::error!(target: "rustls::conn", "h");
            tracing::debug!(target: "rustls", "i");
            tracing::warn!(target: "netwatch::udp", "j");
            tracing::error!(target: "netlink_proto::connection", "k");
        });
        let text = String::from_utf8(lines.lock().clone()).unwrap();
        text.lines().filter_map(|line| line.chars().next_back()).collect()
    }

    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    /// Three events: in a current span, with an explicit parent, and in a span with hostile values.
    fn in_spans(format: LogFormat) -> Vec<String> {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&lines);
        let layer = output(format, false, move || Lines(Arc::clone(&shared)));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            let other = tracing::error_span!("other", bucket = %"in", level = 1, n = tracing::field::Empty);
            other.record("n", 7);
            let hostile = tracing::error_span!("hostile", key = %"a\n\u{9b}b", url = "nats://user:hunter2@host");
            let _outer = tracing::error_span!("outer", stream = "outer", peer = "outer", subject = "s").entered();
            let _inner = tracing::error_span!("inner", stream = "inner").entered();
            tracing::warn!(code = "a", peer = "event", "one");
            tracing::warn!(parent: &other, code = "b", "two");
            tracing::warn!(parent: &hostile, code = "c", "three");
        });
        let text = String::from_utf8(lines.lock().clone()).unwrap();
        assert!(!text.contains("hunter2") && !text.contains('\u{9b}'), "{text}");
        assert_eq!(text.lines().count(), 3, "{text}");
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn span_fields_follow_the_message_in_text() {
        let lines = in_spans(LogFormat::Text);
        let rest = |line: &str| line.split_once("  WARN rhio::telemetry::logging::tests: ").unwrap().1.to_owned();
        assert_eq!(rest(&lines[0]), r#"one code="a" peer="event" stream="inner" subject="s""#);
        assert_eq!(rest(&lines[1]), r#"two code="b" bucket=in n=7"#);
    }

    #[test]
    fn span_fields_are_top_level_keys_in_json() {
        use serde_json::{Value, json};
        let lines = in_spans(LogFormat::Json);
        let fields = |line: &str| {
            let mut object: serde_json::Map<String, Value> = serde_json::from_str(line).unwrap();
            assert_eq!(line.matches("\":").count(), object.len(), "duplicate key: {line}");
            object.retain(|key, _| key != "timestamp" && key != "target");
            Value::Object(object)
        };
        let first =
            json!({"level": "WARN", "message": "one", "code": "a", "peer": "event", "stream": "inner", "subject": "s"});
        assert_eq!(fields(&lines[0]), first);
        assert_eq!(fields(&lines[1]), json!({"level": "WARN", "message": "two", "code": "b", "bucket": "in", "n": 7}));
        assert_eq!(fields(&lines[2])["key"], "a\n\u{9b}b");
    }

    #[test]
    fn a_level_applies_to_rhio_and_libraries_keep_their_defaults() {
        assert_eq!(logged("INFO"), "acf");
        assert_eq!(logged("debug"), "abcf");
        assert_eq!(logged("Error"), "f");
    }

    #[test]
    fn a_level_with_an_equals_sign_applies_to_all_crates() {
        assert_eq!(logged("=TRACE"), "abcdefghijk");
        assert_eq!(logged("=warn"), "defhjk");
    }

    #[test]
    fn a_filter_changes_what_it_names_and_leaves_the_rest() {
        assert_eq!(logged("rhio=INFO,rustls=DEBUG"), "acfhi");
        assert_eq!(logged("iroh=warn"), "acdf");
        assert_eq!(logged("noq_proto=error"), "acef");
        assert_eq!(logged("rhio=off, info"), "fg");
        assert_eq!(logged("rhio_core=error"), "af");
    }

    #[test]
    fn anything_else_is_refused() {
        assert_eq!(LogFilter::parse(""), Err(LogFilterError::Empty));
        assert_eq!(LogFilter::parse("LOUD"), Err(LogFilterError::Level));
        assert_eq!(LogFilter::parse("=LOUD"), Err(LogFilterError::Level));
        assert_eq!(LogFilter::parse("rhio=LOUD"), Err(LogFilterError::Level));
        assert_eq!(LogFilter::parse("rhio,iroh=info"), Err(LogFilterError::Part));
        assert_eq!(LogFilter::parse("a b=info"), Err(LogFilterError::Part));
    }
}
