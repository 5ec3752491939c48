//! The `rhio` program.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::Duration;

use rhio::cli::output::{self, failed};
use rhio::cli::{self, Command, PeersAction, ProofAction};
use rhio::cli::{check, datasets, init, kubernetes, proof};
use rhio::cli::{control, receipts, status};
use rhio::config::{self, Loaded};
use rhio::logging::{self, LogFilter};
use rhio::node_key::{self, KeyError, NodeKey};
use rhio::server::request::Request;
use rhio::{app, relay, terminal};
use rhio_api::operations::Verb;
use rhio_key::IdentityError;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The configuration is wrong, nothing was started. Also what clap uses for a wrong command line.
const WRONG_CONFIGURATION: u8 = 2;
/// Threads for tasks, at most. A pod without a limit sees all cores of its host, and the allocator keeps memory for each thread.
const MAX_WORKERS: usize = 8;

fn main() -> ExitCode {
    let cli = cli::parse();
    let (overrides, json) = (cli.options.overrides(), cli.options.json);
    match &cli.command {
        Some(Command::Keygen { path: Some(path), .. }) => {
            return show_key(rhio_key::generate(path).map(NodeKey::from).map_err(KeyError::from), json);
        }
        Some(Command::Keygen { kubernetes_secret: Some(name), kubernetes_secret_key: key, .. }) => {
            return wait_for(kubernetes::keygen(name.clone(), key.clone(), json), json);
        }
        Some(Command::Init { name }) => return init::run(&overrides, name.clone(), json),
        Some(Command::Status(args)) if args.has_url() => {
            return wait_for(status::run(config::Config::default(), args.clone().wish(json)), json);
        }
        Some(Command::Proof(ProofAction::Verify(args))) => return proof::verify::run(args, json),
        _ => {}
    }
    let loaded = match config::load(&overrides, &config::environment()) {
        Ok(loaded) => loaded,
        Err(error) => {
            error.problems().iter().for_each(|problem| terminal::report("error", problem));
            match cli.command {
                Some(Command::Check { .. }) if json => check::print_invalid(&error),
                _ => output::print_error(&error, json),
            }
            return ExitCode::from(WRONG_CONFIGURATION);
        }
    };
    let (target, request) = match cli.command {
        None => return run(loaded, overrides, json),
        Some(Command::Relay) => return run_relay(loaded, overrides, json),
        Some(Command::Init { name }) => return init::run(&overrides, name, json),
        Some(Command::Keygen { .. }) => return show_key(node_key::generate(&loaded.config), json),
        Some(Command::Id) => return show_key(node_key::load(&loaded.config), json),
        Some(Command::Check { offline: true }) => return check::run_offline(loaded, json),
        Some(Command::Check { offline: false }) => return wait_for(check::run(loaded, json), json),
        Some(Command::Status(args)) => return wait_for(status::run(loaded.config, args.wish(json)), json),
        Some(Command::Ls { args, target }) => {
            return wait_for(datasets::run(loaded.config, target.into(), datasets::Command::Ls(args), json), json);
        }
        Some(Command::Get { args, target }) => {
            return wait_for(datasets::run(loaded.config, target.into(), datasets::Command::Get(args), json), json);
        }
        Some(Command::Collection { action, target }) => {
            let command = datasets::Command::Collection(action);
            return wait_for(datasets::run(loaded.config, target.into(), command, json), json);
        }
        Some(Command::Vote { args, target }) => {
            return wait_for(datasets::run(loaded.config, target.into(), datasets::Command::Vote(args), json), json);
        }
        Some(Command::Votes { args, target }) => {
            return wait_for(datasets::run(loaded.config, target.into(), datasets::Command::Votes(args), json), json);
        }
        Some(Command::Receipts(target)) => return wait_for(receipts::list(loaded.config, target.into(), json), json),
        Some(Command::Wait(args)) => {
            let (target, options) = args.options();
            return wait_for(receipts::wait(loaded.config, target, options, json), json);
        }
        Some(Command::Put { args, target }) => {
            return wait_for(datasets::run(loaded.config, target.into(), datasets::Command::Put(args), json), json);
        }
        Some(Command::Proof(ProofAction::Verify(args))) => return proof::verify::run(&args, json),
        Some(Command::Proof(ProofAction::Export { args, target })) => {
            return wait_for(proof::export::run(loaded.config, target.into(), args, json), json);
        }
        Some(Command::Pause(args)) => args.request(Verb::Pause),
        Some(Command::Resume(args)) => args.request(Verb::Resume),
        Some(Command::Resync(args)) => args.request(Verb::Resync),
        Some(Command::ConfirmDeletes(args)) => args.request(Verb::ConfirmDeletes),
        Some(Command::Pin(args)) => args.request(Verb::Pin),
        Some(Command::Unpin(args)) => args.request(Verb::Unpin),
        Some(Command::Invite(args)) => args.request(),
        Some(Command::Join { token, name, target }) => match control::join_request(token, name) {
            Ok(request) => (target.into(), request),
            Err(reason) => return failed(&reason, json),
        },
        Some(Command::Peers { action, target }) => match action {
            None | Some(PeersAction::List) => {
                return wait_for(control::list_peers(loaded.config, target.into(), json), json);
            }
            Some(PeersAction::Export) => {
                return wait_for(control::export_peers(loaded.config, target.into(), json), json);
            }
            Some(PeersAction::Inherit { public_key }) => {
                (target.into(), Request::named(Verb::InheritPeers, &public_key))
            }
            Some(PeersAction::Remove { name }) => (target.into(), Request::named(Verb::RemovePeer, &name)),
        },
    };
    wait_for(control::run(loaded.config, target, request, json), json)
}

/// Runs a command that asks others.
fn wait_for(command: impl Future<Output = ExitCode>, json: bool) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error, json),
    };
    let code = runtime.block_on(command);
    // Tasks of libraries may still sit in a system call.
    runtime.shutdown_timeout(Duration::from_millis(200));
    code
}

fn show_key(identity: Result<NodeKey, KeyError>, json: bool) -> ExitCode {
    match identity {
        Ok(identity) => {
            identity.warnings().for_each(|warning| terminal::report("warning", warning));
            let (key, path, source) =
                (identity.public_key().to_string(), identity.source.path(), identity.source.kind());
            if json {
                output::print_json(
                    &serde_json::json!({ "public_key": key, "private_key_path": path, "private_key_source": source }),
                );
            } else {
                output::print(&key);
            }
            ExitCode::SUCCESS
        }
        Err(error) => match &error {
            KeyError::File(IdentityError::Missing(path)) => {
                failed(&format!("{error}; generate one with `rhio keygen {}`", path.display()), json)
            }
            _ => failed(&error, json),
        },
    }
}

/// From now on there are log lines, and a panic ends the process.
fn begin_log(config: &config::Config, json: bool) -> Result<(), ExitCode> {
    let filter = LogFilter::parse(&config.log_level).map_err(|error| failed(&error, json))?;
    let format = if json { config::LogFormat::Json } else { config.log_format };
    logging::init(&filter, format).map_err(|error| failed(&error, json))?;
    logging::exit_on_panic();
    Ok(())
}

fn run_relay(loaded: Loaded, overrides: config::Overrides, json: bool) -> ExitCode {
    if let Err(code) = begin_log(&loaded.config, json) {
        return code;
    }
    loaded.warnings.iter().for_each(|warning| tracing::warn!(code = "config_warning", "{warning}"));
    tracing::info!(code = "relay_starting", version = env!("CARGO_PKG_VERSION"), "starting rhio relay");
    block_on(relay::run(loaded, overrides), json)
}

fn run(loaded: Loaded, overrides: config::Overrides, json: bool) -> ExitCode {
    if let Err(code) = begin_log(&loaded.config, json) {
        return code;
    }
    let identity = match node_key::load_or_generate(&loaded.config) {
        Ok(identity) => identity,
        Err(error) => return failed(&error, json),
    };
    loaded.warnings.iter().for_each(|warning| tracing::warn!(code = "config_warning", "{warning}"));
    if let Some(warning) = &identity.permissions {
        tracing::warn!(code = "key_file_permissions", "{warning}");
    }
    for warning in &identity.ignored {
        tracing::warn!(code = "key_source_ignored", "{warning}");
    }
    if identity.generated {
        tracing::info!(code = "key_generated", path = %identity.source, "generated a new private key");
    } else {
        tracing::info!(code = "key_loaded", source = %identity.source, "loaded the private key");
    }
    tracing::info!(code = "starting", version = env!("CARGO_PKG_VERSION"), "starting rhio");
    block_on(app::run(loaded, overrides, identity.signing_key().clone()), json)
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
fn block_on(daemon: impl Future<Output = anyhow::Result<()>>, json: bool) -> ExitCode {
    allow_connections();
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
            tracing::error!(code = "startup_failed", "failed to start: {error:#}");
            ExitCode::FAILURE
        }
    }
}
