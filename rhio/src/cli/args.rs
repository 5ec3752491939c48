//! The arguments of subcommands, and the parsers of their values.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Args;
use rhio_api::model::{InviteRequest, Ttl};
use rhio_api::operations::Verb;
use rhio_client::commands::{ANY_DURATION, POSITIVE_DURATION, duration};
use rhio_config::NodeEndpoint;
use rhio_core::settings::router::check_name;
use serde_json::{Value, json};

use super::client::Target;
use super::jobs;
use crate::server::options::{parse_consumer, parse_time};
use crate::server::request::{Request, parse_endpoint};

const REFRESH_INTERVALS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(86_400);

/// What the commands on a subscription take.
#[derive(Clone, Debug, Args)]
pub struct SubscriptionArgs {
    /// A NAME from `rhio status`, a subscription's id or BUCKET/PREFIX, or a destination stream or bucket for all subscriptions into it
    name: String,

    #[command(flatten)]
    target: Target,
}

impl SubscriptionArgs {
    pub fn request(self, verb: Verb) -> (Target, Request) {
        (self.target, Request::named(verb, &self.name))
    }

    pub fn prune(self) -> (Target, Request) {
        (self.target, jobs::request(Verb::Resync, json!({ "name": self.name, "prune": true })))
    }
}

/// What `rhio verify` takes.
#[derive(Clone, Debug, Args)]
pub struct VerifyArgs {
    /// A NAME from `rhio status`, a subscription's id or BUCKET/PREFIX, or a destination stream or bucket for all subscriptions into it
    #[arg(required_unless_present = "all")]
    pub name: Option<String>,

    /// Every subscription
    #[arg(long, conflicts_with = "name")]
    all: bool,

    /// Also read and rehash the content
    #[arg(long)]
    pub deep: bool,

    #[command(flatten)]
    pub target: Target,
}

/// What `rhio restore` takes.
#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    subscription: SubscriptionArgs,

    /// The time to go back to, such as 2027-01-02T15:04:05Z
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text).map(|_| text.to_owned()))]
    at: String,

    /// An existing bucket for the objects, or a folder in one
    #[arg(long, value_name = "[self/]BUCKET[/PREFIX]")]
    to: String,

    /// Restore only the author's keys that start with this
    #[arg(long)]
    prefix: Option<String>,

    /// Write nothing; exits with 1 unless every object could be restored
    #[arg(long)]
    dry_run: bool,
}

impl RestoreArgs {
    pub fn request(self) -> (Target, Request) {
        let Self { subscription: SubscriptionArgs { name, target }, at, to, prefix, dry_run } = self;
        let options =
            json!({ "name": name, "at": at, "to": to, "prefix": prefix.unwrap_or_default(), "dry_run": dry_run });
        (target, jobs::request(Verb::Restore, options))
    }
}

/// What both `rhio promote` and `rhio demote` take.
#[derive(Clone, Debug, Args)]
pub struct MoveArgs {
    /// A NAME from `rhio status`, a subscription's id, or a destination stream for all subscriptions into it
    #[arg(required_unless_present = "all")]
    name: Option<String>,

    /// Every stream with 'mirror', and every subscription that has 'consumers'
    #[arg(long, conflicts_with = "name")]
    all: bool,

    /// Move only the consumer with this exact name
    #[arg(long, value_name = "NAME", value_parser = parse_consumer)]
    consumer: Option<String>,

    #[command(flatten)]
    target: Target,
}

impl MoveArgs {
    pub fn promote(self, dry_run: bool, force: bool, timeout: Duration) -> (Target, Request) {
        self.request(
            Verb::Promote,
            json!({ "dry_run": dry_run, "force": force, "timeout": seconds_rounded_up(timeout) }),
        )
    }

    pub fn demote(self) -> (Target, Request) {
        self.request(Verb::Demote, json!({}))
    }

    fn request(self, verb: Verb, mut options: Value) -> (Target, Request) {
        let name = if self.all { "*" } else { self.name.as_deref().unwrap_or_default() };
        if let Some(options) = options.as_object_mut() {
            options.insert("name".to_owned(), name.into());
            options.extend(self.consumer.map(|consumer| ("consumer".to_owned(), consumer.into())));
        }
        (self.target, jobs::request(verb, options))
    }
}

/// What `rhio pin` and `rhio unpin` take.
#[derive(Clone, Debug, Args)]
pub struct PinArgs {
    /// The author, its bucket, and what the keys start with; without a prefix, the whole bucket
    #[arg(value_name = "NODE/BUCKET[/PREFIX]")]
    path: String,

    #[command(flatten)]
    target: Target,
}

impl PinArgs {
    pub fn request(self, verb: Verb) -> (Target, Request) {
        (self.target, Request::named(verb, &self.path))
    }
}

/// What `rhio wait` takes.
#[derive(Clone, Debug, Args)]
pub struct WaitArgs {
    /// What this node publishes: a bucket, a prefix of it, or a stream; NODE can only be this node, as in self/scans
    #[arg(value_name = "[NODE/]BUCKET[/PREFIX]|STREAM")]
    pub name: String,

    /// A subscriber's name or public key; repeat it to wait for several
    #[arg(long, required = true)]
    pub node: Vec<String>,

    /// For a bucket: how many of the nodes must sign for each object [default: all]
    #[arg(long, value_name = "N")]
    pub copies: Option<usize>,

    /// With false, also accept a node that is offline or follows deletes
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, default_value_t = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub strict: bool,

    /// Succeed for a target without data
    #[arg(long)]
    pub allow_empty: bool,

    /// When to give up, such as 90s or 1h30m
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration(ANY_DURATION))]
    pub timeout: Duration,

    #[command(flatten)]
    pub target: Target,
}

/// What `rhio invite` takes.
#[derive(Clone, Debug, Args)]
pub struct InviteArgs {
    /// This node's name for the node that will join
    #[arg(long, value_parser = name)]
    name: String,

    /// How long the invite token is valid, at most 7d [default: 15m]
    #[arg(long, value_name = "DURATION", value_parser = duration(POSITIVE_DURATION))]
    ttl: Option<Duration>,

    /// Where the other node reaches this one; repeatable [default: network.addresses, else this host's addresses]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = parse_endpoint)]
    endpoint: Vec<NodeEndpoint>,

    #[command(flatten)]
    target: Target,
}

impl InviteArgs {
    pub fn request(self) -> (Target, Request) {
        let ttl = self.ttl.map(|ttl| Ttl::Seconds(seconds_rounded_up(ttl)));
        let endpoints = self.endpoint.iter().map(ToString::to_string);
        let body = InviteRequest { name: self.name, ttl, endpoints: endpoints.collect() };
        (self.target, Request::json(Verb::Invite, &body))
    }
}

/// What `rhio status` takes.
#[derive(Clone, Debug, PartialEq, Args)]
pub struct StatusArgs {
    /// Show only this entry, pattern, stream, bucket or peer
    pub name: Option<String>,

    /// The node's HTTP address [default: http://127.0.0.1 with the configured http_bind_port]
    #[arg(long, value_name = "URL", conflicts_with = "nats")]
    pub url: Option<String>,

    /// Query over NATS instead of HTTP
    #[arg(long)]
    pub nats: bool,

    /// List every subscriber and peer, and every entry and match of large patterns
    #[arg(long)]
    pub all: bool,

    /// Also show internals, such as forwarding grants and bandwidth estimates
    #[arg(short, long)]
    pub verbose: bool,

    /// Refresh continuously and show rates, until Ctrl-C
    #[arg(short, long)]
    pub watch: bool,

    /// How often to refresh, from 100ms to 1d
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration(REFRESH_INTERVALS), requires = "watch")]
    pub interval: Duration,
}

pub fn name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned()).map_err(|problem| format!("the name {problem}"))
}

pub fn kubernetes_name(text: &str) -> Result<String, &'static str> {
    let allowed = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_valid = allowed && text.len() <= 253 && !text.trim_matches('.').is_empty();
    is_valid.then(|| text.to_owned()).ok_or("expected up to 253 letters, digits, '-', '.' and '_'")
}

/// The API takes whole seconds.
fn seconds_rounded_up(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0)
}
