//! The `rhio` program.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::Duration;

use rhio::cli::{self, Command};
use rhio::config::{self, Loaded};
use rhio::control::{resync, show};
use rhio::logging::{self, LogFilter};
use rhio::{app, check, relaying, terminal};
use rhio_key::{Identity, IdentityError};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The configuration is wrong, nothing was started. Also what clap uses for a wrong command line.
const WRONG_CONFIGURATION: u8 = 2;
/// Threads for tasks, at most. A pod without a limit sees all cores of its host, and the allocator keeps memory for each thread.
const MAX_WORKERS: usize = 8;

fn main() -> ExitCode {
    let cli = cli::parse();
    if let Some(Command::Keygen { path: Some(path) }) = &cli.command {
        return show_key(rhio_key::generate(path));
    }
    let loaded = match config::load(&cli.options.overrides(), &config::environment()) {
        Ok(loaded) => loaded,
        Err(error) => {
            error.problems().iter().for_each(|problem| terminal::report("error", problem));
            return ExitCode::from(WRONG_CONFIGURATION);
        }
    };
    match cli.command {
        Some(Command::Keygen { .. }) => show_key(rhio_key::generate(&loaded.config.private_key_path)),
        Some(Command::Id) => show_key(rhio_key::load(&loaded.config.private_key_path)),
        Some(Command::Check { json }) => wait_for(check::run(loaded, json)),
        Some(Command::Resync { bucket }) => wait_for(resync::run(loaded.config, bucket)),
        Some(Command::Status(args)) => wait_for(show::run(loaded.config, args.wish())),
        Some(Command::Relay) => run_relay(loaded, cli.options.overrides()),
        None => run(loaded, cli.options.overrides()),
    }
}

/// Runs a command that asks others.
fn wait_for(command: impl Future<Output = ExitCode>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error),
    };
    let code = runtime.block_on(command);
    // Tasks of libraries may still sit in a system call.
    runtime.shutdown_timeout(Duration::from_millis(200));
    code
}

fn show_key(identity: Result<Identity, IdentityError>) -> ExitCode {
    match identity {
        Ok(identity) => {
            if let Some(warning) = &identity.warning {
                terminal::report("warning", warning);
            }
            println!("{}", identity.public_key());
            ExitCode::SUCCESS
        }
        Err(error) => match &error {
            IdentityError::Missing(path) => {
                failed(&format!("{error}; generate one with `rhio keygen {}`", path.display()))
            }
            _ => failed(&error),
        },
    }
}

fn failed(error: &dyn std::fmt::Display) -> ExitCode {
    terminal::report("error", error);
    ExitCode::FAILURE
}

/// From now on there are log lines, and a panic ends the process.
fn begin_log(config: &config::Config) -> Result<(), ExitCode> {
    let filter = LogFilter::parse(&config.log_level).map_err(|error| failed(&error))?;
    logging::init(&filter, config.log_format).map_err(|error| failed(&error))?;
    logging::exit_on_panic();
    Ok(())
}

fn run_relay(loaded: Loaded, overrides: config::Overrides) -> ExitCode {
    if let Err(code) = begin_log(&loaded.config) {
        return code;
    }
    loaded.warnings.iter().for_each(|warning| tracing::warn!(code = "config_warning", "{warning}"));
    tracing::info!(code = "relay_starting", version = env!("CARGO_PKG_VERSION"), "starting rhio relay");
    block_on(relaying::run(loaded, overrides))
}

fn run(loaded: Loaded, overrides: config::Overrides) -> ExitCode {
    if let Err(code) = begin_log(&loaded.config) {
        return code;
    }
    let identity = match rhio_key::load_or_generate(&loaded.config.private_key_path) {
        Ok(identity) => identity,
        Err(error) => return failed(&error),
    };
    loaded.warnings.iter().for_each(|warning| tracing::warn!(code = "config_warning", "{warning}"));
    if let Some(warning) = &identity.warning {
        tracing::warn!(code = "key_file_permissions", "{warning}");
    }
    if identity.generated {
        tracing::info!(code = "key_generated", path = %identity.path.display(), "generated a new private key");
    }
    tracing::info!(code = "starting", version = env!("CARGO_PKG_VERSION"), "starting rhio");
    block_on(app::run(loaded, overrides, identity.signing_key().clone()))
}

/// Many systems let a program have 1024 files and connections until it asks for more. Objects on their way into buckets alone
/// may need more.
fn allow_connections() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::debug!(%error, "failed to raise the open file limit");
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

/// Runs what goes on until it is told to stop.
fn block_on(daemon: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    allow_connections();
    let runtime = match daemon_runtime() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error),
    };
    let outcome = runtime.block_on(daemon);
    // Tasks of libraries may still sit in a system call.
    runtime.shutdown_timeout(Duration::from_millis(500));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(code = "startup_failed", "failed to start: {error:#}");
            ExitCode::FAILURE
        }
    }
}
