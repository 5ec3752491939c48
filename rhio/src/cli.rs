//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, Parser, Subcommand};
use rhio_client::commands::{Collection, Get, Ls, Put, Vote, Votes};
use rhio_key::redact;

use crate::config::{NodeEndpoint, Overrides};
use crate::control::model::{InviteRequest, Ttl};
use crate::control::output;
use crate::control::receipts::{WaitOptions, parse_timeout};
use crate::control::remote::Target;
use crate::control::request::{Request, Verb, parse_endpoint, parse_ttl};
use crate::control::show::ShowOptions;
use crate::proof;

const ABOUT: &str = "Replicate NATS JetStream subjects and S3 buckets between clusters, peer to peer and verified";

const AFTER_HELP: &str = "\
Without a command, rhio runs as a daemon.

Signals:
  SIGHUP reloads the configuration. SIGTERM and SIGINT checkpoint and stop the daemon within 10
  seconds. SIGKILL loses no data, but can cause duplicates in some destination streams.

Configuration:
  rhio reads the file given with --config, else ./config.yaml, else
  $XDG_CONFIG_HOME/rhio/config.yaml (~/.config/rhio/config.yaml), else uses the defaults.
  Options override environment variables, which override the file.
  Variables are named RHIO_<KEY>, with __ between levels; lists and sections are YAML or JSON:
  RHIO_BIND_PORT=9103, RHIO_NATS__ENDPOINT=nats.example.org:4222,
  RHIO_NODES='[{public_key: …, endpoints: [\"host:9102\"]}]'.
  config.example.yaml explains every key.

Examples:
  rhio init --name berlin                   write a config.yaml and a private key
  rhio keygen /etc/rhio/private-key.txt     generate a private key and print its public key
  rhio -k /etc/rhio/private-key.txt id      print the public key, for the peers' configuration
  rhio -c /etc/rhio/config.yaml check       check the configuration and its dependencies
  rhio -c /etc/rhio/config.yaml             run the daemon
  rhio -c /etc/rhio/config.yaml status      show daemon status; also --watch, --json
  rhio invite --name hamburg                print a token for `rhio join` on another node
  rhio ls berlin/scans/2026/                list objects of the peer berlin
  rhio get berlin/scans/2026/ -o scans      download them into a folder
  rhio put report.pdf out/2026/             upload a file and print its hash
  rhio collection get users ada             print an entity of the collection users
  rhio pause meters                         pause the subscription named meters
  rhio resync b                             re-fetch what local bucket or stream b lacks
  rhio status --url http://10.0.0.7:3000    show the status of a remote daemon
  rhio -l DEBUG                             enable debug logging
  rhio -l rhio=INFO,async_nats=DEBUG        enable debug logging for the NATS client only

Exit status:
  0 success; 1 failure; 2 invalid command line or configuration; 101 panic (a bug)";

const CHECK_HELP: &str = "\
Prints one line per check: ok, warn or FAIL, the item, the finding, and a remedy after an arrow. A
check that is skipped because another failed is a warning. Works with or without a running daemon,
takes at most 20 seconds, and writes nothing to NATS, S3 or disk. If the daemon is not running, it
briefly connects to each peer with this node's key.

With --json it prints an array of objects with check, name, result (ok, warn or fail), detail and
remedy (or null).

Checks, by their name in --json:
  configuration          the file is valid; lists warnings
  private_key            the file is a key that only its owner can read; a missing file passes
  udp_port, http_port    the port is free or used by this node
  udp_buffers            the socket buffer limits
  nats, jetstream        connection, login, server version and account limits
  state_stream           it exists or can be created, and retains what is written
  publish_stream,
  subscribe_stream       the stream exists and captures the subject; explains its retention
  overlap                no subject is published from two streams
  publish_bucket,
  subscribe_bucket       the bucket can be listed; write access is not tested
  s3_events              the subject, but not that the S3 server publishes to it
  blobs_dir, import_dir  the directories are usable
  relay                  it responds with a trusted certificate; admission is not tested
  node                   the peer is connected to the daemon, or accepts a connection from this key
  publication,
  subscription           listed only while the running daemon reports it as waiting

Examples:
  rhio -c /etc/rhio/config.yaml check
  rhio check --json | jq '.[] | select(.result == \"fail\")'

Exit status:
  0 no check failed (warnings are allowed); 1 a check failed; 2 invalid configuration";

const RELAY_HELP: &str = "\
A relay forwards encrypted packets between nodes that cannot connect directly; it cannot read them.
It needs no NATS, S3 or private key, only a TCP port that every node can reach:

  relay:
    bind_port: 9443
    tls: { cert: /etc/rhio/relay.pem, key: /etc/rhio/relay-key.pem }
  nodes:                            # nodes allowed to use the relay
    - public_key: <public key of A>
    - public_key: <public key of B>

On each node, set network.relays: [\"https://relay.example.org:9443\"]. Without tls the relay serves
plain HTTP, for use behind an ingress that terminates TLS. With tls it also reports each node's
public address on UDP port 7842, for NAT traversal.

Changes to nodes, relay.max_rate and the certificate files take effect without a restart.
/livez, /readyz and /metrics are served on http_bind_port.

Examples:
  rhio -c /etc/rhio/relay.yaml relay
  curl -i https://relay.example.org:9443/ping     test that the relay is reachable

Exit status:
  0 clean shutdown; 1 failure; 2 invalid configuration";

/// Appends what applies to every command that is sent to the daemon.
macro_rules! command_help {
    ($text:literal) => {
        concat!(
            $text,
            "

The command goes over NATS to the daemon with the configured key. If NATS does not deliver it and
api.token is set, it goes to the local HTTP port. --url takes the token from api.token,
RHIO_API__TOKEN or RHIO_API__TOKEN_FILE.

Exit status:
  0 success; 1 the daemon is unreachable or the command failed; 2 invalid command line or
  configuration"
        )
    };
}

const PAUSE_HELP: &str = command_help!(
    "\
Returns once writes in flight have finished. The subscription stays paused across restarts and keeps
reporting its lag. Messages that the source stream discards in the meantime are lost."
);

const RESUME_HELP: &str = command_help!("The subscription continues from its checkpoint.");

const RESYNC_HELP: &str = command_help!(
    "\
Objects and messages that were deleted from a destination are not restored until you run this
command. It deletes and overwrites nothing. Restored messages are appended to the stream. A long
resync continues after the command returns."
);

const CONFIRM_DELETES_HELP: &str = command_help!(
    "\
With 'deletes: follow', rhio holds a mass delete until you confirm it. `rhio status` shows it."
);

const PIN_HELP: &str = command_help!(
    "\
Needs a subscription with 'fetch: on_demand' and a 'local_bucket'. The command returns once the pin
is stored; the objects follow. Pins survive restarts, and `rhio status` lists them."
);

const UNPIN_HELP: &str = command_help!("The objects that are already stored stay in the local bucket.");

const INVITE_HELP: &str = command_help!(
    "\
Prints the token alone on standard output. Whoever redeems it first becomes a known peer, so send
it over a private channel.

Example:
  rhio invite --name hamburg --endpoint berlin.example.org:9102"
);

const JOIN_HELP: &str = command_help!(
    "\
Afterwards each node counts as listed in the other's 'nodes', without a restart.

Example:
  rhio join - --name berlin < token.txt"
);

const WAIT_HELP: &str = "\
Run it against the author. It waits for the objects or messages that exist at the call; later
writes do not delay it. It continues across a restart or failover of the daemon.

Each connected node checks its copies first; any other is judged by its stored receipt. A node
with 'deletes: follow' deletes its copies when you delete yours. Both cases print a warning.

Example:
  rhio wait scans/2026/ --node hamburg --timeout 10m && echo delivered

Exit status:
  0 every node has signed for everything; 1 something is missing, or the target or a node is
  unknown; 2 invalid command line or configuration";

const PEERS_HELP: &str = "\
Joined peers are stored in the state stream. To keep them if that is lost, replace 'nodes' in the
configuration with the output of `rhio peers export`.

Exit status:
  0 success; 1 the daemon is unreachable or the command failed; 2 invalid command line or
  configuration";

const STATUS_HELP: &str = "\
Shows health, each problem with its remedy, subscriptions with their lag, publications, transfers
and peers. Queries the daemon over HTTP, or over NATS with --nats or when http_bind_port is 0. If
several nodes share a NATS account, it retries until the one with the configured key responds, or
shows another with a note. Colour is used only on a terminal, and not when NO_COLOR is set.

With --json it prints the daemon's JSON, one object per line with --watch.

Examples:
  rhio -c /etc/rhio/config.yaml status
  rhio status --watch --interval 5
  rhio status --json | jq .subscriptions

Exit status:
  0 the node is ready, or --watch ended with Ctrl-C; 1 the node is not ready, does not respond, or
  another node responded; 2 invalid configuration";

/// `rhio`'s command line.
#[derive(Debug, Parser)]
#[command(name = "rhio", version, about = ABOUT, after_help = AFTER_HELP, max_term_width = 100)]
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
    #[command(after_help = CHECK_HELP)]
    Check {
        /// Validate the configuration alone, without any connection
        #[arg(long)]
        offline: bool,
    },
    /// Run a relay for nodes that cannot connect directly
    #[command(after_help = RELAY_HELP)]
    Relay,
    /// Show the status of the running daemon
    #[command(after_help = STATUS_HELP)]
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
    #[command(after_help = WAIT_HELP)]
    Wait(WaitArgs),
    /// Export or verify a proof of publication and delivery
    #[command(subcommand)]
    Proof(ProofAction),
    /// Keep a prefix of an on-demand subscription replicated
    #[command(after_help = PIN_HELP)]
    Pin(PinArgs),
    /// Stop replicating a pinned prefix
    #[command(after_help = UNPIN_HELP)]
    Unpin(PinArgs),
    /// Pause a subscription
    #[command(after_help = PAUSE_HELP)]
    Pause(SubscriptionArgs),
    /// Resume a paused subscription
    #[command(after_help = RESUME_HELP)]
    Resume(SubscriptionArgs),
    /// Re-fetch what a subscription's destination lacks
    #[command(after_help = RESYNC_HELP)]
    Resync(SubscriptionArgs),
    /// Apply the held deletes of a bucket subscription
    #[command(after_help = CONFIRM_DELETES_HELP)]
    ConfirmDeletes(SubscriptionArgs),
    /// Print a single-use token with which another node joins this one
    #[command(after_help = INVITE_HELP)]
    Invite(InviteArgs),
    /// Join the node that issued a token
    #[command(after_help = JOIN_HELP, visible_alias = "connect")]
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
    #[command(after_help = PEERS_HELP)]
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
    pub fn wish(self, json: bool) -> ShowOptions {
        let Self { url, nats, watch, interval } = self;
        ShowOptions { url, nats, watch, interval, json }
    }
}

/// Reads the command line, or exits with an error that quotes neither a secret nor a control character.
pub fn parse() -> Cli {
    Cli::try_parse().unwrap_or_else(|mut error| {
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
        let plain = ShowOptions { url: None, nats: false, watch: false, interval: Duration::from_secs(1), json: false };
        assert_eq!(wish(&["rhio", "status"]), Some(plain.clone()));
        let half = Duration::from_millis(500);
        let watched = ShowOptions { url: Some("h:1".into()), watch: true, interval: half, json: true, ..plain };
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
