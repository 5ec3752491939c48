//! The process's log filter, which a reload can replace.

use std::sync::OnceLock;

use tracing::Metadata;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing_subscriber::layer::Context;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

static HANDLE: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// [`reload::Layer`] takes a lock whenever a span is entered or left. Our directives name only targets and levels, so this
/// forwards only the calls whose results `tracing` caches for each call site.
pub(super) struct Reloadable(reload::Layer<EnvFilter, Registry>);

impl Reloadable {
    /// Only the first one in a process can be replaced.
    pub(super) fn install(directives: &str) -> Self {
        let (layer, handle) = reload::Layer::new(EnvFilter::new(directives));
        let _ = HANDLE.set(handle);
        Self(layer)
    }
}

/// Returns whether the filter has changed.
pub(super) fn replace(directives: &str) -> bool {
    let (Some(handle), new) = (HANDLE.get(), EnvFilter::new(directives)) else { return false };
    handle.with_current(|current| current.to_string() != new.to_string()).unwrap_or(false) && handle.reload(new).is_ok()
}

impl Layer<Registry> for Reloadable {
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
