//! Writes at sites that have not learned of an erasure, compared with a model that knows only who had seen what.

use std::collections::BTreeSet;

use fastrand::Rng;
use rhio_crdt::*;
use serde_json::{Value, json};

use crate::erasure::settle_all;
use crate::site::*;

#[derive(Clone, Debug, PartialEq)]
enum Action {
    /// Adds a bit of its own to the counter, so that the total shows which adds count.
    Count(u64),
    ResetCounter,
    Tag(u64),
    Untag(Vec<u64>),
    ClearTags,
    Delete,
}

impl Action {
    fn random(random: &mut Rng, step: usize) -> Self {
        match random.u8(..16) {
            0..=3 => Self::Count(1 << step),
            4..=6 => Self::ResetCounter,
            7..=10 => Self::Tag(random.u64(..4)),
            11..=13 => Self::Untag((0..4).filter(|_| random.bool()).collect()),
            14 => Self::ClearTags,
            _ => Self::Delete,
        }
    }

    fn write(&self) -> Write {
        match self {
            Self::Count(bit) => add(json!({ "counter": bit })),
            Self::ResetCounter => patch(json!({ "counter": 0 })),
            Self::Tag(tag) => add(json!({ "union": [tag] })),
            Self::Untag(tags) => remove(json!({ "union": tags })),
            Self::ClearTags => patch(json!({ "union": null })),
            Self::Delete => delete(),
        }
    }

    fn undoes(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Untag(tags), Self::Tag(tag)) => tags.contains(tag),
            (Self::ResetCounter, Self::Count(_)) | (Self::ClearTags, Self::Tag(_)) | (Self::Delete, _) => true,
            _ => false,
        }
    }
}

/// An acknowledged write.
#[derive(Debug)]
struct Event {
    action: Action,
    author: usize,
    time: u64,
    /// The events that its site had made, or could read.
    read: BTreeSet<usize>,
    /// The events that happened before it. Those that it could not read may count as concurrent.
    past: BTreeSet<usize>,
}

/// Whether an event must count in the end; `None` if either is right.
fn must_count(events: &[Event], index: usize, erased_at: u64) -> Option<bool> {
    let undoing = || events.iter().filter(|later| later.action.undoes(&events[index].action));
    if events[index].time <= erased_at || undoing().any(|later| later.read.contains(&index)) {
        Some(false)
    } else {
        undoing().all(|later| !later.past.contains(&index)).then_some(true)
    }
}

/// Sites that exchange whole logs in pairs, and erase, reissue and purge at any time.
fn run(seed: u64) -> ([Site; 4], Vec<Event>) {
    let mut random = Rng::with_seed(seed);
    let mut sites = sites::<4>();
    let mut events = Vec::<Event>::new();
    let mut known: [BTreeSet<usize>; 4] = Default::default();
    let mut clock = NOW;
    // The first site is mostly away, so that its erasures stay unknown for long.
    sites[0].write(put(json!({})));
    let first = sites[0].clone();
    sites.iter_mut().for_each(|site| site.pull(&first));
    for step in 0..60 {
        clock += 1000;
        let here = if step == 3 { 0 } else { random.usize(..4) };
        sites[here].clock = clock + random.u64(..3000);
        match random.u8(..40) {
            choice if choice == 0 || step == 3 => _ = sites[here].write(erase()),
            0..=19 => {
                let action = Action::random(&mut random, step);
                let Ok(Some(delta)) = sites[here].try_write(&action.write()) else { continue };
                let is_readable = |event: &Event| {
                    let mut current = sites[here].log.iter().filter(|stored| stored.epoch == delta.epoch);
                    let author = sites[event.author].next.author;
                    event.author == here
                        || current.any(|stored| stored.id.author == author && stored.time == event.time)
                };
                let read = known[here].iter().copied().filter(|index| is_readable(&events[*index])).collect();
                events.push(Event { action, author: here, time: delta.time, read, past: known[here].clone() });
                known[here].insert(events.len() - 1);
            }
            20..=35 => {
                let from = random.usize(usize::from(step < 25)..4);
                let other = sites[from].clone();
                sites[here].pull(&other);
                known[here] = &known[here] | &known[from];
            }
            _ => _ = sites[here].purge(),
        }
    }
    settle_all(&mut sites);
    (sites, events)
}

#[test]
fn late_writes_keep_their_order_among_each_other_and_before_new_writes() {
    let mut kept = 0;
    let mut undone = 0;
    let mut undecided = 0;
    for seed in 0..200 {
        let (sites, events) = run(seed);
        sites.iter().for_each(|site| assert_same_views(site, &sites[0]));
        let view = sites[0].read();
        let erased_at = sites[0].state.epoch();
        let total = view["counter"].as_u64().unwrap_or(0);
        let tags: Vec<_> = view["union"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
        let mut possible_total = 0;
        let mut possible_tags = Vec::new();
        for (index, event) in events.iter().enumerate() {
            let verdict = must_count(&events, index, erased_at);
            let counts = match event.action {
                Action::Count(bit) => total & bit != 0,
                Action::Tag(tag) => tags.contains(&tag),
                _ => continue,
            };
            assert!(counts || verdict != Some(true), "seed {seed}: {view} lacks event {index}, {event:?}");
            match event.action {
                Action::Count(bit) if verdict != Some(false) => possible_total |= bit,
                Action::Tag(tag) if verdict != Some(false) => possible_tags.push(tag),
                _ => {}
            }
            match verdict {
                Some(true) => kept += 1,
                Some(false) => undone += usize::from(event.time > erased_at),
                None => undecided += 1,
            }
        }
        assert!(view["counter"].is_null() || view["counter"].is_u64(), "seed {seed}: {view}");
        assert_eq!(total & !possible_total, 0, "seed {seed}: {view} has an add that was undone");
        assert!(tags.iter().all(|tag| possible_tags.contains(tag)), "seed {seed}: {view} has a tag that was undone");
    }
    assert!(kept > 300 && undone > 300 && undecided < undone / 4, "{kept} kept, {undone} undone, {undecided} either");
}

/// `a` erases, `c` adds, and `b` undoes that. `b` has purged when it returns.
fn undone_unaware() -> [Site; 3] {
    let [mut a, mut b, mut c] = sites();
    c.write(add(json!({ "counter": 987_654, "union": ["secret"] })));
    a.pull(&c);
    a.write(erase());
    c.clock = a.clock + HOUR;
    c.write(add(json!({ "counter": 5, "union": ["admin"] })));
    b.pull(&c);
    b.write(Write { properties: object(json!({ "counter": 0 })), ..remove(json!({ "union": ["admin", "secret"] })) });
    b.pull(&a);
    b.purge();
    let stored = json!(b.log).to_string();
    assert!(!stored.contains("secret") && !stored.contains("98765"), "{stored}");
    [a, b, c]
}

#[test]
fn a_second_erasure_keeps_the_order_of_reissued_writes() {
    let [mut a, mut b, c] = undone_unaware();
    a.clock += 1000;
    a.write(erase());
    b.pull(&a);
    b.purge();
    let mut sites = [a, b, c];
    settle_all(&mut sites);
    assert_eq!(sites[0].read(), json!({ "counter": 0, "union": [] }));
}

#[test]
fn a_reset_of_adds_that_are_never_reissued_spares_later_ones() {
    let [a, b, c] = undone_unaware();
    let mut emptied = Site { clock: c.clock + HOUR, next: DeltaId { session: 9, n: 1, ..c.next }, ..Site::new(3) };
    emptied.pull(&b);
    emptied.write(add(json!({ "counter": 3 })));
    let mut sites = [a, b, emptied];
    settle_all(&mut sites);
    assert_eq!(sites[0].read()["counter"], 3);
}

#[test]
fn an_erasure_wins_over_the_values_that_a_late_put_leaves_unchanged() {
    let [mut a, mut b] = sites();
    a.write(put(json!({ "name": "Ada", "city": "London", "plan": "free" })));
    b.pull(&a);
    a.write(erase());
    b.clock = a.clock + HOUR;
    b.write(put(json!({ "name": "Ada", "city": "London", "plan": "paid" })));
    b.write(patch(json!({ "city": "London" })));
    let mut sites = [a, b];
    settle_all(&mut sites);
    assert_eq!(sites[0].read(), json!({ "city": "London", "plan": "paid" }));
    assert!(sites.iter().all(|site| !json!(site.log).to_string().contains("Ada")));
}
