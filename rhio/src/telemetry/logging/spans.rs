//! Records span fields, so that the formatters can flatten them into each event's line.

use std::fmt;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::{LookupSpan, Scope};

/// Keys that the formatters write themselves.
const RESERVED: [&str; 4] = ["timestamp", "level", "target", "message"];

/// One recorded field, not yet escaped.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) value: Value,
    /// Recorded with `%` or `?`, so the text format adds no quotes.
    formatted: bool,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Value::String(text) if self.formatted => write!(f, "{}={text}", self.name),
            Value::String(text) => write!(f, "{}={text:?}", self.name),
            value => write!(f, "{}={value}", self.name),
        }
    }
}

/// The fields of a span or an event that have a value.
#[derive(Debug, Default)]
pub(super) struct Fields(Vec<Entry>);

impl Fields {
    pub(super) fn of(event: &Event<'_>) -> Self {
        let mut fields = Self::default();
        event.record(&mut fields);
        fields
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|entry| entry.name == name)?.value.as_str()
    }

    /// The fields of `scope` that these do not override. An inner span overrides an outer one.
    pub(super) fn inherited<S: for<'a> LookupSpan<'a>>(&self, scope: Option<Scope<'_, S>>) -> Vec<Entry> {
        let mut inherited: Vec<Entry> = Vec::new();
        for span in scope.into_iter().flatten() {
            let extensions = span.extensions();
            for entry in extensions.get::<Self>().into_iter().flat_map(|fields| &fields.0) {
                let is_set = self.0.iter().chain(&inherited).any(|other| other.name == entry.name);
                if !is_set && !RESERVED.contains(&entry.name) {
                    inherited.push(entry.clone());
                }
            }
        }
        inherited
    }

    fn set(&mut self, field: &Field, value: impl Into<Value>, formatted: bool) {
        self.0.retain(|entry| entry.name != field.name());
        self.0.push(Entry { name: field.name(), value: value.into(), formatted });
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.set(field, format!("{value:?}"), true);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field, value, false);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field, value, false);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field, value, false);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field, value, false);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.set(field, value, false);
    }
}

/// Stores each span's [`Fields`] in its extensions.
pub(super) struct SpanFields;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanFields {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        span.extensions_mut().insert(fields);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if let Some(fields) = span.extensions_mut().get_mut::<Fields>() {
            values.record(fields);
        }
    }
}
