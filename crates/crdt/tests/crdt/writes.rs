//! What a local write may do, and how it is refused.

use rhio_crdt::*;
use serde_json::{Value, json};

use crate::site::*;

#[test]
fn put_replaces_and_patch_merges() {
    let [mut site] = sites();
    assert_eq!(site.refusal(delete()).0, 404);
    site.write(Write::new(Op::Create, "e"));
    assert_eq!((site.read(), site.state.id()), (json!({}), "e"));
    assert_eq!(site.refusal(Write::new(Op::Create, "e")).0, 409);
    site.write(put(json!({ "a": 1, "b": 2, "c": null })));
    let delta = site.write(patch(json!({ "a": null, "c": null, "d": 4 })));
    assert_eq!(delta.removed().collect::<Vec<_>>(), ["a", "c"]);
    assert_eq!(site.read(), json!({ "b": 2, "d": 4 }));
    site.write(put(json!({ "d": 4, "sum": 1, "union": [2, 1] })));
    assert_eq!(site.read(), json!({ "d": 4, "sum": 1, "union": [1, 2] }));
    for unchanged in [
        put(json!({ "d": 4.0, "sum": 1.0, "union": [2, 1, 2] })),
        patch(json!({ "x": null })),
        add(json!({ "union": [] })),
    ] {
        assert_eq!(site.try_write(&unchanged), Ok(None));
    }
    site.write(Write {
        properties: object(json!({ "sum": null })),
        ..add(json!({ "sum": 0.1 + 0.2, "union": [1.0] }))
    });
    assert_eq!(site.read(), json!({ "d": 4, "sum": 0.3, "union": [1, 2] }));
}

/// The examples of RFC 7396, appendix A, as one property.
#[test]
fn a_merge_patch_keeps_the_siblings() {
    for [before, change, after] in [
        [json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})],
        [json!({"a": "b"}), json!({"b": "c"}), json!({"a": "b", "b": "c"})],
        [json!({"a": "b", "b": "c"}), json!({"a": null}), json!({"b": "c"})],
        [json!({"a": {"b": "c"}}), json!({"a": {"b": "d", "c": null}}), json!({"a": {"b": "d"}})],
        [json!({"a": [{"b": "c"}]}), json!({"a": [1]}), json!({"a": [1]})],
        [json!({"a": "b"}), json!(["c"]), json!(["c"])],
        [json!({"e": null}), json!({"a": 1}), json!({"e": null, "a": 1})],
        [json!([1, 2]), json!({"a": "b", "c": null}), json!({"a": "b"})],
        [json!({}), json!({"a": {"bb": {"ccc": null}}}), json!({"a": {"bb": {}}})],
    ] {
        let [mut site] = sites();
        site.write(put(json!({ "p": before, "gone": 1 })));
        site.write(Write { merge: true, ..patch(json!({ "p": change, "gone": null })) });
        assert_eq!(site.read(), json!({ "p": after }));
    }
}

#[test]
fn the_etag_changes_with_the_resolved_value() {
    let [mut a, mut b] = sites();
    a.write(put(json!({ "n": 1 })));
    b.write(put(json!({ "n": 2 })));
    sync(&mut a, &mut b);
    let under = |resolver| {
        let definition = Definition { resolvers: [("n".into(), resolver)].into(), ..definition() };
        (a.state.resolved(&definition), a.state.etag(&definition))
    };
    for (first, second) in Resolver::ALL.into_iter().flat_map(|first| Resolver::ALL.map(|second| (first, second))) {
        assert_eq!(under(first).0 == under(second).0, under(first).1 == under(second).1, "{first} and {second}");
    }
    // A 0.3 member has the same ETag.
    a.write(add(json!({ "sum": 1, "union": [1] })));
    assert_eq!(a.state.etag(&a.definition), a.state.version());
}

#[test]
fn preconditions_compare_the_version() {
    let [mut site] = sites();
    let if_match = |tag: &str| Write { if_match: Some(tag.into()), ..add(json!({ "sum": 1 })) };
    assert_eq!(site.refusal(if_match("*")).0, 412);
    assert_eq!(site.refusal(if_match(&site.state.version())).0, 412);
    site.write(Write { if_none_match: true, ..put(json!({})) });
    assert_eq!(site.refusal(Write { if_none_match: true, ..put(json!({})) }).0, 412);
    let stale = site.state.version();
    site.write(if_match(&stale));
    assert_eq!(site.refusal(if_match(&stale)).0, 412);
    assert_eq!(site.refusal(Write { if_match: Some(stale), ..delete() }).0, 412);
    site.write(if_match(&format!("\"other\", \"{}\"", site.state.version())));
    site.write(if_match("*"));
}

#[test]
fn the_state_lists_the_first_keys() {
    let [mut site] = sites();
    let author = site.next.author;
    let write = |key: usize, amount: Value| keyed(&key.to_string(), add(json!({ "sum": amount })));
    let find = |site: &Site, write: Write| site.state.find_key(&write.key(&author, 0).unwrap());
    let first = site.write(write(0, json!(1)));
    assert_eq!(find(&site, write(0, json!(1.0))), KeyLookup::Same(first.id));
    assert_eq!(find(&site, write(0, json!(2))), KeyLookup::Different);
    assert_eq!(find(&site, write(1, json!(1))), KeyLookup::Absent);
    assert_eq!(site.state.find_key(&write(0, json!(1)).key(&public_key(2), 0).unwrap()), KeyLookup::Absent);
    (1..=MAX_LISTED_KEYS).for_each(|key| _ = site.write(write(key, json!(1))));
    assert_eq!(find(&site, write(0, json!(1))), KeyLookup::Same(first.id));
    assert_eq!(find(&site, write(MAX_LISTED_KEYS, json!(1))), KeyLookup::Unknown);
}

#[test]
fn bad_input_is_refused_with_its_path() {
    let [mut site] = sites();
    let nested = |depth| (0..depth).fold(json!(1), |value, _| json!([value]));
    site.write(put(json!({ "p": nested(MAX_DEPTH) })));
    let cases = [
        (put(json!({ "a/b": nested(MAX_DEPTH + 1) })), "/properties/a~1b"),
        (put(json!({ "p": [{ "$serde_json::private::RawValue": "x" }] })), "/properties/p"),
        (put(json!({ "sum": "1" })), "/properties/sum"),
        (put(json!({ "union": 1 })), "/properties/union"),
        (add(json!({ "sum": 1e21 })), "/add/sum"),
        (add(json!({ "sum": [1] })), "/add/sum"),
        (add(json!({ "union": "x" })), "/add/union"),
        (add(json!({ "max": 1 })), "/add/max"),
        (Write { op: Op::Put, ..add(json!({ "sum": 1 })) }, "/add"),
        (keyed("", put(json!({}))), "/idempotency_key"),
    ];
    for (write, path) in cases {
        assert_eq!(site.refusal(write), (422, path.into()));
    }
    for id in ["", ".", "..", "a/b", "a\n", &"x".repeat(MAX_ID_BYTES + 1)] {
        assert_eq!(site.refusal(Write::new(Op::Put, id)), (422, "/id".into()));
    }
}

#[test]
fn an_entity_that_a_merge_made_too_large_can_only_shrink() {
    let [mut a, mut b] = sites();
    let filler = |bytes: usize| "x".repeat(bytes - r#"{"a":""}"#.len());
    assert_eq!(a.refusal(put(json!({ "a": filler(MAX_ENTITY_BYTES + 1) }))).0, 413);
    a.write(put(json!({ "a": filler(MAX_ENTITY_BYTES) })));
    assert_eq!(a.refusal(patch(json!({ "c": 1 }))).0, 413);
    b.write(put(json!({ "b": filler(1000) })));
    sync(&mut a, &mut b);
    assert_eq!(a.refusal(add(json!({ "sum": 1 }))).0, 413);
    a.write(patch(json!({ "b": filler(500) })));
}

#[test]
fn a_voter_changes_only_its_own_vote() {
    let [mut a, mut b] = sites();
    let (own, other) = (a.next.author.to_string(), b.next.author.to_string());
    a.definition.name = VOTES.into();
    b.definition.name = VOTES.into();
    b.write(patch(json!({ &other: "invalid" })));
    a.write(patch(json!({ &own: "invalid" })));
    sync(&mut a, &mut b);
    a.write(patch(json!({ &own: "valid", format!("{own}.validator"): "invalid" })));
    let large = patch(json!({ &own: "x".repeat(5000) }));
    for write in [patch(json!({ &other: "valid" })), patch(json!({ &other: null })), put(json!({})), delete(), large] {
        assert_eq!(a.refusal(write).0, 422);
    }
}

#[test]
fn references_are_found_and_replaced_at_any_depth() {
    let mut properties = object(json!({
        "a": { "$ref": "x" },
        "b": [1, { "c": { "$ref": "users/y" } }],
        "not": [{ "$ref": "a/b/c" }, { "$ref": "/x" }, { "$ref": 1 }, { "$ref": "x", "more": 1 }],
    }));
    let found = references(&properties);
    let names: Vec<_> = found.iter().map(|found| (found.collection.as_deref(), found.id.as_str())).collect();
    assert_eq!(names, [(None, "x"), (Some("users"), "y")]);
    replace_references(&mut properties, |reference| (reference.id == "y").then(|| json!({ "$ref": "y" })));
    assert_eq!((&properties["a"], &properties["b"][1]["c"]), (&json!({ "$ref": "x" }), &json!({ "$ref": "y" })));
}

#[test]
fn a_write_collapses_only_expanded_references() {
    let others = json!([
        { "$ref": "x", "properties": {} },
        { "$ref": "x", "id": "y", "properties": {} },
        { "$ref": "x", "id": "x", "properties": {}, "more": 1 },
    ]);
    let plain = object(json!({ "a": { "$ref": "x" }, "b": [{ "c": { "$ref": "users/y" } }], "others": others }));
    let mut expanded = plain.clone();
    replace_references(&mut expanded, |reference| Some(reference.expanded(plain.clone())));
    assert_eq!(expanded["b"][0]["c"], json!({ "$ref": "users/y", "id": "y", "properties": plain }));
    let mut write = Write { properties: expanded.clone(), ..add(expanded.into()) };
    write.collapse_references();
    assert_eq!((&write.properties, &write.add), (&plain, &plain));
}

#[test]
fn an_import_takes_an_all_property_as_it_is_read() {
    let deepest = (0..MAX_DEPTH).fold(json!(1), |inner, _| json!([inner]));
    let large = |letter: &str| json!(letter.repeat(40_000));
    for [older, newer] in [[json!("x"), deepest], [large("x"), large("y")]] {
        let [mut a, mut b, mut empty] = sites();
        b.write(put(json!({ "all": [older] })));
        a.write(put(json!({ "all": [newer] })));
        let import = Write { keep_newest: true, ..put(sync(&mut a, &mut b)) };
        assert_eq!(a.try_write(&import), Ok(None));
        let delta = empty.write(import.clone());
        assert!(import.drops_values(&empty.definition, &delta));
        assert_eq!(empty.read(), json!({ "all": [newer] }));
        assert_eq!(empty.try_write(&import), Ok(None));
    }
}
