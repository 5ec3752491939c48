//! A seeded site moves to its standby. The application then gets what it gets from a server on which it never moved,
//! except from the items that a refusal has named. `RHIO_SITE_SEED` replays a seed.

mod application;
mod changes;
mod client;
mod generator;
mod history;
mod operator;
mod plan;
mod settings;
mod worker;

use std::collections::BTreeSet;
use std::time::Duration;

use common::{dice, finish, start};
use testkit::{Cluster, LogEvent, NatsOptions, NatsServer};

use client::Client;
use history::Servers;
use plan::{Class, Fate, Outage, Phase, Plan, Standby, Step};

use crate::mirrors::crashes;
use crate::mirrors::sites::leaf_site;

const SEED: &str = "RHIO_SITE_SEED";

/// Two sites and the reference, after a plan's history.
struct Deployment {
    primary: Cluster,
    standby: Cluster,
    servers: Servers,
    _reference: NatsServer,
}

impl Deployment {
    async fn with_history(plan: &Plan) -> Self {
        let site = async |name| match plan.standby {
            Standby::Copies => Cluster::new(name).await,
            Standby::Mirrors => leaf_site(name, NatsOptions::new()).await,
        };
        let (mut primary, mut standby, reference) =
            tokio::join!(site("berlin"), site("hamburg"), NatsServer::start(NatsOptions::new()));
        operator::configure(&mut primary, &standby, plan);
        operator::configure(&mut standby, &primary, plan);
        expect_warnings(&mut primary, plan);
        expect_warnings(&mut standby, plan);
        let servers = Servers {
            primary: Client::connect(&primary.nats).await,
            standby: Client::connect(&standby.nats).await,
            reference: Client::connect(&reference).await,
        };
        start(&mut primary, &mut standby).await;
        for phase in [Phase::Setup, Phase::Online] {
            history::play(plan, phase, &servers).await;
            history::wait_for_standby(plan, phase, &servers).await;
        }
        match plan.outage {
            Outage::None => history::play(plan, Phase::Outage, &servers).await,
            Outage::Stopped => {
                standby.rhio.terminate().await;
                history::play(plan, Phase::Outage, &servers).await;
                standby.start().await;
            }
            Outage::Paused => {
                standby.rhio.cli_ok(&["pause", "all"]).await;
                history::play(plan, Phase::Outage, &servers).await;
                standby.rhio.cli_ok(&["resume", "all"]).await;
            }
        }
        history::wait_for_standby(plan, Phase::Outage, &servers).await;
        Self { primary, standby, servers, _reference: reference }
    }
}

/// Allows warnings about unusual items, and those of a slow or refused move.
fn expect_warnings(site: &mut Cluster, plan: &Plan) {
    site.rhio.allow_events(["consumers-behind", "consumers-not-active", "standby-incomplete"]);
    for item in &plan.items {
        let unusual = item.consumers.iter().filter(|consumer| consumer.class != Class::Ordinary);
        let names = unusual.map(|consumer| &consumer.name).chain((item.class != Class::Ordinary).then_some(&item.id));
        site.rhio.allow_events(names.map(|name| LogEvent::containing(name.clone().leak())));
    }
}

fn assert_none(failures: &[String], seed: u64) {
    assert!(failures.is_empty(), "{}\n{} failures with {SEED}={seed}", failures.join("\n"), failures.len());
}

async fn move_ordinary_site(seed: u64) {
    let plan = generator::ordinary_site(seed);
    println!("{SEED}={seed}, outage: {:?}", plan.outage);
    let Deployment { primary, standby, servers, _reference } = Deployment::with_history(&plan).await;
    let mut from = (&primary, &servers.primary);
    let mut to = (&standby, &servers.standby);
    for first_number in [10_000, 20_000] {
        let moved = operator::planned_move(from.0, to.0, operator::DEFAULT_TIMEOUT).await;
        assert_eq!(moved, Ok(()), "{SEED}={seed}");
        let active = operator::active_consumers(&plan, from.1).await;
        let mut failures = application::differences(&plan, to.1, &servers.reference, first_number).await;
        failures.extend(active.iter().map(|name| format!("{name} is still active at the old site")));
        assert_none(&failures, seed);
        std::mem::swap(&mut from, &mut to);
    }
    finish(primary, standby).await;
}

async fn move_full_site(seed: u64) {
    let mut plan = generator::full_site(seed);
    println!("{SEED}={seed}, outage: {:?}", plan.outage);
    assert_has_every_field(&plan);
    for (index, item) in plan.items.iter().enumerate() {
        println!("{} ({:?})\n{}", item.stream(), item.class, plan.describe(index));
    }
    let Deployment { mut primary, mut standby, servers, _reference } = Deployment::with_history(&plan).await;
    let mut failures = operator::move_what_can_move(&mut primary, &mut standby, &mut plan, &servers).await;
    failures.extend(application::differences(&plan, &servers.standby, &servers.reference, 10_000).await);
    for fate in [Fate::Used, Fate::Refused] {
        let items = plan.items.iter().filter(|item| item.class != Class::Ordinary && item.fate == fate);
        let names: Vec<_> = items.map(|item| item.stream()).collect();
        println!("{fate:?}: {names:?}");
        failures.extend(names.is_empty().then(|| format!("no unusual item is {fate:?}")));
    }
    assert_none(&failures, seed);
    finish(primary, standby).await;
}

/// Moves a full site of mirrors there and back.
async fn move_mirrored_site(seed: u64) {
    let mut plan = Plan { standby: Standby::Mirrors, ..generator::full_site(seed) };
    println!("{SEED}={seed}, outage: {:?}", plan.outage);
    let Deployment { mut primary, mut standby, mut servers, _reference } = Deployment::with_history(&plan).await;
    for first_number in [10_000, 20_000] {
        let mut failures = operator::move_what_can_move(&mut primary, &mut standby, &mut plan, &servers).await;
        failures.extend(application::differences(&plan, &servers.standby, &servers.reference, first_number).await);
        failures.extend(undocumented_refusals(&plan));
        assert_none(&failures, seed);
        std::mem::swap(&mut primary, &mut standby);
        std::mem::swap(&mut servers.primary, &mut servers.standby);
    }
    finish(primary, standby).await;
}

/// The first move leaves out what is refused. The move back meets an operator's mistakes, and a crash at every step.
async fn move_mirrored_site_through_faults(seed: u64) {
    let mut plan = Plan { standby: Standby::Mirrors, ..generator::full_site(seed) };
    println!("{SEED}={seed}, outage: {:?}", plan.outage);
    let Deployment { mut primary, mut standby, servers, _reference } = Deployment::with_history(&plan).await;
    let mut failures = operator::move_what_can_move(&mut primary, &mut standby, &mut plan, &servers).await;
    for site in [&mut primary, &mut standby] {
        site.rhio.allow_events(crashes::WARNINGS);
        site.rhio.allow_event("sites-both-active");
    }
    operator::make_mistakes(&standby, &primary).await;
    crashes::move_site(&mut standby, &mut primary, Duration::from_secs(15)).await;
    crashes::become_standby(&mut standby).await;
    operator::await_ready(&standby).await;
    failures.extend(application::differences(&plan, &servers.primary, &servers.reference, 10_000).await);
    assert_none(&failures, seed);
    finish(primary, standby).await;
}

/// What was given up, although the runbook's table does not list it.
fn undocumented_refusals(plan: &Plan) -> Vec<String> {
    let mut failures = Vec::new();
    for (index, item) in plan.items.iter().enumerate() {
        let has_step =
            |is_it: fn(&Step) -> bool| plan.events.iter().any(|event| event.item == index && is_it(&event.step));
        let has = |field: &str| item.config.get(field).is_some();
        let is_listed = ["allow_msg_counter", "mirror", "allow_msg_schedules"].into_iter().any(has)
            || has("sources") && (has("max_msgs_per_subject") || has("allow_rollup_hdrs"))
            || has_step(|step| matches!(step, Step::Delete));
        let is_listed_consumer = |config: &serde_json::Value| {
            ["new", "last", "last_per_subject"].iter().any(|policy| config["deliver_policy"] == *policy)
                // These two leave messages unacknowledged.
                || config["ack_policy"] == "flow_control"
                || has_step(|step| matches!(step, Step::Nak(_)))
        };
        let refused: Vec<_> = item.consumers.iter().filter(|consumer| consumer.fate == Fate::Refused).collect();
        if item.fate == Fate::Refused && !is_listed || !refused.iter().all(|it| is_listed_consumer(&it.config)) {
            failures.push(format!("{} or one of {refused:?} was refused:\n{}", item.stream(), plan.describe(index)));
        }
    }
    failures
}

fn assert_has_every_field(plan: &Plan) {
    let mut of_streams = BTreeSet::new();
    let mut of_consumers = BTreeSet::new();
    for event in &plan.events {
        match &event.step {
            Step::Create(config) | Step::Update(config) => of_streams.extend(settings::fields(config)),
            Step::DeclareConsumer(config) => of_consumers.extend(settings::fields(config)),
            _ => {}
        }
    }
    assert_eq!(of_streams, settings::STREAM_FIELDS.split(' ').collect::<BTreeSet<_>>());
    assert_eq!(of_consumers, settings::CONSUMER_FIELDS.split(' ').collect::<BTreeSet<_>>());
}

#[tokio::test]
async fn an_ordinary_site_moves_there_and_back() {
    move_ordinary_site(dice::number(SEED).unwrap_or(1)).await;
}

#[tokio::test]
async fn an_application_gets_the_same_after_a_move_unless_it_is_refused() {
    move_full_site(dice::number(SEED).unwrap_or(1)).await;
}

#[tokio::test]
async fn a_site_of_mirrors_moves_there_and_back_with_only_the_documented_refusals() {
    move_mirrored_site(dice::number(SEED).unwrap_or(1)).await;
}

mod release {
    use super::*;

    fn seeds() -> Vec<u64> {
        let first = dice::fresh();
        dice::number(SEED).map_or_else(|| (first..first + 10).collect(), |seed| vec![seed])
    }

    #[tokio::test]
    #[ignore = "slow: make test-release"]
    async fn many_ordinary_sites_move_there_and_back() {
        for seed in seeds() {
            move_ordinary_site(seed).await;
        }
    }

    #[tokio::test]
    #[ignore = "slow: make test-release"]
    async fn many_sites_of_mirrors_move_there_and_back() {
        for seed in seeds().into_iter().take(5) {
            move_mirrored_site(seed).await;
        }
    }

    #[tokio::test]
    #[ignore = "slow: make test-release"]
    async fn a_site_of_mirrors_moves_through_mistakes_and_crashes() {
        move_mirrored_site_through_faults(dice::number(SEED).unwrap_or_else(dice::fresh)).await;
    }

    #[tokio::test]
    #[ignore = "slow: make test-release"]
    async fn many_full_sites_move_or_are_refused() {
        for seed in seeds() {
            move_full_site(seed).await;
        }
    }
}
