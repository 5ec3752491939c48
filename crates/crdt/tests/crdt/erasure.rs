//! Erasure, with sites that purge their logs as the engine does.

use std::collections::BTreeMap;

use fastrand::Rng;
use rhio_crdt::*;
use serde_json::{Value, json};

use crate::site::*;

/// Exchanges and purges until nothing changes, and returns the view.
fn settle(a: &mut Site, b: &mut Site) -> Value {
    loop {
        let view = sync(a, b);
        if !(a.purge() | b.purge()) {
            return view;
        }
    }
}

/// The same for any number of sites.
pub fn settle_all<const N: usize>(sites: &mut [Site; N]) {
    for round in 0.. {
        assert!(round < 8, "the sites keep writing");
        for (here, from) in (0..N).flat_map(|here| (0..N).map(move |from| (here, from))) {
            let other = sites[from].clone();
            sites[here].pull(&other);
        }
        if !sites.each_mut().map(Site::purge).contains(&true) && sites.iter().all(|site| site.seen == sites[0].seen) {
            break;
        }
    }
}

#[test]
fn an_erasure_covers_unseen_earlier_writes_and_not_later_ones() {
    // The clock of `a` is an hour ahead.
    let [mut a, mut b] = sites();
    assert_eq!(a.refusal(erase()).0, 404);
    let visit = keyed("visit", add(json!({ "counter": 1 })));
    b.write(visit.clone());
    a.pull(&b);
    b.write(patch(json!({ "email": "ada@example.org" })));
    a.write(erase());
    a.write(patch(json!({ "name": "Bob" })));
    assert!(!a.state.is_confirmed_by(&public_key(1)));
    assert_eq!(settle(&mut a, &mut b), json!({ "name": "Bob" }));
    assert!(a.state.is_confirmed_by(&public_key(1)) && a.state.is_confirmed_by(&public_key(2)));
    b.write(visit);
    assert_eq!(sync(&mut a, &mut b), json!({ "name": "Bob", "counter": 1 }));
    a.write(delete());
    a.write(erase());
    assert!(settle(&mut a, &mut b).is_null());
}

#[test]
fn writes_after_an_erasure_survive_once_at_a_site_that_had_not_learned_of_it() {
    let [mut a, mut b] = sites();
    b.write(put(json!({ "email": "secret", "union": ["secret"], "city": "London" })));
    b.write(add(json!({ "counter": 987_654 })));
    sync(&mut a, &mut b);
    b.write(erase());
    b.write(patch(json!({ "name": "Bob" })));
    let visit = keyed("visit", add(json!({ "counter": 1, "union": ["x", "y"] })));
    a.write(add(json!({ "counter": 5 })));
    a.write(patch(json!({ "counter": 10, "city": "Paris" })));
    a.write(visit.clone());
    a.write(remove(json!({ "union": ["secret", "x"] })));
    let backup = a.log.clone();
    let expected = json!({ "name": "Bob", "city": "Paris", "counter": 11, "union": ["y"] });
    assert_eq!(settle(&mut a, &mut b), expected);
    let stored = json!([&a.log, &b.log]).to_string();
    assert!(["secret", "London", "987654000"].iter().all(|value| !stored.contains(value)), "{stored}");

    // Neither the client's retry nor a restored copy counts again.
    assert!(matches!(a.state.find_key(&visit.key(&public_key(1), a.state.epoch()).unwrap()), KeyLookup::Same(_)));
    backup.iter().for_each(|delta| _ = a.receive(delta));
    assert_eq!(settle(&mut a, &mut b), expected);
}

fn any_write(random: &mut Rng, secret: &str) -> Write {
    let write = match random.u8(..14) {
        0 => erase(),
        1 => delete(),
        2..=3 => put(json!({ "lww": secret, "union": [secret, 1], "counter": random.u8(..) })),
        4..=5 => patch(json!({ "all": secret, "lww": null })),
        6..=9 => add(json!({ "union": [secret, random.u8(..3)], "counter": 1 })),
        _ => remove(json!({ "union": [random.u8(..3)] })),
    };
    if random.bool() { keyed(&random.u64(..).to_string(), write) } else { write }
}

/// Single deltas arrive late, twice and out of order, partitions come and go, and sites purge and rebuild at any time.
#[test]
fn sites_converge_and_keep_no_erased_value_under_reordering_and_partitions() {
    let (mut erased_secrets, mut kept_secrets) = (0, 0);
    for seed in 0..150 {
        println!("seed {seed}");
        let (mut random, mut sites) = (Rng::with_seed(seed), sites::<4>());
        let (mut in_transit, mut secrets, mut sides) = (Vec::new(), BTreeMap::new(), [false; 4]);
        for step in 0..random.usize(10..120) {
            let (here, from) = (random.usize(..4), random.usize(..4));
            let other = sites[from].log.clone();
            let site = &mut sites[here];
            site.clock += random.u64(..HOUR / 8);
            match random.u8(..16) {
                0..=5 => {
                    let secret = format!("secret-{step}-");
                    if let Ok(Some(delta)) = site.try_write(&any_write(&mut random, &secret)) {
                        secrets.extend(json!(delta).to_string().contains(&secret).then_some((secret, delta.time)));
                        in_transit.push(delta);
                    }
                }
                6..=8 => random.choice(&in_transit).into_iter().for_each(|delta| _ = site.receive(delta)),
                9..=11 if sides[here] == sides[from] => {
                    other.iter().filter(|_| random.u8(..4) > 0).for_each(|delta| _ = site.receive(delta));
                }
                12..=13 => _ = site.purge(),
                14 => site.rebuild(),
                _ => sides = sides.map(|_| random.bool()),
            }
            site.state = EntityState::decode(&site.state.encode()).unwrap();
        }
        settle_all(&mut sites);
        let reference = sites[0].clone();
        let epoch = reference.state.epoch();
        for site in &mut sites {
            site.rebuild();
            assert_same_views(site, &reference);
            assert_eq!(site.seen, reference.seen, "anti-entropy would search for purged deltas");
            assert!(epoch == 0 || (1..=4).all(|member| site.state.is_confirmed_by(&public_key(member))));
            let stored = json!(site.log).to_string() + &String::from_utf8_lossy(&site.state.encode());
            for (secret, time) in &secrets {
                assert_eq!(stored.contains(secret), *time > epoch, "{secret}");
                *if *time > epoch { &mut kept_secrets } else { &mut erased_secrets } += 1;
            }
        }
    }
    assert!(erased_secrets > 1000 && kept_secrets > 1000, "{erased_secrets} erased and {kept_secrets} kept");
}
