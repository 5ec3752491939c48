//! The command line of `rhio-operator`.

mod probes;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write;
use std::panic::PanicHookInfo;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Parser};
use rhio_operator::controller::{self, Readiness, Settings};
use rhio_operator::{api, secrets};
use rhio_process::signals::{self, Signals};
use rhio_process::stderr;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// Runs rhio on Kubernetes from custom resources.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Run the operator, with the pod's service account or the kubeconfig
    Run(Run),
    /// Print the CustomResourceDefinitions
    Crd,
    /// Print a Secret with a new private key
    CreatePrivateKeySecret {
        /// The Secret's name
        #[arg(long, default_value = "rhio-private-key")]
        name: String,
    },
    /// Print a Secret with NATS credentials
    CreateNatsSecret {
        /// The Secret's name
        #[arg(long, default_value = "rhio-nats-credentials")]
        name: String,
        /// The NATS user
        #[arg(short, long)]
        username: String,
        /// Its password
        #[arg(short, long, env = "NATS_PASSWORD", hide_env_values = true, allow_hyphen_values = true)]
        password: String,
    },
    /// Print a Secret with S3 credentials
    CreateS3Secret {
        /// The Secret's name
        #[arg(long, default_value = "rhio-s3-credentials")]
        name: String,
        /// The access key ID
        #[arg(short, long)]
        access_key: String,
        /// The secret access key
        #[arg(short, long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true, allow_hyphen_values = true)]
        secret_key: String,
    },
}

#[derive(Args)]
struct Run {
    /// Watch only this namespace [default: all]
    #[arg(long, env = "WATCH_NAMESPACE", value_name = "NAMESPACE")]
    watch_namespace: Option<String>,
    /// The image of services that name none, or the original rhio's
    #[arg(long, value_name = "IMAGE")]
    daemon_image: Option<String>,
    /// Port of /livez and /readyz; 0 disables them
    #[arg(long, default_value_t = 8080, value_name = "PORT")]
    http_bind_port: u16,
    /// error, warn, info or debug
    #[arg(long, default_value = "info", value_name = "LEVEL")]
    log_level: LevelFilter,
}

fn main() -> ExitCode {
    signals::block();
    let command = Command::try_parse();
    // `run` unblocks signals once it has handlers.
    if !matches!(command, Ok(Command::Run(_))) {
        signals::unblock();
    }
    let output = match command.unwrap_or_else(|error| error.exit()) {
        Command::Run(options) => run(options).map(|()| String::new()),
        Command::Crd => api::crds(),
        Command::CreatePrivateKeySecret { name } => secrets::private_key(&name),
        Command::CreateNatsSecret { name, username, password } => {
            secrets::credentials(&name, &[("username", &username), ("password", &password)])
        }
        Command::CreateS3Secret { name, access_key, secret_key } => {
            secrets::credentials(&name, &[("access_key", &access_key), ("secret_key", &secret_key)])
        }
    };
    let code = match output.and_then(|text| Ok(std::io::stdout().write_all(text.as_bytes())?)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            stderr::write_line(format!("rhio-operator: {error:#}\n").as_bytes());
            ExitCode::FAILURE
        }
    };
    stderr::flush();
    code
}

/// The default hook would block on a standard error that is not read.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let backtrace = Backtrace::capture();
    let backtrace = if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
    stderr::write_line(format!("rhio-operator: {panic}\n{backtrace}").as_bytes());
    stderr::flush();
}

#[tokio::main(worker_threads = 2)]
async fn run(options: Run) -> anyhow::Result<()> {
    // There is nothing to reload, so SIGHUP has no effect.
    let mut signals = Signals::new().context("failed to install signal handlers")?;
    stderr::start().context("failed to start logging")?;
    std::panic::set_hook(Box::new(report_panic));
    // Libraries stay silent: kube logs a response that it cannot parse, and that may be a Secret.
    let filter = Targets::new().with_targets(["rhio_operator", "rhio_process"].map(|name| (name, options.log_level)));
    let format = tracing_subscriber::fmt::layer().with_ansi(false).with_target(false).with_writer(|| stderr::Writer);
    tracing_subscriber::registry().with(format).with(filter).init();
    rhio_tls::install_provider();

    let client = controller::connect().await.context("found no cluster; run in a pod or set KUBECONFIG")?;
    let namespace = options.watch_namespace.filter(|namespace| !namespace.is_empty());
    let settings = Settings { namespace, daemon_image: options.daemon_image.filter(|image| !image.is_empty()) };
    let readiness = Readiness::default();
    tokio::select! {
        Err(error) = controller::run(client, settings, readiness.clone()) => Err(error),
        served = probes::serve(options.http_bind_port, readiness), if options.http_bind_port != 0 => served,
        () = signals.stop() => Ok(()),
    }
}
