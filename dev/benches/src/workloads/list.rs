//! The throughput workloads, and the ratio to its baseline that each should reach.

use super::messages::{Messages, Phase};
use super::objects::Objects;
use crate::blobs::SMALL;
use crate::collections::{Api, Writes};
use crate::load::Shape;
use crate::options::Network::{Link, Loopback, SlowLink};
use crate::options::{Network, Options, Part};
use crate::pair::{Destination, Topology, WriteMode};
use crate::report::workloads::Unit;

#[derive(Clone, Copy, Debug)]
pub enum Work {
    Messages(Messages),
    Objects(Objects),
    /// This many small objects between stand-in buckets, which listen only on loopback.
    Many(u64),
    /// Collection writes. They involve only one site.
    Writes(Writes),
}

impl Work {
    pub fn unit(self) -> Unit {
        match self {
            Self::Messages(_) => Unit::MESSAGES,
            Self::Objects(objects) if objects.is_small() => Unit::OBJECTS,
            Self::Objects(_) => Unit::BYTES,
            Self::Many(_) => Unit::OBJECTS,
            Self::Writes(_) => Unit::WRITES,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Workload {
    pub name: String,
    pub work: Work,
    pub rounds: usize,
    /// The values of `--only` that select it.
    parts: Vec<Part>,
    /// Its networks in the headline, each with the ratio to reach there.
    targets: Vec<(Network, f64)>,
}

impl Workload {
    fn new(options: &Options, name: &str, parts: &[Part], work: Work) -> Self {
        let rounds = options.repetitions();
        Self { name: name.to_owned(), work, rounds, parts: parts.to_vec(), targets: Vec::new() }
    }

    /// Makes it part of the headline, with these targets.
    fn headline(mut self, targets: &[(Network, f64)]) -> Self {
        self.parts.push(Part::Headline);
        Self { targets: targets.to_vec(), ..self }
    }

    pub fn target(&self, network: Network) -> Option<f64> {
        self.targets.iter().find(|(of, _)| *of == network).map(|(_, target)| *target)
    }

    /// Unless `--over` asks for it, the headline runs only where it has a target, and other work on loopback.
    fn runs_over(&self, options: &Options, network: Network) -> bool {
        match options.over {
            _ if network != Loopback && matches!(self.work, Work::Writes(_) | Work::Many(_)) => false,
            Some(over) => over == network,
            None if options.compare.is_some() || self.targets.is_empty() => network == Loopback,
            None => self.target(network).is_some(),
        }
    }
}

/// The workloads to measure over a network.
pub fn selected(options: &Options, network: Network) -> Vec<Workload> {
    let mut all = [messages(options, network), objects(options, network), writes(options)].concat();
    all.retain(|workload| {
        workload.parts.iter().any(|part| options.wants(*part)) && workload.runs_over(options, network)
    });
    all
}

fn messages(options: &Options, network: Network) -> Vec<Workload> {
    let new = |name, parts: &[Part], messages| Workload::new(options, name, parts, Work::Messages(messages));
    let count = network.share(options.messages());
    let backlog = Messages {
        topology: Topology::Single,
        destination: Destination::Copy,
        shape: options.shape(),
        count,
        phase: Phase::Backlog,
    };
    let live = Messages { phase: Phase::Live, ..backlog };
    let shape = Shape::default();
    let many = Messages { shape: Shape { publications: 100, ..shape }, ..live };
    let large = Messages { shape: Shape { size: 1_000_000, ..shape }, count: count.div_ceil(1_000), ..live };
    let replicated = |mode| Messages { topology: Topology::Clustered(mode), shape, ..backlog };
    let batched = replicated(WriteMode::AllowBatched);
    let unbatched = replicated(WriteMode::Default);
    let strict = Messages { count: count.div_ceil(100), ..replicated(WriteMode::StrictOrder) };
    let mirror =
        |name, messages| new(name, &[Part::Mirrors], Messages { destination: Destination::Mirror, shape, ..messages });
    vec![
        new("backlog, one server", &[Part::Backlog, Part::CatchUp], backlog).headline(&[(Link, 1.0)]),
        new("live, one server", &[Part::Live], live).headline(&[(Link, 1.0)]),
        mirror("backlog, one server, mirror", backlog).headline(&[(Link, 1.1), (SlowLink, 1.0)]),
        mirror("live, one server, mirror", live).headline(&[(Link, 1.1), (SlowLink, 1.0)]),
        mirror("backlog, three replicas, mirror", unbatched).headline(&[(Link, 0.8), (SlowLink, 1.0)]),
        new("backlog, three replicas, allow_batched", &[Part::ReplicasBatched, Part::WriteModes], batched)
            .headline(&[(Link, 0.72), (SlowLink, 1.0)]),
        new("backlog, three replicas, default", &[Part::ReplicasDefault, Part::WriteModes], unbatched)
            .headline(&[(Link, 0.55), (SlowLink, 0.8)]),
        new("100 publications", &[Part::Publications], many).headline(&[(Link, 1.0)]),
        new("1 MB messages", &[Part::LargeMessages], large).headline(&[(Link, 1.0)]),
        new("backlog, already signed", &[Part::CatchUp], Messages { phase: Phase::SignedBacklog, ..backlog }),
        new("live, three replicas, allow_batched", &[Part::Replicas], Messages { phase: Phase::Live, ..batched }),
        new("backlog, three replicas, exclusive", &[Part::WriteModes], replicated(WriteMode::Exclusive)),
        new("backlog, three replicas, deduplicate", &[Part::WriteModes], replicated(WriteMode::Deduplicate)),
        new("backlog, three replicas, strict_order", &[Part::WriteModes], strict),
    ]
}

fn objects(options: &Options, network: Network) -> Vec<Workload> {
    let new = |name: &str, part, objects| Workload::new(options, name, &[part], Work::Objects(objects));
    let of = |count, size| Objects { count: network.share(count), size, is_hashed: false };
    let once = |workload| Workload { rounds: options.link_repetitions(), ..workload };
    let large = of(1, network.share(options.object_size()));
    let large_name = format!("one object of {} MiB", large.size >> 20);
    let many_name = format!("{} objects of 10 KiB, in memory", options.many());
    let targets = [(Link, 0.85), (SlowLink, 0.97)];
    vec![
        new("objects of 1 MiB", Part::Photos, of(options.photos(), 1 << 20)).headline(&targets),
        new("objects of 20 MiB", Part::Medium, of(options.medium(), 20 << 20)).headline(&targets),
        new(&large_name, Part::Large, large).headline(&targets),
        new(&format!("{large_name}, already hashed"), Part::Hashed, Objects { is_hashed: true, ..large }),
        new("objects of 10 KiB", Part::Small, of(options.objects(), SMALL as u64)),
        once(new("one object of 20 GiB", Part::Huge, of(1, 20 << 30))),
        once(Workload::new(options, &many_name, &[Part::Many], Work::Many(options.many()))),
    ]
}

fn writes(options: &Options) -> Vec<Workload> {
    let new = |name: &str, part, writes| Workload::new(options, name, &[part], Work::Writes(writes));
    let single = Writes { api: Api::Nats, are_updates: false, in_flight: 256, count: options.messages().div_ceil(25) };
    let batches = Writes { api: Api::Batch, ..single };
    let mut all = vec![
        new("collection writes, single", Part::CollectionWrites, single).headline(&[(Loopback, 0.15)]),
        new("collection writes, in batches", Part::CollectionBatches, batches).headline(&[(Loopback, 0.3)]),
    ];
    let others = [
        ("collection writes, 32 in flight", Writes { in_flight: 32, ..single }),
        ("collection writes over HTTP", Writes { api: Api::Http, ..single }),
        ("collection updates, single", Writes { are_updates: true, ..single }),
        ("collection updates, in batches", Writes { are_updates: true, ..batches }),
    ];
    all.extend(others.map(|(name, writes)| new(name, Part::Collections, writes)));
    all
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    /// How many workloads run over the link, the slow link and loopback.
    fn counts(arguments: &str) -> [usize; 3] {
        let options = Options::parse_from(arguments.split(' '));
        Network::ALL.map(|network| selected(&options, network).len())
    }

    #[test]
    fn the_headline_runs_where_it_has_targets() {
        assert_eq!(counts("bench --only headline"), [12, 8, 2]);
        assert_eq!(counts("bench --only headline --over link"), [12, 0, 0]);
        assert_eq!(counts("bench --only headline --over loopback"), [0, 0, 14]);
        assert_eq!(counts("bench --only replicas"), [2, 2, 1]);
        assert_eq!(counts("bench --only latency"), [0, 0, 0]);
    }

    #[test]
    fn a_comparison_defaults_to_the_headline_on_loopback() {
        assert_eq!(counts("bench --compare /bin/sh"), [0, 0, 14]);
        assert_eq!(counts("bench --compare /bin/sh --only backlog --over link"), [1, 0, 0]);
    }
}
