//! What every subcommand needs before it runs: the configuration, a client and a runtime.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use rhio_client::datasets::Client;
use rhio_config::{Config, ConfigError, Loaded, Overrides};

use super::client::{NodeClient, Target};
use super::output::{CommandResult, failed, print_error};
use super::service::Service;
use crate::terminal;

/// The exit code for an invalid configuration. clap uses the same for an invalid command line.
const INVALID_CONFIGURATION: u8 = 2;
const WITHOUT_CONFIGURATION: &str = "to reach a running node without this file, pass --config /dev/null, --url and \
                                     --token-file; SSL_CERT_FILE names a private CA";

/// The global options of one run of the program.
#[derive(Clone)]
pub struct Invocation {
    pub overrides: Overrides,
    pub json: bool,
}

impl Invocation {
    /// The same options, with the packaged service's configuration unless something selects another node.
    pub fn or_service(&self) -> Self {
        self.service().map_or_else(|| self.clone(), |service| self.of(service))
    }

    /// Like [`Self::or_service`], but uses the defaults if this user cannot read the file. They reach an unsecured node.
    pub fn or_readable_service(&self) -> Self {
        let Some(service) = self.service() else { return self.clone() };
        if service.is_readable {
            return self.of(service);
        }
        let file = service.file.display();
        terminal::report(
            "warning",
            format_args!("no permission to read {file}, so the defaults apply; run the command with sudo"),
        );
        self.clone()
    }

    fn service(&self) -> Option<Service> {
        Service::find(&self.overrides, &rhio_config::environment(), Path::new("."))
    }

    fn of(&self, service: Service) -> Self {
        let overrides =
            Overrides { config: Some(service.file), service_dir: Some(service.dir), ..self.overrides.clone() };
        Self { overrides, json: self.json }
    }

    /// Loads the configuration and runs `command`, or reports why the configuration is invalid.
    pub fn with_config(&self, command: impl FnOnce(Loaded) -> ExitCode) -> ExitCode {
        self.load().map_or_else(|code| code, command)
    }

    /// Loads the configuration, or reports why it is invalid and returns the exit code.
    pub fn load(&self) -> Result<Loaded, ExitCode> {
        self.load_or(|error| print_error(error, true))
    }

    /// Like [`Self::load`], for a command with its own JSON for an invalid configuration.
    pub fn load_or(&self, print_json: fn(&ConfigError)) -> Result<Loaded, ExitCode> {
        rhio_config::load(&self.overrides, &rhio_config::environment())
            .map_err(|error| self.report_invalid(&error, print_json))
    }

    /// Prints the errors of a configuration, and returns the exit code.
    pub fn report_invalid(&self, error: &ConfigError, print_json: impl FnOnce(&ConfigError)) -> ExitCode {
        error.problems().iter().for_each(|problem| terminal::report("error", problem));
        if self.json {
            print_json(error);
        }
        ExitCode::from(INVALID_CONFIGURATION)
    }

    /// The configuration for `status --url`. The URL may be a peer's, so a file's token is used only if `--config` names
    /// the file. An invalid file is ignored.
    pub fn optional_config(&self) -> Result<Config, ExitCode> {
        let environment = rhio_config::environment();
        let named = self.overrides.config.as_ref().and_then(|_| rhio_config::load(&self.overrides, &environment).ok());
        match named.map_or_else(|| rhio_config::load_text("{}", None, &self.overrides, &environment, Path::new("")), Ok)
        {
            Ok(loaded) => Ok(loaded.config),
            Err(_) if self.overrides.token_file.is_none() => Ok(Config::default()),
            Err(error) => Err(self.report_invalid(&error, |error| print_error(error, true))),
        }
    }

    /// Runs `command` with a client of the configured node, and reports its error.
    pub fn with_node(&self, target: Target, command: impl AsyncFnOnce(NodeClient) -> CommandResult) -> ExitCode {
        // A URL may be a peer's, which must not receive the service's API token.
        let cli = if target.url.is_some() { self.clone() } else { self.or_readable_service() };
        let loaded = match cli.load() {
            Ok(loaded) => loaded,
            Err(code) => {
                // A node keeps running on its last valid configuration, and a failover must not wait for an edit.
                terminal::report("hint", WITHOUT_CONFIGURATION);
                return code;
            }
        };
        let running = command(NodeClient::new(loaded.config, target));
        self.block_on(async { running.await.unwrap_or_else(|reason| failed(&reason, self.json)) })
    }

    /// Runs one of the commands that rhio shares with `rhio-client`. `json` applies to an error in reaching the node.
    pub fn with_api(&self, target: Target, json: bool, command: impl AsyncFnOnce(Client) -> ExitCode) -> ExitCode {
        self.with_node(target, async move |node| match node.transport().await {
            Ok(transport) => Ok(command(Client::new(transport)).await),
            Err(reason) => Ok(failed(&reason, json)),
        })
    }

    /// Runs an asynchronous command to its end.
    pub fn block_on(&self, command: impl Future<Output = ExitCode>) -> ExitCode {
        let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return failed(&error, self.json),
        };
        let code = runtime.block_on(command);
        // Tasks of libraries may still be blocked in a system call.
        runtime.shutdown_timeout(Duration::from_millis(200));
        code
    }
}
