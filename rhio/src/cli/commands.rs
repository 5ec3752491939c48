//! The subcommands, and what each of them runs.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use clap_complete::Shell;
use rhio_api::operations::Verb;
use rhio_client::commands::{Collection, Get, Ls, POSITIVE_DURATION, Put, Vote, Votes, duration, path};

use super::args::{
    InviteArgs, MoveArgs, PinArgs, RestoreArgs, StatusArgs, SubscriptionArgs, VerifyArgs, WaitArgs, kubernetes_name,
    name,
};
use super::client::Target;
use super::invocation::Invocation;
use super::{
    check, config, control, daemon, generate, help, init, jobs, key, kubernetes, proof, receipts, status,
    status_fallback,
};
use crate::node_key;
use crate::server::options::MAX_DURATION;
use crate::server::request::Request;

/// What rhio can do besides running.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Write a commented config.yaml and a private key
    Init {
        /// This node's name in its status and dashboard
        #[arg(long, value_parser = name)]
        name: Option<String>,
        /// Require the API token for imports and collections over NATS too; false writes no token and opens the API, for a lab
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        secure: Option<bool>,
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
    /// Check the configuration, NATS, S3 and peers, and suggest fixes
    #[command(after_help = help::CHECK_HELP)]
    Check {
        /// Validate the configuration alone, without any connection
        #[arg(long)]
        offline: bool,
        /// Also show the details of checks that pass, and optional advice
        #[arg(short, long)]
        verbose: bool,
    },
    /// Print the effective configuration and where each value is set
    #[command(after_help = help::CONFIG_HELP)]
    Config,
    /// Run a relay for nodes that cannot connect directly
    #[command(after_help = help::RELAY_HELP)]
    Relay,
    /// Show the status of the running daemon
    #[command(after_help = help::STATUS_HELP)]
    Status(StatusArgs),
    /// List published and subscribed objects
    #[command(visible_alias = "query")]
    Ls {
        /// The arguments.
        #[command(flatten)]
        args: Ls,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// Download an object, a byte range or a prefix
    Get {
        /// The arguments.
        #[command(flatten)]
        args: Get,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// Upload files into a published bucket
    #[command(visible_alias = "post")]
    Put {
        /// The arguments.
        #[command(flatten)]
        args: Put,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// Read and write entities that every member site can change
    Collection {
        /// What to do.
        #[command(subcommand)]
        action: Collection,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// Vote on whether some content is valid
    Vote {
        /// The arguments.
        #[command(flatten)]
        args: Vote,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// Show the votes and the verdict on some content
    Votes {
        /// The arguments.
        #[command(flatten)]
        args: Votes,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// Show which subscribers have signed for each publication
    Receipts(Target),
    /// Wait until subscribers sign for a bucket, prefix or stream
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
    Resync {
        /// The subscription.
        #[command(flatten)]
        args: SubscriptionArgs,
        /// For a KV bucket: also remove the keys that the source no longer has
        #[arg(long)]
        prune: bool,
    },
    /// Compare a subscription's destination with its source
    #[command(after_help = help::VERIFY_HELP)]
    Verify(VerifyArgs),
    /// Write a bucket's objects as they were at a time, from the backups
    #[command(after_help = help::RESTORE_HELP)]
    Restore(RestoreArgs),
    /// Activate this site's mirrors and consumers for its applications
    #[command(after_help = help::PROMOTE_HELP)]
    Promote {
        /// The subscriptions.
        #[command(flatten)]
        args: MoveArgs,
        /// Change nothing; without --force, exits with 1 unless this site could take over
        #[arg(long)]
        dry_run: bool,
        /// Do not wait for the other site; messages may be skipped or replayed
        #[arg(long)]
        force: bool,
        /// How long the other site may take to drain, such as 90s or 5m; at most 1d
        #[arg(long, value_name = "DURATION", default_value = "60s")]
        #[arg(value_parser = duration(*POSITIVE_DURATION.start()..=MAX_DURATION))]
        timeout: Duration,
    },
    /// Stop this site's streams and consumers, so that another site can take over
    #[command(after_help = help::DEMOTE_HELP)]
    Demote(MoveArgs),
    /// Confirm a mass delete that is held
    #[command(after_help = help::CONFIRM_DELETES_HELP)]
    ConfirmDeletes(SubscriptionArgs),
    /// Print an invite token with which another node joins this one
    #[command(after_help = help::INVITE_HELP)]
    Invite(InviteArgs),
    /// Join the node that issued an invite token
    #[command(after_help = help::JOIN_HELP, visible_alias = "connect")]
    Join {
        /// The output of `rhio invite`; - reads it from standard input
        token: String,
        /// This node's name for the inviter
        #[arg(long, value_parser = name)]
        name: String,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// List, show, remove or export peers
    #[command(after_help = help::PEERS_HELP)]
    Peers {
        /// What to do instead of listing them.
        #[command(subcommand)]
        action: Option<PeersAction>,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// Print a shell completion script
    Completions {
        /// Target shell
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// Output directory; created if missing
        #[arg(value_parser = path())]
        dir: PathBuf,
    },
}

/// The subcommands of `rhio proof`.
#[derive(Clone, Debug, Subcommand)]
pub enum ProofAction {
    /// Write a file that shows who published an object or message, and who signed for it
    Export {
        /// The arguments.
        #[command(flatten)]
        args: proof::ExportArgs,
        /// How to reach the daemon.
        #[command(flatten)]
        target: Target,
    },
    /// Verify a proof file offline; exits with 1 if it is invalid
    Verify(proof::VerifyArgs),
}

/// The subcommands of `rhio peers`.
#[derive(Clone, Debug, Subcommand)]
pub enum PeersAction {
    /// List peers and open invites (the default)
    #[command(visible_alias = "ls")]
    List,
    /// Show what a peer publishes to this node, and the 'subscribe' section for it
    Show {
        /// The peer's name or public key
        node: String,
    },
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

impl Command {
    pub(super) fn run(self, cli: &Invocation, definition: fn() -> clap::Command) -> ExitCode {
        let json = cli.json;
        let send =
            |(target, request): (Target, Request)| cli.with_node(target, |node| control::run(node, request, json));
        let job = |(target, request): (Target, Request)| cli.with_node(target, |node| jobs::run(node, request, json));
        match self {
            Self::Init { name, secure } => init::run(&cli.overrides, name, secure, json),
            Self::Keygen { path: Some(path), .. } => key::generate_at(&path, json),
            Self::Keygen { kubernetes_secret: Some(name), kubernetes_secret_key, .. } => {
                cli.block_on(kubernetes::keygen(name, kubernetes_secret_key, json))
            }
            Self::Keygen { .. } => cli.with_config(|loaded| key::print(node_key::generate(&loaded.config), json)),
            Self::Config => config::run(&cli.or_service()),
            Self::Id => cli.or_service().with_config(|loaded| key::print(node_key::load(&loaded.config), json)),
            Self::Check { offline, verbose } => match cli.or_service().load_or(check::print_invalid) {
                Ok(loaded) if offline => check::run_offline(loaded, json),
                Ok(loaded) => cli.block_on(check::run(loaded, verbose, json)),
                Err(code) => code,
            },
            Self::Completions { shell } => generate::completions(definition(), shell, json),
            Self::Man { dir } => generate::man_pages(definition(), &dir, json),
            Self::Relay => daemon::run_relay(cli),
            // With an address, the local configuration is optional.
            Self::Status(args) if args.url.is_some() => match cli.optional_config() {
                Ok(config) => cli.block_on(status::run(config, None, args, json)),
                Err(code) => code,
            },
            Self::Status(args) => {
                let cli = cli.or_readable_service();
                match rhio_config::load(&cli.overrides, &rhio_config::environment()) {
                    Ok(loaded) => cli.block_on(status::run(loaded.config, loaded.file, args, json)),
                    Err(error) => cli.block_on(status_fallback::run(&cli, &error, args)),
                }
            }
            Self::Ls { args, target } => cli.with_api(target, json, async |api| args.run(&api, json).await),
            Self::Get { args, target } => {
                cli.with_api(target, json && !args.is_to_stdout(), async |api| args.run(&api, json).await)
            }
            Self::Put { args, target } => cli.with_api(target, json, async |api| args.run(&api, json).await),
            Self::Collection { action, target } => {
                cli.with_api(target, json, async |api| action.run(&api.into(), json).await)
            }
            Self::Vote { args, target } => cli.with_api(target, json, async |api| args.run(&api.into(), json).await),
            Self::Votes { args, target } => cli.with_api(target, json, async |api| args.run(&api.into(), json).await),
            Self::Receipts(target) => cli.with_node(target, |node| receipts::list(node, json)),
            Self::Wait(args) => cli.with_node(args.target.clone(), |node| receipts::wait(node, args, json)),
            Self::Proof(ProofAction::Export { args, target }) => {
                cli.with_node(target, |node| proof::export(node, args, json))
            }
            Self::Proof(ProofAction::Verify(args)) => proof::verify(&args, json),
            Self::Pin(args) => send(args.request(Verb::Pin)),
            Self::Unpin(args) => send(args.request(Verb::Unpin)),
            Self::Pause(args) => send(args.request(Verb::Pause)),
            Self::Resume(args) => send(args.request(Verb::Resume)),
            Self::Resync { args, prune: false } => send(args.request(Verb::Resync)),
            Self::Resync { args, prune: true } => job(args.prune()),
            Self::Verify(VerifyArgs { name, deep, target, .. }) => match name {
                Some(name) => job((target, jobs::verify_request(&name, deep))),
                None => cli.with_node(target, |node| jobs::verify_all(node, deep, json)),
            },
            Self::Promote { args, dry_run, force, timeout } => job(args.promote(dry_run, force, timeout)),
            Self::Restore(args) => job(args.request()),
            Self::Demote(args) => job(args.demote()),
            Self::ConfirmDeletes(args) => send(args.request(Verb::ConfirmDeletes)),
            Self::Invite(args) => send(args.request()),
            Self::Join { token, name, target } => cli.with_node(target, |node| control::join(node, token, name, json)),
            Self::Peers { action, target } => match action.unwrap_or(PeersAction::List) {
                PeersAction::List => cli.with_node(target, |node| control::list_peers(node, json)),
                PeersAction::Export => cli.with_node(target, |node| control::export_peers(node, json)),
                PeersAction::Show { node } => send((target, Request::named(Verb::ShowPeer, &node))),
                PeersAction::Remove { name } => send((target, Request::named(Verb::RemovePeer, &name))),
                PeersAction::Inherit { public_key } => send((target, Request::named(Verb::InheritPeers, &public_key))),
            },
        }
    }
}
