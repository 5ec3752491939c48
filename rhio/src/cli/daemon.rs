//! Starts the long-running processes: the daemon and the relay.

use std::process::ExitCode;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_config::Loaded;
use rhio_process::signals::Signals;
use rhio_process::stderr;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio_util::sync::CancellationToken;

use super::invocation::Invocation;
use super::output::failed;
use crate::telemetry::logging::{self, LogFilter};
use crate::{app, node_key, relay};

/// The log target of startup events.
const TARGET: &str = "rhio";
/// The maximum number of worker threads. A pod without a limit sees all cores of its host, and the allocator keeps
/// memory for each thread.
const MAX_WORKERS: usize = 8;
/// How long an idle blocking thread stays. Idle threads take work in turn, so with Tokio's 10 s a steady load keeps every
/// thread that a burst has started, and its stack.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_millis(50);

pub fn run(cli: &Invocation) -> ExitCode {
    let prepare = || {
        let loaded = load(cli)?;
        let key = load_key(&loaded, cli.json)?;
        tracing::info!(target: TARGET, code = "starting", version = env!("CARGO_PKG_VERSION"), "starting rhio");
        Ok(move |signals: Signals| app::run(loaded, cli.overrides.clone(), key, signals))
    };
    exit_code(run_process(prepare, cli.json))
}

pub fn run_relay(cli: &Invocation) -> ExitCode {
    let prepare = || {
        let loaded = load(cli)?;
        log_warnings(&loaded);
        tracing::info!(target: TARGET, code = "relay_starting", version = env!("CARGO_PKG_VERSION"), "starting rhio relay");
        Ok(move |signals: Signals| relay::run(loaded, cli.overrides.clone(), signals))
    };
    exit_code(run_process(prepare, cli.json))
}

fn exit_code(outcome: Result<(), ExitCode>) -> ExitCode {
    stderr::flush();
    outcome.err().unwrap_or(ExitCode::SUCCESS)
}

/// Loads the configuration, starts logging, and makes a panic end the process.
fn load(cli: &Invocation) -> Result<Loaded, ExitCode> {
    let loaded = cli.load()?;
    let filter = LogFilter::parse(&loaded.config.log_level).map_err(|error| failed(&error, cli.json))?;
    let format = if cli.json { rhio_config::LogFormat::Json } else { loaded.config.log_format };
    logging::init(&filter, format).map_err(|error| failed(&error, cli.json))?;
    logging::exit_on_panic();
    Ok(loaded)
}

fn log_warnings(loaded: &Loaded) {
    loaded.warnings.iter().for_each(|warning| tracing::warn!(target: TARGET, code = "config_warning", "{warning}"));
}

fn load_key(loaded: &Loaded, json: bool) -> Result<SigningKey, ExitCode> {
    let identity = node_key::load_or_generate(&loaded.config).map_err(|error| failed(&error, json))?;
    log_warnings(loaded);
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
    Ok(identity.key)
}

/// Raises the soft limit on open files. It is often 1024, and object transfers alone may need more.
fn raise_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::debug!(target: TARGET, %error, "failed to raise the open file limit");
    }
}

/// Tasks get a thread for every two cores. A message passes through several tasks, and waking another thread for one takes longer
/// than its work; objects are hashed on further threads.
fn default_workers() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).div_ceil(2).min(MAX_WORKERS)
}

fn daemon_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        builder.worker_threads(default_workers());
    }
    builder.thread_keep_alive(BLOCKING_KEEP_ALIVE).enable_all().build()
}

/// Runs the process until it stops. `prepare` does the blocking part of the startup, and returns the rest.
fn run_process<S, F>(prepare: impl FnOnce() -> Result<S, ExitCode>, json: bool) -> Result<(), ExitCode>
where
    S: FnOnce(Signals) -> F,
    F: Future<Output = anyhow::Result<()>>,
{
    // A second arena reduces lock contention between workers, and costs memory.
    rhio_process::allocator::limit_arenas(if default_workers() == 1 { 1 } else { 2 });
    stderr::start().map_err(|error| failed(&error, json))?;
    let runtime = daemon_runtime().map_err(|error| failed(&error, json))?;
    let signals = runtime.block_on(async { Signals::new() });
    let signals = signals.map_err(|error| failed(&format_args!("failed to install signal handlers: {error}"), json))?;
    let prepared = CancellationToken::new();
    let watching = runtime.spawn(exit_on_stop(signals, prepared.clone()));
    let start = prepare()?;
    prepared.cancel();
    let signals = runtime.block_on(watching).map_err(|error| failed(&error, json))?;
    raise_file_limit();
    let outcome = runtime.block_on(start(signals));
    // Tasks of libraries may still be blocked in a system call.
    runtime.shutdown_timeout(Duration::from_millis(500));
    outcome.map_err(|error| {
        tracing::error!(target: TARGET, code = "startup_failed", "failed to start: {error:#}");
        ExitCode::FAILURE
    })
}

/// Reading the configuration or the key can block, on a pipe or a network file system. Nothing needs a shutdown yet.
async fn exit_on_stop(mut signals: Signals, prepared: CancellationToken) -> Signals {
    if prepared.run_until_cancelled(signals.stop()).await.is_some() {
        stderr::flush();
        std::process::exit(0);
    }
    signals
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn the_threads_of_a_burst_end_under_a_steady_load() {
        const BURST: usize = 200;
        // Each thread holds the barrier until it ends.
        thread_local!(static HELD: Cell<Option<Arc<Barrier>>> = const { Cell::new(None) });
        let runtime = daemon_runtime().unwrap();
        let barrier = Arc::new(Barrier::new(BURST + 1));
        for _ in 0..BURST {
            let held = Arc::clone(&barrier);
            runtime.spawn_blocking(move || {
                held.wait();
                HELD.set(Some(held));
            });
        }
        barrier.wait();
        let steady_load = async {
            let mut pace = tokio::time::interval(Duration::from_millis(5));
            while Arc::strong_count(&barrier) > BURST / 4 {
                pace.tick().await;
                tokio::task::spawn_blocking(|| {}).await.unwrap();
            }
        };
        let ended = runtime.block_on(async { tokio::time::timeout(Duration::from_secs(30), steady_load).await });
        assert!(ended.is_ok(), "{} threads are left", Arc::strong_count(&barrier) - 1);
    }
}
