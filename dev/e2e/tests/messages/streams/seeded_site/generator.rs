//! Draws a site and its history from a seed. Every site has each of its settings and changes at least once.

use common::dice::Dice;
use serde_json::{Value, json};

use super::changes::{Change, SCENARIOS, Scenario};
use super::plan::{Class, Consumer, Event, Fate, Item, KEYS, Kind, Outage, PHASES, Phase, Plan, Standby, Step};
use super::settings::{self, combinations, merge, parse, shuffled, vary};

const UNUSUAL: Class = Class::UnusualFrom(Phase::Setup);

/// A site of which everything must move.
pub fn ordinary_site(seed: u64) -> Plan {
    let mut generator = Generator::new(seed);
    generator.add_ordinary_items(&[]);
    generator.plan
}

/// An ordinary site, and every setting and change that allows a refusal.
pub fn full_site(seed: u64) -> Plan {
    let mut generator = Generator::new(seed);
    generator.add_ordinary_items(settings::UNUSUAL_CONSUMERS);
    for settings in shuffled(&mut generator.dice, settings::UNUSUAL_STREAMS) {
        generator.add_unusual_stream(settings);
    }
    for scenario in SCENARIOS {
        generator.add_scenario(scenario);
    }
    generator.plan
}

/// The stream that NATS clients create for this kind.
fn defaults(kind: Kind) -> Value {
    match kind {
        Kind::Stream => json!({ "name": "SELF", "subjects": ["SELF.*"] }),
        Kind::KvBucket => json!({
            "name": "KV_SELF", "subjects": ["$KV.SELF.>"], "max_msgs_per_subject": 1, "discard": "new",
            "allow_rollup_hdrs": true, "deny_delete": true, "allow_direct": true,
        }),
        Kind::ObjectStore => json!({
            "name": "OBJ_SELF", "subjects": ["$O.SELF.C.>", "$O.SELF.M.>"], "discard": "new",
            "allow_rollup_hdrs": true, "allow_direct": true,
        }),
    }
}

fn substitute(settings: &Value, placeholder: &str, name: &str) -> Value {
    parse(&settings.to_string().replace(placeholder, name))
}

struct Generator {
    dice: Dice,
    plan: Plan,
    /// The phase of the next event.
    phase: Phase,
    writes: u64,
    consumers: usize,
}

impl Generator {
    fn new(seed: u64) -> Self {
        let mut dice = Dice(seed);
        let outage = [Outage::Stopped, Outage::Paused, Outage::None][dice.draw(3) as usize];
        let plan = Plan { items: Vec::new(), events: Vec::new(), outage, standby: Standby::Copies };
        Self { dice, plan, phase: Phase::Setup, writes: 0, consumers: 0 }
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.dice.draw(count) == 0
    }

    fn push(&mut self, item: usize, step: Step) {
        self.plan.events.push(Event { phase: self.phase, item, step });
    }

    fn add_ordinary_items(&mut self, unusual_consumers: &[&str]) {
        let streams = combinations(&mut self.dice, settings::ORDINARY_STREAMS, 4);
        let ordinary = combinations(&mut self.dice, settings::ORDINARY_CONSUMERS, 3);
        let unusual = shuffled(&mut self.dice, unusual_consumers);
        let ephemeral = shuffled(&mut self.dice, settings::EPHEMERAL_CONSUMERS);
        for (index, settings) in streams.iter().enumerate() {
            let share = |all: &[Value]| all.iter().skip(index).step_by(streams.len()).cloned().collect::<Vec<_>>();
            self.phase = if self.one_in(5) { Phase::Outage } else { Phase::Setup };
            let item = self.create(Kind::Stream, Class::Ordinary, settings);
            self.write(item);
            for settings in share(&ordinary) {
                self.add_consumer(item, Class::Ordinary, &settings);
            }
            for settings in share(&unusual) {
                self.add_consumer(item, UNUSUAL, &settings);
            }
            for settings in share(&ephemeral) {
                let config = substitute(&settings, "CONSUMER", &format!("watcher{item}"));
                self.push(item, Step::DeclareConsumer(config));
            }
            self.use_until_the_end(&[item]);
            if self.one_in(3) {
                self.add_subject(item);
            }
        }
        for (kind, choices) in [(Kind::KvBucket, settings::KV_BUCKETS), (Kind::ObjectStore, settings::OBJECT_STORES)] {
            for settings in combinations(&mut self.dice, choices, 4) {
                self.phase = Phase::Setup;
                let item = self.create(kind, Class::Ordinary, &settings);
                self.use_until_the_end(&[item]);
            }
        }
    }

    fn add_unusual_stream(&mut self, settings: Value) {
        self.phase = Phase::Setup;
        let settings = vary(&mut self.dice, settings, settings::ORDINARY_STREAMS);
        let text = settings.to_string();
        if text.contains("ORIGIN") {
            return self.add_derived_stream(&settings);
        }
        let target = text.contains("TARGET").then(|| self.create(Kind::Stream, UNUSUAL, &json!({})));
        let name = target.map(|target| self.plan.items[target].id.clone()).unwrap_or_default();
        let item = self.create(Kind::Stream, UNUSUAL, &substitute(&settings, "TARGET", &name));
        self.plan.items[item].feeds = target;
        let items: Vec<_> = [item].into_iter().chain(target).collect();
        for &item in &items {
            self.add_consumer(item, Class::Ordinary, &json!({}));
        }
        self.use_until_the_end(&items);
    }

    /// A mirror or a stream with sources, and its origin. A purge of the origin leaves it with data of its own.
    fn add_derived_stream(&mut self, settings: &Value) {
        let origin = self.create(Kind::Stream, Class::Ordinary, &json!({}));
        let settings = substitute(settings, "ORIGIN", &self.plan.items[origin].id);
        let item = self.create(Kind::Stream, UNUSUAL, &settings);
        self.plan.items[origin].feeds = Some(item);
        if self.one_in(2) {
            self.add_consumer(item, Class::Ordinary, &json!({}));
        }
        self.use_until_the_end(&[origin, item]);
        if self.one_in(3) {
            self.change(origin, Change::Purge("{}"));
        }
    }

    fn add_scenario(&mut self, scenario: &Scenario) {
        self.phase = Phase::Setup;
        let choices = if scenario.kind == Kind::Stream { settings::ORDINARY_STREAMS } else { settings::OBJECT_STORES };
        let settings = vary(&mut self.dice, parse(scenario.settings), choices);
        let item = self.create(scenario.kind, Class::Ordinary, &settings);
        if scenario.kind == Kind::Stream {
            self.add_consumer(item, Class::Ordinary, &json!({}));
        }
        self.write(item);
        self.consume(item);
        self.write(item);
        self.phase = if self.one_in(2) { Phase::Online } else { Phase::Outage };
        let keeps_backlog = matches!(scenario.change, Change::DeleteAtBothSites | Change::Nak);
        if !keeps_backlog && self.one_in(2) {
            self.write(item);
        }
        self.change(item, scenario.change);
        if self.plan.items[item].fate == Fate::Used && !self.one_in(3) {
            self.write_key(item, "b");
            if !keeps_backlog {
                self.consume(item);
            }
        }
    }

    fn create(&mut self, kind: Kind, class: Class, settings: &Value) -> usize {
        let index = self.plan.items.len();
        let id = format!("S{index:02}x");
        let mut config = substitute(&merge(defaults(kind), settings), "SELF", &id);
        // Clients leave an empty list out, and NATS takes the two forms for different configurations.
        config.as_object_mut().unwrap().retain(|_, value| *value != json!([]));
        self.push(index, Step::Create(config.clone()));
        self.plan.items.push(Item { id, kind, class, fate: Fate::Used, config, consumers: Vec::new(), feeds: None });
        index
    }

    fn add_consumer(&mut self, item: usize, class: Class, settings: &Value) {
        self.consumers += 1;
        let name = format!("C{:02}x", self.consumers);
        let config = merge(json!({ "durable_name": name, "ack_policy": "explicit" }), settings);
        let config = substitute(&substitute(&config, "CONSUMER", &name), "SELF", &self.plan.items[item].id);
        self.push(item, Step::DeclareConsumer(config.clone()));
        self.plan.items[item].consumers.push(Consumer { name, class, fate: Fate::Used, config });
    }

    fn add_subject(&mut self, item: usize) {
        let Item { id, config, .. } = &mut self.plan.items[item];
        config["subjects"].as_array_mut().unwrap().push(json!(format!("{id}.added.a")));
        let update = Step::Update(config.clone());
        self.push(item, update);
        self.write_key(item, "added.a");
    }

    fn use_until_the_end(&mut self, items: &[usize]) {
        let first = self.phase;
        for phase in PHASES.into_iter().filter(|phase| *phase >= first) {
            self.phase = phase;
            for &item in items {
                self.write(item);
                self.consume(item);
                self.write_or_remove_key(item);
            }
        }
    }

    fn write(&mut self, item: usize) {
        for key in KEYS {
            self.write_key(item, key);
        }
    }

    fn write_key(&mut self, item: usize, key: &'static str) {
        if self.plan.items[item].has_subjects() {
            self.writes += 1;
            self.push(item, Step::Write { key, number: self.writes });
        }
    }

    fn write_or_remove_key(&mut self, item: usize) {
        let key = KEYS[self.dice.draw(KEYS.len() as u64) as usize];
        match (self.plan.items[item].kind, self.dice.draw(3)) {
            (Kind::KvBucket, 0) => self.push(item, Step::PurgeKey(key)),
            (Kind::KvBucket | Kind::ObjectStore, 1) => self.push(item, Step::DeleteKey(key)),
            _ => self.write_key(item, key),
        }
    }

    fn consume(&mut self, item: usize) {
        // With that policy, NATS decides when messages are acknowledged, so a history could not be repeated.
        let consumers = self.plan.items[item].used_consumers().filter(|it| it.config["ack_policy"] != "flow_control");
        let names: Vec<_> = consumers.map(|consumer| consumer.name.clone()).collect();
        for consumer in names {
            let count = 1 + self.dice.draw(3) as usize;
            self.push(item, Step::Consume { consumer, count });
        }
    }

    fn change(&mut self, index: usize, change: Change) {
        let class = Class::UnusualFrom(self.phase);
        let item = &mut self.plan.items[index];
        let steps = change_consumer(item, change, class).unwrap_or_else(|| {
            item.class = class;
            change_item(item, change)
        });
        for step in steps {
            self.push(index, step);
        }
    }
}

/// `None` unless the change is to a consumer.
fn change_consumer(item: &mut Item, change: Change, class: Class) -> Option<Vec<Step>> {
    let consumer = item.consumers.first_mut()?;
    let name = consumer.name.clone();
    let steps = match change {
        Change::UpdateConsumer(settings) => {
            consumer.config = merge(consumer.config.take(), &parse(&settings.replace("SELF", &item.id)));
            vec![Step::DeclareConsumer(consumer.config.clone())]
        }
        Change::DeleteConsumer => {
            consumer.fate = Fate::Deleted;
            vec![Step::DeleteConsumer(name)]
        }
        Change::RecreateConsumer => vec![Step::DeleteConsumer(name), Step::DeclareConsumer(consumer.config.clone())],
        Change::Nak => vec![Step::Nak(name)],
        _ => return None,
    };
    consumer.class = class;
    Some(steps)
}

fn change_item(item: &mut Item, change: Change) -> Vec<Step> {
    match change {
        Change::Update(settings) => {
            item.config = merge(item.config.take(), &parse(&settings.replace("SELF", &item.id)));
            vec![Step::Update(item.config.clone())]
        }
        Change::Purge(request) => vec![Step::Purge(parse(&request.replace("SELF", &item.id)))],
        Change::DeleteMessage => vec![Step::DeleteSecondLastMessage],
        Change::DeleteAtBothSites => vec![Step::DeleteLastMessageOfCopy, Step::DeleteSecondLastMessage],
        Change::Compact => vec![Step::DeleteKey("a"), Step::Purge(json!({ "filter": format!("$KV.{}.a", item.id) }))],
        Change::Delete => {
            item.fate = Fate::Deleted;
            vec![Step::Delete]
        }
        Change::Recreate => {
            let consumers = item.consumers.iter().map(|consumer| Step::DeclareConsumer(consumer.config.clone()));
            [Step::Delete, Step::Create(item.config.clone())].into_iter().chain(consumers).collect()
        }
        other => panic!("{other:?} needs a consumer"),
    }
}
