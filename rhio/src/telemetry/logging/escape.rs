//! The one place where log events are escaped: those of rhio and of libraries, messages, fields and span fields alike.
//!
//! Code that logs passes object keys, subjects and other outside text as they are.

use std::fmt::{self, Write};

use rhio_core::text::visible_json;
use rhio_key::redact;
use serde_json::Value;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::spans::Fields;
use crate::terminal;

/// Fields of the text format. The rest of a line is the formatter's own, and keeps its colours.
pub(super) struct TextFields;

impl<'w> FormatFields<'w> for TextFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&terminal::line(&text))
    }
}

/// Events of the text format: `time LEVEL target: message`, the event's fields, then those of its spans.
pub(super) struct TextEvents;

impl<S, N> FormatEvent<S, N> for TextEvents
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let fields = Fields::of(event);
        let level = *event.metadata().level();
        // Events bridged from the `log` crate carry their target in a field.
        let target = terminal::line(fields.text("log.target").unwrap_or(event.metadata().target()));
        let colour = match level {
            Level::ERROR => "\x1b[31m",
            Level::WARN => "\x1b[33m",
            Level::INFO => "\x1b[32m",
            _ => "\x1b[34m",
        };
        let [dim, colour, reset] = if writer.has_ansi_escapes() { ["\x1b[2m", colour, "\x1b[0m"] } else { [""; 3] };
        writer.write_str(dim)?;
        SystemTime.format_time(&mut writer)?;
        write!(writer, "{reset} {colour}{level:>5}{reset} {dim}{target}:{reset} ")?;
        context.format_fields(writer.by_ref(), event)?;
        for entry in fields.inherited(context.event_scope()) {
            write!(writer, " {}", terminal::line(&entry.to_string()))?;
        }
        writeln!(writer)
    }
}

/// Events of a JSON format, which itself escapes only C0 controls. Span fields become top-level keys.
pub(super) struct JsonEvents<F>(pub F);

impl<S, N, F> FormatEvent<S, N> for JsonEvents<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut json = String::new();
        self.0.format_event(context, Writer::new(&mut json), event)?;
        let mut json = json.trim_end().strip_suffix('}').ok_or(fmt::Error)?.to_owned();
        for entry in Fields::of(event).inherited(context.event_scope()) {
            write!(json, ",{}:{}", Value::from(entry.name), entry.value)?;
        }
        json.push('}');
        writeln!(writer, "{}", visible_json(&redact::urls(&json)))
    }
}
