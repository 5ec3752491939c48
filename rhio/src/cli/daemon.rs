//! Starts the long-running processes: the daemon and the relay.

use std::process::ExitCode;
use std::time::Duration;

use rhio_config::Loaded;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::output::failed;
use crate::telemetry::logging::{self, LogFilter};
use crate::{app, node_key, relay};

/// The log target of startup events.
const TARGET: &str = "rhio";
/// Threads for tasks, at most. A pod without a limit sees all cores of its host, and the allocator keeps memory for each thread.
const MAX_WORKERS: usize = 8;

/// Starts logging, and makes a panic end the process.
fn init_logging(config: &rhio_config::Config, json: bool) -> Result<(), ExitCode> {
    let filter = LogFilter::parse(&config.log_level).map_err(|error| failed(&error, json))?;
    let format = if json { rhio_config::LogFormat::Json } else { config.log_format };
    logging::init(&filter, format).map_err(|error| failed(&error, json))?;
    logging::exit_on_panic();
    Ok(())
}

pub fn run_relay(loaded: Loaded, overrides: rhio_config::Overrides, json: bool) -> ExitCode {
    if let Err(code) = init_logging(&loaded.config, json) {
        return code;
    }
    loaded.warnings.iter().for_each(|warning| tracing::warn!(target: TARGET, code = "config_warning", "{warning}"));
    tracing::info!(target: TARGET, code = "relay_starting", version = env!("CARGO_PKG_VERSION"), "starting rhio relay");
    block_on(relay::run(loaded, overrides), json)
}

pub fn run(loaded: Loaded, overrides: rhio_config::Overrides, json: bool) -> ExitCode {
    if let Err(code) = init_logging(&loaded.config, json) {
        return code;
    }
    let identity = match node_key::load_or_generate(&loaded.config) {
        Ok(identity) => identity,
        Err(error) => return failed(&error, json),
    };
    loaded.warnings.iter().for_each(|warning| tracing::warn!(target: TARGET, code = "config_warning", "{warning}"));
    if let Some(warning) = &identity.permissions {
        tracing::warn!(target: TARGET, code = "key_file_permissions", "{warning}");
    }
    for warning in &identity.ignored {
        tracing::warn!(target: TARGET, code = "key_source_ignored", "{warning}");
    }
    if identity.generated {
        tracing::info!(target: TARGET, code = "key_generated", path = %identity.source, "generated a new private key");
    } else {
        tracing::info!(target: TARGET, code = "key_loaded", source = %identity.source, "loaded the private key");
    }
    tracing::info!(target: TARGET, code = "starting", version = env!("CARGO_PKG_VERSION"), "starting rhio");
    block_on(app::run(loaded, overrides, identity.signing_key().clone()), json)
}

/// Many systems let a program have 1024 files and connections until it asks for more. Objects on their way into buckets alone
/// may need more.
fn raise_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::debug!(target: TARGET, %error, "failed to raise the open file limit");
    }
}

/// Tasks get a thread for every two cores. A message passes through several tasks, and waking another thread for one takes longer
/// than its work; objects are hashed on further threads. `TOKIO_WORKER_THREADS` overrules this.
fn daemon_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        builder.worker_threads(cores.div_ceil(2).min(MAX_WORKERS));
    }
    builder.enable_all().build()
}

/// Runs the process until it stops.
fn block_on(daemon: impl Future<Output = anyhow::Result<()>>, json: bool) -> ExitCode {
    raise_file_limit();
    let runtime = match daemon_runtime() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error, json),
    };
    let outcome = runtime.block_on(daemon);
    // Tasks of libraries may still sit in a system call.
    runtime.shutdown_timeout(Duration::from_millis(500));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(target: TARGET, code = "startup_failed", "failed to start: {error:#}");
            ExitCode::FAILURE
        }
    }
}
