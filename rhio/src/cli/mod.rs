//! The command line.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, Parser, Subcommand};
use rhio_api::model::{InviteRequest, Ttl};
use rhio_api::operations::Verb;
use rhio_client::commands::{Collection, Get, Ls, Put, Vote, Votes};
use rhio_key::redact;

use crate::cli::receipts::{WaitOptions, parse_timeout};
use crate::cli::remote::Target;
use crate::cli::status::StatusOptions;
use crate::config::{NodeEndpoint, Overrides};
use crate::server::request::{Request, parse_endpoint, parse_ttl};

pub mod ask;
pub mod check;
pub mod control;
pub mod datasets;
mod help;
pub mod init;
pub mod kubernetes;
pub mod output;
pub mod proof;
pub mod receipts;
pub mod remote;
pub mod render;
pub mod status;
pub mod transport;

/// `rhio`'s command line.
#[derive(Debug, Parser)]
#[command(name = "rhio", version, about = help::ABOUT, after_help = help::AFTER_HELP, max_term_width = 100)]
pub struct Cli {
    /// Options, which may stand before or after the command.
    #[command(flatten)]
    pub options: Options,
    /// What to do instead of running the daemon.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Options that every command takes.
#[derive(Clone, Debug, Default, Args)]
pub struct Options {
    /// Configuration file; must exist if given
    #[arg(short, long, value_name = "PATH", global = true, value_parser = path())]
    pub config: Option<PathBuf>,

    /// UDP port for peers; 0 picks a free port [default: 9102]
    #[arg(short = 'p', long, value_name = "PORT", global = true)]
    pub bind_port: Option<u16>,

    /// File with the node's Ed25519 private key, 64 hex digits; generated when missing [default: private-key.txt]
    #[arg(short = 'k', long, visible_alias = "private-key", value_name = "PATH", global = true, value_parser = path())]
    pub private_key_path: Option<PathBuf>,

    /// Local working directory for object transfers [default: blobs]
    #[arg(short = 'b', long, value_name = "PATH", global = true, value_parser = path())]
    pub blobs_dir: Option<PathBuf>,

    /// HTTP port; 0 disables HTTP [default: 3000]
    #[arg(long, value_name = "PORT", global = true)]
    pub http_bind_port: Option<u16>,

    /// ERROR, WARN, INFO, DEBUG or TRACE for rhio; =LEVEL to include libraries; or target=LEVEL,… [default: INFO]
    #[arg(short, long, value_name = "LEVEL", global = true)]
    pub log_level: Option<String>,

    /// Print results and errors as JSON on standard output; the daemon and the relay log JSON
    #[arg(long, global = true)]
    pub json: bool,
}

/// What rhio can do besides running.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Write a commented config.yaml and a private key
    Init {
        /// This node's name in its status and dashboard
        #[arg(long, value_parser = name)]
        name: Option<String>,
    },
    /// Generate a private key and print its public key
    Keygen {
        /// Where to write the key; never overwrites a file [default: the configured private_key_path]
        #[arg(value_parser = path())]
        path: Option<PathBuf>,
        /// In a pod: create this Secret with the key unless it exists, and print which happened
        #[arg(long, value_name = "NAME", conflicts_with = "path", value_parser = kubernetes_name)]
        kubernetes_secret: Option<String>,
        /// The key in that Secret
        #[arg(long, value_name = "KEY", default_value = "private-key", requires = "kubernetes_secret", value_parser = kubernetes_name)]
        kubernetes_secret_key: String,
    },
    /// Print the public key of the configured private key
    Id,
    /// Check the configuration, NATS, streams, buckets and peers, and suggest fixes
    #[command(after_help = help::CHECK_HELP)]
    Check {
        /// Validate the configuration alone, without any connection
        #[arg(long)]
        offline: bool,
    },
    /// Run a relay for nodes that cannot connect directly
    #[command(after_help = help::RELAY_HELP)]
    Relay,
    /// Show the status of the running daemon
    #[command(after_help = help::STATUS_HELP)]
    Status(StatusArgs),
    /// List the objects of published and subscribed buckets
    #[command(visible_alias = "query")]
    Ls {
        /// The arguments.
        #[command(flatten)]
        args: Ls,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Download an object, a byte range or a prefix, from any provider
    Get {
        /// The arguments.
        #[command(flatten)]
        args: Get,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Upload a file, a folder or standard input into a published bucket
    #[command(visible_alias = "post")]
    Put {
        /// The arguments.
        #[command(flatten)]
        args: Put,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Read and write collections: records that every member site can change
    Collection {
        /// What to do.
        #[command(subcommand)]
        action: Collection,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Cast or change this node's vote on whether some content is valid
    Vote {
        /// The arguments.
        #[command(flatten)]
        args: Vote,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Show the votes and the verdict on some content
    Votes {
        /// The arguments.
        #[command(flatten)]
        args: Votes,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Show which readers have signed for everything that is published
    Receipts(TargetArgs),
    /// Wait until nodes have signed for a bucket, prefix or stream
    #[command(after_help = help::WAIT_HELP)]
    Wait(WaitArgs),
    /// Export or verify a proof of publication and delivery
    #[command(subcommand)]
    Proof(ProofAction),
    /// Keep a prefix of an on-demand subscription replicated
    #[command(after_help = help::PIN_HELP)]
    Pin(PinArgs),
    /// Stop replicating a pinned prefix
    #[command(after_help = help::UNPIN_HELP)]
    Unpin(PinArgs),
    /// Pause a subscription
    #[command(after_help = help::PAUSE_HELP)]
    Pause(SubscriptionArgs),
    /// Resume a paused subscription
    #[command(after_help = help::RESUME_HELP)]
    Resume(SubscriptionArgs),
    /// Re-fetch what a subscription's destination lacks
    #[command(after_help = help::RESYNC_HELP)]
    Resync(SubscriptionArgs),
    /// Apply the held deletes of a bucket subscription
    #[command(after_help = help::CONFIRM_DELETES_HELP)]
    ConfirmDeletes(SubscriptionArgs),
    /// Print a single-use token with which another node joins this one
    #[command(after_help = help::INVITE_HELP)]
    Invite(InviteArgs),
    /// Join the node that issued a token
    #[command(after_help = help::JOIN_HELP, visible_alias = "connect")]
    Join {
        /// The output of `rhio invite`; - reads it from standard input
        token: String,
        /// This node's name for the inviter
        #[arg(long, value_parser = name)]
        name: String,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List, remove or export peers
    #[command(after_help = help::PEERS_HELP)]
    Peers {
        /// What to do instead of listing them.
        #[command(subcommand)]
        action: Option<PeersAction>,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
}

/// The subcommands of `rhio proof`.
#[derive(Clone, Debug, Subcommand)]
pub enum ProofAction {
    /// Write a file that shows who published an object or message, and who signed for it
    Export {
        /// The arguments.
        #[command(flatten)]
        args: proof::export::Args,
        /// How to reach the daemon.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Verify a proof file offline; exits with 1 if it is invalid
    Verify(proof::verify::Args),
}

/// The subcommands of `rhio peers`.
#[derive(Clone, Debug, Subcommand)]
pub enum PeersAction {
    /// List peers and open invites (the default)
    List,
    /// Remove a joined peer, or revoke an open invite
    Remove {
        /// The peer's name or public key
        name: String,
    },
    /// Print the configured and joined peers as a 'nodes' section for config.yaml
    Export,
    /// After a key rotation, copy the peers that joined under the previous key
    Inherit {
        /// This node's previous public key
        public_key: String,
    },
}

/// How a command reaches the daemon.
#[derive(Clone, Debug, Args)]
pub struct TargetArgs {
    /// Use HTTP with the node at this address
    #[arg(long, value_name = "URL", conflicts_with = "nats", global = true)]
    url: Option<String>,

    /// Use NATS only
    #[arg(long, global = true)]
    nats: bool,
}

impl From<TargetArgs> for Target {
    fn from(TargetArgs { url, nats }: TargetArgs) -> Self {
        Self { url, nats }
    }
}

/// What the commands on a subscription take.
#[derive(Clone, Debug, Args)]
pub struct SubscriptionArgs {
    /// A subscription's name, id or BUCKET/PREFIX, or a local stream or bucket for all subscriptions into it
    name: String,

    #[command(flatten)]
    target: TargetArgs,
}

impl SubscriptionArgs {
    /// The request and where it goes.
    pub fn request(self, verb: Verb) -> (Target, Request) {
        (self.target.into(), Request::named(verb, &self.name))
    }
}

/// What `rhio pin` and `rhio unpin` take.
#[derive(Clone, Debug, Args)]
pub struct PinArgs {
    /// The author, its bucket, and what the keys start with; without a prefix, the whole bucket
    #[arg(value_name = "NODE/BUCKET/PREFIX")]
    path: String,

    #[command(flatten)]
    target: TargetArgs,
}

impl PinArgs {
    /// The request and where it goes.
    pub fn request(self, verb: Verb) -> (Target, Request) {
        (self.target.into(), Request::named(verb, &self.path))
    }
}

/// What `rhio wait` takes.
#[derive(Clone, Debug, Args)]
pub struct WaitArgs {
    /// What this node publishes: BUCKET, BUCKET/PREFIX or STREAM
    #[arg(value_name = "TARGET")]
    name: String,

    /// A subscriber's name or public key; repeat it to wait for several
    #[arg(long, required = true)]
    node: Vec<String>,

    /// For a bucket: how many of the nodes must sign for each object [default: all]
    #[arg(long, value_name = "N")]
    copies: Option<usize>,

    /// When to give up, such as 90s or 1h30m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_timeout)]
    timeout: Duration,

    #[command(flatten)]
    target: TargetArgs,
}

impl WaitArgs {
    /// The wait and where it goes.
    pub fn options(self) -> (Target, WaitOptions) {
        (
            self.target.into(),
            WaitOptions { name: self.name, nodes: self.node, copies: self.copies, timeout: self.timeout },
        )
    }
}

/// What `rhio invite` takes.
#[derive(Clone, Debug, Args)]
pub struct InviteArgs {
    /// This node's name for the node that will join
    #[arg(long, value_parser = name)]
    name: String,

    /// How long the token is valid, such as 90s or 1h30m [default: 15m]
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<Duration>,

    /// Where the other node reaches this one; repeatable [default: network.addresses, else this host's addresses]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_endpoint)]
    endpoint: Vec<NodeEndpoint>,

    #[command(flatten)]
    target: TargetArgs,
}

impl InviteArgs {
    /// The request and where it goes.
    pub fn request(self) -> (Target, Request) {
        let (ttl, endpoints) =
            (self.ttl.map(|ttl| Ttl::Seconds(ttl.as_secs())), self.endpoint.iter().map(ToString::to_string));
        let body = InviteRequest { name: self.name, ttl, endpoints: endpoints.collect() };
        (self.target.into(), Request::json(Verb::Invite, &body))
    }
}

/// What `rhio status` takes.
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    /// The node's HTTP address [default: http://127.0.0.1 with the configured http_bind_port]
    #[arg(long, value_name = "URL", conflicts_with = "nats")]
    url: Option<String>,

    /// Query over NATS instead of HTTP
    #[arg(long)]
    nats: bool,

    /// Refresh continuously and show rates, until Ctrl-C
    #[arg(short, long)]
    watch: bool,

    /// Refresh interval in seconds, 0.1 to 86400
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = seconds, requires = "watch")]
    interval: Duration,
}

impl StatusArgs {
    /// Whether the node is named by its address, so that the local configuration is irrelevant.
    pub fn has_url(&self) -> bool {
        self.url.is_some()
    }

    /// The same for what shows it.
    pub fn wish(self, json: bool) -> StatusOptions {
        let Self { url, nats, watch, interval } = self;
        StatusOptions { url, nats, watch, interval, json }
    }
}

/// Reads the command line, or exits with an error that quotes neither a secret nor a control character.
pub fn parse() -> Cli {
    without_program(std::env::args_os().collect()).and_then(Cli::try_parse_from).unwrap_or_else(|mut error| {
        // In other errors, `InvalidArg` is the name of one of our own options.
        let typed = match error.kind() {
            ErrorKind::UnknownArgument => ContextKind::InvalidArg,
            ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
            _ => ContextKind::InvalidValue,
        };
        if let Some(ContextValue::String(text)) = error.get(typed)
            && redact::argument(text) != *text
        {
            error.insert(typed, ContextValue::String(redact::argument(text)));
            // Tips repeat the argument.
            error.remove(ContextKind::Suggested);
        }
        if error.use_stderr() {
            let text = error.to_string();
            let summary = text.split("\n\n").next().unwrap_or_default().split_whitespace().skip(1).collect::<Vec<_>>();
            output::print_error(&summary.join(" "), std::env::args_os().any(|argument| argument == "--json"));
        }
        error.exit()
    })
}

/// The original rhio's image has no entry point, so its pods pass the program as their first argument.
fn without_program(mut arguments: Vec<OsString>) -> Result<Vec<OsString>, clap::Error> {
    let first = arguments.get(1).and_then(|first| first.to_str()).filter(|first| !first.starts_with('-'));
    match first.and_then(|first| Path::new(first).file_name()?.to_str()) {
        Some("rhio") => drop(arguments.remove(1)),
        Some("rhio-operator") => {
            let message = "rhio-operator is a separate program, and the image's entry point is rhio; in a pod, move \
                           /usr/local/bin/rhio-operator from 'args' to 'command'\n";
            return Err(clap::Error::raw(ErrorKind::InvalidSubcommand, message));
        }
        _ => {}
    }
    Ok(arguments)
}

/// A path, which may begin with `~/` and is not a key.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(rhio_key::home::expand)
}

fn name(text: &str) -> Result<String, String> {
    rhio_router::settings::check_name(text).map(|()| text.to_owned()).map_err(|problem| format!("the name {problem}"))
}

fn kubernetes_name(text: &str) -> Result<String, &'static str> {
    let allowed = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    if allowed && text.len() <= 253 && !text.trim_matches('.').is_empty() {
        Ok(text.to_owned())
    } else {
        Err("expected up to 253 letters, digits, '-', '.' and '_'")
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.1..=86_400.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a number of seconds from 0.1 to 86400".to_owned()),
    }
}

impl Options {
    /// The same for the configuration.
    pub fn overrides(&self) -> Overrides {
        let Self { config, bind_port, private_key_path, blobs_dir, http_bind_port, log_level, json: _ } = self.clone();
        Overrides { config, bind_port, http_bind_port, private_key_path, blobs_dir, log_level }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn options_may_stand_before_and_after_the_command() {
        let before = Cli::parse_from(["rhio", "-k", "a", "id"]);
        let after = Cli::parse_from(["rhio", "id", "--private-key", "a"]);
        assert_eq!(before.options.overrides(), after.options.overrides());
        assert_eq!(before.options.private_key_path, Some("a".into()));
    }

    #[test]
    fn what_status_takes() {
        let wish = |line: &[&str]| match Cli::try_parse_from(line) {
            Ok(Cli { command: Some(Command::Status(args)), options }) => Some(args.wish(options.json)),
            _ => None,
        };
        let plain =
            StatusOptions { url: None, nats: false, watch: false, interval: Duration::from_secs(1), json: false };
        assert_eq!(wish(&["rhio", "status"]), Some(plain.clone()));
        let half = Duration::from_millis(500);
        let watched = StatusOptions { url: Some("h:1".into()), watch: true, interval: half, json: true, ..plain };
        let line = ["rhio", "-c", "x", "status", "--url", "h:1", "-w", "--interval", "0.5", "--json", "-l", "DEBUG"];
        assert_eq!(wish(&line), Some(watched));
        for wrong in [&["--interval", "5"][..], &["-w", "--interval", "0"], &["-w", "--interval", "NaN"]] {
            assert_eq!(wish(&[&["rhio", "status"], wrong].concat()), None, "{wrong:?}");
        }
        assert_eq!(wish(&["rhio", "status", "--nats", "--url", "x"]), None);
    }

    #[test]
    fn every_option_has_its_short_name() {
        let line = ["rhio", "-c", "c", "-p", "1", "-k", "k", "-b", "b", "--http-bind-port", "2", "-l", "=TRACE"];
        let expected = Overrides {
            config: Some("c".into()),
            bind_port: Some(1),
            http_bind_port: Some(2),
            private_key_path: Some("k".into()),
            blobs_dir: Some("b".into()),
            log_level: Some("=TRACE".into()),
        };
        assert_eq!(Cli::parse_from(line).options.overrides(), expected);
    }
}
