//! What to measure, and how much of it.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};

use crate::load::{Payload, Shape};

/// The most objects whose generated keys sort by their number.
const MAX_COUNT: u64 = 1_000_000_000;

/// Measures rhio beside what one would use without it: messages beside NATS's own leaf-node source, buckets beside
/// `rclone copy`. All in one run, in turns, on this machine.
///
/// Numbers are worth something only while nothing else runs here; the report says how much did.
#[derive(Clone, Debug, Parser)]
#[command(name = "bench", version)]
pub struct Options {
    /// Small workloads, and one turn of each
    #[arg(long)]
    pub quick: bool,
    /// Measure only this (may be given several times)
    #[arg(long, value_enum, value_name = "NAME")]
    pub only: Vec<Part>,
    /// Compare with this other daemon instead of the baselines; measures only throughput [default --only: headline]
    #[arg(long, value_name = "FILE", value_parser = existing_file, conflicts_with_all = ["side", "from"])]
    pub compare: Option<PathBuf>,
    /// Measure throughput only over this network [default: all, with --compare: loopback]
    #[arg(long, value_enum, value_name = "NETWORK")]
    pub over: Option<Network>,
    /// Where to write the results [default: target/bench.json]
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Also draw SVG plots into this folder, such as docs/images
    #[arg(long, value_name = "DIR")]
    pub plots: Option<PathBuf>,
    /// Measure nothing, and plot these earlier results; where they overlap, the later file counts
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "plots", conflicts_with_all = ["only", "json"])]
    pub from: Vec<PathBuf>,
    /// Site counts of `--only sites`, separated by commas [default: 10,30,100,300,1000, quick: 10,30]
    #[arg(long, value_name = "COUNTS", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(2..=1025))]
    sites: Vec<u16>,
    /// Measure only rhio, or only what it is compared with
    #[arg(long, value_enum)]
    pub side: Option<Side>,
    /// Messages in each throughput measurement; a 1,000th as many of 1 MB, and a 25th as many collection writes
    /// [default: 500000, with --compare: 200000, quick: 50000]
    #[arg(long)]
    messages: Option<u64>,
    /// Bytes of each message of catch-up and live [default: 256]
    #[arg(long, value_name = "BYTES")]
    size: Option<usize>,
    /// Subjects that take turns in catch-up and live [default: 16]
    #[arg(long)]
    subjects: Option<usize>,
    /// Publications that share the subjects of catch-up and live [default: 1]
    #[arg(long)]
    publications: Option<usize>,
    /// Turns of each of the two [default: 5, with --compare: 4, quick: 1]
    #[arg(long)]
    repetitions: Option<usize>,
    /// Messages that both clusters hold before they reconnect [default: 1000000, quick: 50000]
    #[arg(long)]
    common: Option<u64>,
    /// Messages in each latency measurement, at 1,000 a second [default: 10000, quick: 2000]
    #[arg(long)]
    latency_messages: Option<u64>,
    /// Seconds to wait at most, before each measurement of throughput or imports, for others to leave the machine alone
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    wait: u64,
    /// The S3 servers (`scripts/servers minio` builds MinIO)
    #[arg(long, value_enum, default_value_t = Make::Seaweedfs)]
    pub server: Make,
    /// Count rhio's requests to the S3 servers on loopback, with proxies that cost some of its speed
    #[arg(long)]
    pub requests: bool,
    /// MiB of the large object; also scales the counts of `medium` and `photos` [default: 1024, quick: 128]
    #[arg(long, value_name = "MIB")]
    object: Option<u64>,
    /// Small objects, of 10 KiB [default: 2000, with `--only many`: 100000, quick: 200]
    #[arg(long)]
    objects: Option<u64>,
    /// Object counts of `--only scale`, separated by commas
    #[arg(long, value_name = "COUNTS", value_delimiter = ',', default_values_t = [10_000, 1_000_000])]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_COUNT))]
    pub scale_objects: Vec<u64>,
    /// Entry counts of `--only catalogs`, separated by commas
    #[arg(long, value_name = "COUNTS", value_delimiter = ',', default_values_t = [100_000, 10_000_000])]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_COUNT))]
    pub catalog_entries: Vec<u64>,
    /// Leave the standbys out of `--only catalogs`, which saves two of its five index builds
    #[arg(long)]
    pub no_standbys: bool,
    /// Links of only this many milliseconds one way (may be given several times)
    #[arg(long, value_name = "MS")]
    pub delay: Vec<u64>,
    /// Links that lose only this share of the packets, in percent (may be given several times)
    #[arg(long, value_name = "PERCENT")]
    pub loss: Vec<f64>,
    /// Links of only this many Mbit/s (may be given several times)
    #[arg(long, value_name = "MBITS")]
    pub rate: Vec<u64>,
    /// Over links only payloads of this kind
    #[arg(long, value_enum)]
    pub payload: Option<Payload>,
    /// Senders of `--only congestion`, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    sender: Vec<Sender>,
    /// TCP congestion controls to compete with, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "cubic,bbr", value_parser = ["cubic", "bbr"])]
    pub tcp: Vec<String>,
    /// Queues of the link that is shared with TCP, separated by commas
    #[arg(long, value_name = "MILLISECONDS", value_delimiter = ',', default_value = "20,200,1000")]
    pub queue: Vec<u64>,
    /// Seconds for which a sender and TCP share a link; 0 skips that part [default: 40, quick: 8]
    #[arg(long, value_name = "SECONDS")]
    shared_for: Option<u64>,
}

/// The path is made absolute, since daemons run in folders of their own.
fn existing_file(path: &str) -> std::io::Result<PathBuf> {
    std::fs::canonicalize(path)
}

/// What connects the two sites of a throughput measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Network {
    /// An emulated link of 1 Gbit/s, 10 ms one way and MTU 1,500, which needs root
    Link,
    /// The same with 50 Mbit/s for messages and 200 for objects, and a quarter of the data
    SlowLink,
    /// Loopback, which shows the CPU cost
    Loopback,
}

impl Network {
    pub const ALL: [Self; 3] = [Self::Link, Self::SlowLink, Self::Loopback];

    pub fn name(self) -> &'static str {
        match self {
            Self::Link => "link",
            Self::SlowLink => "slow link",
            Self::Loopback => "loopback",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Link => "Over a link of 1 Gbit/s and 10 ms",
            Self::SlowLink => "Over a link of 50 Mbit/s for messages or 200 for objects, and 10 ms",
            Self::Loopback => "On loopback",
        }
    }

    /// The part of an amount of data that is sent over this network.
    pub fn share(self, amount: u64) -> u64 {
        if self == Self::SlowLink { amount.div_ceil(4) } else { amount }
    }
}

/// What sends in a measurement of congestion control.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Sender {
    /// rhio's transport with its own controller
    Own,
    /// The same with the QUIC library's BBRv3
    Bbr3,
    /// The same with the QUIC library's CUBIC
    Cubic,
    /// Two daemons that replicate an object
    Daemon,
}

impl Sender {
    pub fn name(self) -> &'static str {
        match self {
            Self::Own => "rhio",
            Self::Bbr3 => "noq BBRv3",
            Self::Cubic => "noq CUBIC",
            Self::Daemon => "rhio daemons",
        }
    }
}

/// A make of S3 servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Make {
    /// SeaweedFS
    Seaweedfs,
    /// MinIO
    Minio,
}

/// What can be measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// The throughput of messages, objects and collections, where it has a target
    Headline,
    /// Everything about messages
    Messages,
    /// Everything about buckets, but the huge object and the 100,000
    Blobs,
    /// Messages that are there before replication starts
    Backlog,
    /// The same, and a backlog that the author has already signed
    CatchUp,
    /// Messages published while the link runs
    Live,
    /// The same through 100 publications of one stream
    Publications,
    /// The same with messages of 1 MB
    LargeMessages,
    /// Backlog and live messages between clusters of three servers, with three replicas
    Replicas,
    /// Of these, only the backlog with allow_batched
    ReplicasBatched,
    /// Of these, only the backlog with the default write mode
    ReplicasDefault,
    /// Mirrors beside NATS's own: backlog and live messages between single servers, and a backlog between clusters
    Mirrors,
    /// A backlog into three replicas: by default, and with allow_batched, exclusive, deduplicate and strict_order
    WriteModes,
    /// Time from publishing to arrival at 1,000 messages a second
    Latency,
    /// Bytes and time to reconnect with everything in common
    Reconnect,
    /// Memory when nothing happens, and the state of messages that come one by one
    Footprint,
    /// CPU, memory and NATS connections of 30 and of 300 idle streams
    IdleStreams,
    /// A planned move of 300 mirrored streams, there and back
    Moves,
    /// What an app's own signature costs
    Signing,
    /// Collection writes beside plain KV puts; memory and restart time with many entities
    Collections,
    /// Of these, only single writes of new entities
    CollectionWrites,
    /// Of these, only batches of new entities
    CollectionBatches,
    /// One large object from bucket to bucket
    Large,
    /// The same when the author has already hashed it
    Hashed,
    /// Objects of 20 MiB from bucket to bucket, as many at once as there are
    Medium,
    /// Objects of 1 MiB from bucket to bucket
    Photos,
    /// Many small objects from bucket to bucket
    Small,
    /// A file into a bucket, and hashing
    Import,
    /// What is fetched again after a crash in the middle of a large object
    Resume,
    /// An object of 20 GiB: only when it is named, for its time and disk space
    Huge,
    /// 100,000 small objects between buckets in memory: only when it is named
    Many,
    /// A million objects end to end, and then the requests and delay of single PUTs: only when it is named
    Scale,
    /// Memory, disk, restart and takeover with synthetic catalogs of up to ten million entries: only when it is named
    Catalogs,
    /// Messages and objects over emulated links, which need root
    Links,
    /// Of these, only the messages
    LinkMessages,
    /// Of these, only the objects
    LinkObjects,
    /// CSV and JSON objects over a link of 100 Mbit/s, which needs root
    Compressed,
    /// A large object with 1 % changed, over an emulated link, which needs root
    Delta,
    /// Objects from one node and from two, over a link of 100 Mbit/s each, which needs root
    Providers,
    /// Congestion controllers on lossy links and against TCP, which needs root
    Congestion,
    /// Ranged reads through a light node over an emulated link, which needs root
    OnDemand,
    /// A Parquet query through the S3 gateway and straight from MinIO, which needs root and Python
    Gateway,
    /// IP bytes per small message over an emulated link, which needs root
    WireBytes,
    /// A stream and a bucket over a link of 2 Mbit/s that is down for 20 s of every 30, which needs root
    Outages,
    /// IP bytes per month of an idle link and a silent peer, which needs root and 52 minutes: only when it is named
    Monthly,
    /// A data set to five sites on four continents, and to a new site, which needs root
    Regions,
    /// Simulated discovery and fan-out with up to 1,000 sites
    Sites,
    /// What leaves an author that has 1, 5, 10 and 20 readers: only when it is named
    FanOut,
    /// Of these, only 5 and 10 readers that do not forward, and the ratio of their times
    NoForwarding,
}

impl Part {
    /// The group that includes this part.
    fn group(self) -> Option<Self> {
        match self {
            Self::CatchUp | Self::Live | Self::Latency | Self::Reconnect | Self::Footprint | Self::Signing => {
                Some(Self::Messages)
            }
            Self::IdleStreams | Self::Moves | Self::Publications | Self::LargeMessages => Some(Self::Messages),
            Self::Backlog | Self::Replicas | Self::Mirrors | Self::WriteModes => Some(Self::Messages),
            Self::ReplicasBatched | Self::ReplicasDefault => Some(Self::Replicas),
            Self::CollectionWrites | Self::CollectionBatches => Some(Self::Collections),
            Self::Hashed => Some(Self::Blobs),
            Self::Large | Self::Medium | Self::Photos | Self::Small | Self::Import | Self::Resume => Some(Self::Blobs),
            Self::WireBytes
            | Self::LinkMessages
            | Self::LinkObjects
            | Self::Compressed
            | Self::Providers
            | Self::OnDemand => Some(Self::Links),
            Self::Congestion | Self::Delta | Self::Gateway | Self::Outages => Some(Self::Links),
            Self::NoForwarding => Some(Self::FanOut),
            Self::Headline
            | Self::Messages
            | Self::Blobs
            | Self::Collections
            | Self::Huge
            | Self::Many
            | Self::Scale
            | Self::Catalogs
            | Self::Monthly
            | Self::Regions
            | Self::Sites
            | Self::Links
            | Self::FanOut => None,
        }
    }
}

/// One of the two that are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Side {
    /// NATS's own leaf-node source, and rclone
    #[value(alias = "rclone")]
    Source,
    /// rhio
    Rhio,
}

impl Side {
    /// The name in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Source => "NATS source",
            Self::Rhio => "rhio",
        }
    }
}

impl Options {
    /// Whether to measure this.
    pub fn wants(&self, part: Part) -> bool {
        if self.only.is_empty() && self.compare.is_some() {
            return part == Part::Headline;
        }
        if self.only.is_empty() {
            return !matches!(
                part,
                Part::Huge
                    | Part::Many
                    | Part::Scale
                    | Part::Catalogs
                    | Part::Monthly
                    | Part::FanOut
                    | Part::NoForwarding
            );
        }
        self.only.contains(&part) || part.group().is_some_and(|group| self.wants(group))
    }

    /// Whether to measure rhio, or else what it is compared with.
    pub fn wants_side(&self, side: Side) -> bool {
        self.side.is_none_or(|only| only == side)
    }

    /// The sides to measure in one turn; every other turn begins with the other one.
    pub fn sides(&self, turn: usize) -> Vec<Side> {
        let mut sides = vec![Side::Source, Side::Rhio];
        if turn % 2 == 1 {
            sides.reverse();
        }
        sides.retain(|side| self.wants_side(*side));
        sides
    }

    /// Messages in each throughput measurement.
    pub fn messages(&self) -> u64 {
        let usual = if self.compare.is_some() { 200_000 } else { 500_000 };
        self.messages.unwrap_or(if self.quick { 50_000 } else { usual }).max(1)
    }

    /// The shape of the catch-up and live load.
    pub fn shape(&self) -> Shape {
        let usual = Shape::default();
        Shape {
            size: self.size.unwrap_or(usual.size),
            subjects: self.subjects.unwrap_or(usual.subjects).max(1),
            publications: self.publications.unwrap_or(usual.publications).max(1),
        }
    }

    /// Rounds of each side.
    pub fn repetitions(&self) -> usize {
        // With an even number, each daemon goes first equally often.
        let usual = if self.compare.is_some() { 4 } else { 5 };
        self.repetitions.unwrap_or(if self.quick { 1 } else { usual }).max(1)
    }

    /// Rounds of what takes long: the grid of links, and the largest buckets.
    pub fn link_repetitions(&self) -> usize {
        self.repetitions.unwrap_or(1).max(1)
    }

    /// Rounds of the S3 gateway's queries.
    pub fn gateway_repetitions(&self) -> usize {
        self.repetitions.unwrap_or(if self.quick { 1 } else { 3 }).max(1)
    }

    /// The senders whose congestion control is measured.
    pub fn senders(&self) -> Vec<Sender> {
        if self.sender.is_empty() { Sender::value_variants().to_vec() } else { self.sender.clone() }
    }

    /// How long a sender runs alone on a link, and beside TCP.
    pub fn congestion_times(&self) -> (Duration, Duration) {
        let (alone, shared) = if self.quick { (3, 8) } else { (10, 40) };
        (Duration::from_secs(alone), Duration::from_secs(self.shared_for.unwrap_or(shared)))
    }

    /// The numbers of simulated sites.
    pub fn sites(&self) -> Vec<usize> {
        let usual: &[u16] = if self.quick { &[10, 30] } else { &[10, 30, 100, 300, 1000] };
        if self.sites.is_empty() { usual } else { &self.sites }.iter().copied().map(usize::from).collect()
    }

    /// Messages in common before a reconnect.
    pub fn common(&self) -> u64 {
        self.common.unwrap_or(if self.quick { 50_000 } else { 1_000_000 }).max(1)
    }

    /// Messages in each latency measurement.
    pub fn latency_messages(&self) -> u64 {
        self.latency_messages.unwrap_or(if self.quick { 2_000 } else { 10_000 }).max(100)
    }

    /// Messages that are published one by one.
    pub fn single_messages(&self) -> u64 {
        if self.quick { 500 } else { 2_000 }
    }

    /// How long to wait for a quiet machine.
    pub fn wait(&self) -> Duration {
        Duration::from_secs(self.wait)
    }

    /// Bytes of the large object.
    pub fn object_size(&self) -> u64 {
        self.object.unwrap_or(if self.quick { 128 } else { 1024 }).max(16) << 20
    }

    /// Objects of 20 MiB.
    pub fn medium(&self) -> u64 {
        self.object.map_or(if self.quick { 10 } else { 50 }, |mib| mib / 20).max(1)
    }

    /// Objects of 1 MiB.
    pub fn photos(&self) -> u64 {
        self.object.map_or(if self.quick { 100 } else { 500 }, |mib| mib / 2).max(1)
    }

    /// Small objects.
    pub fn objects(&self) -> u64 {
        self.objects.unwrap_or(if self.quick { 200 } else { 2_000 }).max(1)
    }

    /// Small objects of `--only many`.
    pub fn many(&self) -> u64 {
        self.objects.unwrap_or(if self.quick { 200 } else { 100_000 }).clamp(1, MAX_COUNT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_selected_singly_or_by_group() {
        let wanted = |arguments: &[&str], part| {
            Options::parse_from(std::iter::once("bench").chain(arguments.iter().copied())).wants(part)
        };
        assert!(wanted(&[], Part::Live) && wanted(&[], Part::Large) && !wanted(&[], Part::Huge));
        assert!(wanted(&["--only", "blobs"], Part::Small) && !wanted(&["--only", "blobs"], Part::Live));
        assert!(wanted(&["--only", "messages"], Part::Live) && !wanted(&["--only", "messages"], Part::Small));
        assert!(wanted(&["--only", "links"], Part::Providers) && !wanted(&["--only", "providers"], Part::LinkObjects));
        assert!(wanted(&["--only", "scale"], Part::Scale) && !wanted(&[], Part::Scale));
        assert!(wanted(&["--only", "huge"], Part::Huge) && !wanted(&["--only", "large"], Part::Small));
    }
}
