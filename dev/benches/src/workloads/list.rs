//! The throughput workloads, and the ratio to its baseline that each should reach.

use super::messages::{Messages, Phase};
use super::objects::Objects;
use crate::blobs::SMALL;
use crate::collections::{Api, Writes};
use crate::load::Shape;
use crate::options::{Network, Options, Part};
use crate::pair::{Topology, WriteMode};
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
    loopback_target: Option<f64>,
    link_target: Option<f64>,
}

impl Workload {
    fn new(options: &Options, name: &str, parts: &[Part], work: Work) -> Self {
        let rounds = options.repetitions();
        Self { name: name.to_owned(), work, rounds, parts: parts.to_vec(), loopback_target: None, link_target: None }
    }

    /// Makes it part of the headline, with these targets.
    fn headline(mut self, loopback_target: f64, link_target: Option<f64>) -> Self {
        self.parts.push(Part::Headline);
        Self { loopback_target: Some(loopback_target), link_target, ..self }
    }

    pub fn target(&self, network: Network) -> Option<f64> {
        match network {
            Network::Link => self.link_target,
            Network::Loopback => self.loopback_target,
        }
    }
}

/// The workloads to measure over a network. Unless `--over` asks for it, the link gets only those with a target there.
pub fn selected(options: &Options, network: Network) -> Vec<Workload> {
    let mut all = [messages(options), objects(options), writes(options)].concat();
    all.retain(|workload| workload.parts.iter().any(|part| options.wants(*part)));
    all.retain(|workload| match (network, options.over) {
        (Network::Loopback, over) => over != Some(Network::Link),
        (Network::Link, Some(over)) => {
            over == Network::Link && !matches!(workload.work, Work::Writes(_) | Work::Many(_))
        }
        (Network::Link, None) => options.compare.is_none() && workload.link_target.is_some(),
    });
    all
}

fn messages(options: &Options) -> Vec<Workload> {
    let new = |name, parts: &[Part], messages| Workload::new(options, name, parts, Work::Messages(messages));
    let count = options.messages();
    let backlog = Messages { topology: Topology::Single, shape: options.shape(), count, phase: Phase::Backlog };
    let live = Messages { phase: Phase::Live, ..backlog };
    let shape = Shape::default();
    let many = Messages { shape: Shape { publications: 100, ..shape }, ..live };
    let large = Messages { shape: Shape { size: 1_000_000, ..shape }, count: count.div_ceil(1_000), ..live };
    let replicated = |mode| Messages { topology: Topology::Clustered(mode), shape, ..backlog };
    let batched = replicated(WriteMode::AllowBatched);
    let unbatched = replicated(WriteMode::Default);
    let strict = Messages { count: count.div_ceil(100), ..replicated(WriteMode::StrictOrder) };
    vec![
        new("backlog, one server", &[Part::Backlog, Part::CatchUp], backlog).headline(1.15, Some(1.3)),
        new("live, one server", &[Part::Live], live).headline(0.92, Some(1.1)),
        new("backlog, three replicas, allow_batched", &[Part::ReplicasBatched, Part::WriteModes], batched)
            .headline(0.85, Some(1.0)),
        new("backlog, three replicas, default", &[Part::ReplicasDefault, Part::WriteModes], unbatched)
            .headline(0.65, Some(0.8)),
        new("100 publications", &[Part::Publications], many).headline(0.8, Some(1.0)),
        new("1 MB messages", &[Part::LargeMessages], large).headline(0.7, Some(1.0)),
        new("backlog, already signed", &[Part::CatchUp], Messages { phase: Phase::SignedBacklog, ..backlog }),
        new("live, three replicas, allow_batched", &[Part::Replicas], Messages { phase: Phase::Live, ..batched }),
        new("backlog, three replicas, exclusive", &[Part::WriteModes], replicated(WriteMode::Exclusive)),
        new("backlog, three replicas, deduplicate", &[Part::WriteModes], replicated(WriteMode::Deduplicate)),
        new("backlog, three replicas, strict_order", &[Part::WriteModes], strict),
    ]
}

fn objects(options: &Options) -> Vec<Workload> {
    let new = |name: &str, part, objects| Workload::new(options, name, &[part], Work::Objects(objects));
    let of = |count, size| Objects { count, size, is_hashed: false };
    let once = |workload| Workload { rounds: options.link_repetitions(), ..workload };
    let large = of(1, options.object_size());
    let large_name = format!("one object of {} MiB", large.size >> 20);
    let many_name = format!("{} objects of 10 KiB, in memory", options.many());
    vec![
        new("objects of 1 MiB", Part::Photos, of(options.photos(), 1 << 20)).headline(0.9, Some(1.0)),
        new("objects of 20 MiB", Part::Medium, of(options.medium(), 20 << 20)).headline(0.9, Some(1.0)),
        new(&large_name, Part::Large, large).headline(0.9, Some(1.0)),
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
        new("collection writes, single", Part::CollectionWrites, single).headline(0.15, None),
        new("collection writes, in batches", Part::CollectionBatches, batches).headline(0.3, None),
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

    /// How many workloads run over the link and on loopback.
    fn counts(arguments: &str) -> [usize; 2] {
        let options = Options::parse_from(arguments.split(' '));
        [Network::Link, Network::Loopback].map(|network| selected(&options, network).len())
    }

    #[test]
    fn the_headline_runs_on_both_networks_except_for_collections() {
        assert_eq!(counts("bench --only headline"), [9, 11]);
        assert_eq!(counts("bench --only headline --over link"), [9, 0]);
        assert_eq!(counts("bench --only replicas"), [2, 3]);
        assert_eq!(counts("bench --only latency"), [0, 0]);
    }

    #[test]
    fn a_comparison_defaults_to_the_headline_on_loopback() {
        assert_eq!(counts("bench --compare /bin/sh"), [0, 11]);
        assert_eq!(counts("bench --compare /bin/sh --only backlog --over link"), [1, 0]);
    }
}
