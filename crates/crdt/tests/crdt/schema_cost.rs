//! Schemas that are costly without a cache, and agreement with the plain library, which earlier releases call.

use fastrand::Rng;
use jsonschema::error::ValidationErrorKind as Kind;
use rhio_crdt::*;
use serde_json::{Value, json};

use crate::site::*;

const DRAFTS: [&str; 4] = [
    "http://json-schema.org/draft-04/schema#",
    "http://json-schema.org/draft-07/schema#",
    "https://json-schema.org/draft/2019-09/schema",
    "https://json-schema.org/draft/2020-12/schema",
];

fn with_schema(schema: &Value) -> Site {
    let mut site = Site::new(1);
    site.definition.schema = Some(Schema::compile(schema).unwrap_or_else(|error| panic!("{schema}: {error}")));
    site
}

fn nested(levels: usize, leaf: Value, wrap: impl Fn(Value) -> Value) -> Value {
    (0..levels).fold(leaf, |inner, _| wrap(inner))
}

/// Each of these would take the library hours.
#[test]
fn recursive_alternatives_are_checked_at_any_depth() {
    let rule = json!({ "$ref": "#/definitions/rule" });
    let node = |op| json!({ "properties": { "op": { "enum": [op] }, "args": { "items": rule } } });
    let branches = ["and", "or", "not", "xor", "leaf"].map(node);
    let tree = |leaf| nested(14, json!({ "op": leaf, "args": [] }), |inner| json!({ "op": "xor", "args": [inner] }));
    for draft in DRAFTS {
        for keyword in ["oneOf", "anyOf"] {
            let mut site = with_schema(&json!({
                "$schema": draft,
                "properties": { "rule": rule, "union": { "items": rule } },
                "definitions": { "rule": { keyword: branches, "unevaluatedProperties": false } },
            }));
            site.write(put(json!({ "rule": tree("leaf") })));
            site.write(add(json!({ "union": [tree("leaf")] })));
            assert_eq!(site.refusal(put(json!({ "rule": tree("typo") }))), (422, "/properties/rule".into()));
            assert_eq!(site.refusal(add(json!({ "union": [tree("typo")] }))), (422, "/add/union/0".into()));
        }
    }
}

#[test]
fn repeated_references_and_nested_unevaluated_keywords_are_checked() {
    let twice = |level: usize| json!({ "allOf": vec![json!({ "$ref": format!("#/$defs/{}", level + 1) }); 2] });
    let mut levels: Properties = (0..40).map(|level| (level.to_string(), twice(level))).collect();
    levels.insert("40".into(), json!({ "type": "string", "maxLength": 1 }));
    let first = json!({ "$ref": "#/$defs/0" });
    let mut site = with_schema(&json!({ "$defs": levels, "propertyNames": first, "additionalProperties": first }));
    site.write(put(json!({ "a": "x", "b": "y" })));
    assert_eq!(site.refusal(put(json!({ "a": 1 }))), (422, "/properties/a".into()));
    let error = site.try_write(&put(json!({ "a": "x", "long": "y" }))).unwrap_err().to_string();
    assert!(error.contains("\"long\"") && error.contains("longer than 1"), "{error}");

    let closed = |inner| json!({ "allOf": [{ "properties": { "a": inner } }], "unevaluatedProperties": false });
    let mut site = with_schema(&nested(30, json!({ "type": "integer" }), closed));
    site.write(put(nested(30, json!(1), |inner| json!({ "a": inner }))));
}

fn link(index: usize) -> Value {
    json!({ "$ref": format!("#/definitions/{index}") })
}

/// A schema whose property `union` has the first of `count` definitions.
fn defining(count: usize, definition: impl Fn(usize) -> Value) -> Value {
    let definitions: Properties = (0..count).map(|index| (index.to_string(), definition(index))).collect();
    json!({ "properties": { "union": link(0) }, "definitions": definitions })
}

#[test]
fn many_cycles_on_the_same_value_are_refused() {
    let wrappers: [fn(Value) -> Value; 6] = [
        |link| link,
        |link| json!({ "anyOf": [link] }),
        |link| json!({ "not": link }),
        |link| json!({ "if": true, "then": link }),
        |link| json!({ "dependencies": { "a": link } }),
        |link| json!({ "dependentSchemas": { "a": link } }),
    ];
    for wrap in wrappers {
        let schema = defining(30, |_| json!({ "allOf": Vec::from_iter((0..30).map(link).map(wrap)) }));
        assert!(Schema::compile(&schema).unwrap_err().message.contains("cycles"), "{}", wrap(link(0)));
    }
    for (count, cause) in [(6, "cycles"), (14, "`$id`")] {
        let others = Vec::from_iter((0..count).map(|index| json!({ "$ref": format!("d{index}") })));
        let mut schema = defining(count, |index| json!({ "$id": format!("d{index}"), "allOf": others }));
        schema["$id"] = json!("https://example.com/entity");
        let message = Schema::compile(&schema).unwrap_err().message;
        assert!(message.contains(cause), "{count}: {message}");
    }
}

/// Each definition includes all earlier ones. The references are recursive, but each cycle passes through `properties`.
#[test]
fn recursive_references_without_a_cycle_on_the_same_value_are_checked() {
    let mut site = with_schema(&defining(30, |index| {
        let earlier = Vec::from_iter((0..index).map(link).chain([json!({ "type": "object" })]));
        json!({ "allOf": earlier, "properties": { "next": link((index + 1).min(29)) } })
    }));
    site.definition.resolvers.clear();
    let chain = |leaf| json!({ "union": nested(30, leaf, |inner| json!({ "next": inner })) });
    site.write(put(chain(json!({}))));
    assert_eq!(site.refusal(put(chain(json!(1)))), (422, format!("/properties/union{}", "/next".repeat(30))));
}

/// OpenAPI's inheritance: a base type lists its subtypes, and each of them includes the base type.
#[test]
fn cycles_between_a_type_and_its_subtypes_have_the_verdicts_of_the_plain_library() {
    for keyword in ["anyOf", "oneOf"] {
        let schema = defining(101, |index| match index {
            0 => json!({ keyword: Vec::from_iter((1..=100).map(link)), "required": ["kind"] }),
            _ => json!({ "allOf": [link(0)], "properties": { "kind": { "const": index }, "friend": link(1) } }),
        });
        let values = [
            json!({ "kind": 7 }),
            json!({ "kind": 100, "friend": { "kind": 1 } }),
            json!({ "kind": 7, "friend": { "kind": 2 } }),
            json!({ "kind": 101 }),
        ];
        let mut counts = [0; 2];
        compare_with_library(&schema, values.into_iter(), &mut counts);
        assert_eq!(counts, [2, 2], "{keyword}");
    }
}

fn any_value(random: &mut Rng, depth: u8) -> Value {
    match random.u8(..if depth == 0 { 3 } else { 8 }) {
        0 => json!(random.u8(..3)),
        1 => json!(random.choice(["a", "bb"])),
        2 => Value::Null,
        3..=4 => (0..random.u8(..3)).map(|_| any_value(random, depth - 1)).collect(),
        _ => {
            let names: Vec<_> = ["a", "b", "$ref"].into_iter().filter(|_| random.bool()).collect();
            names.into_iter().map(|name| (name, any_value(random, depth - 1))).collect()
        }
    }
}

/// `targets` are the definitions that it may apply to the value itself. Its parts may refer to all three, unless it
/// may have `unevaluated…` keywords.
fn any_schema(random: &mut Rng, depth: u8, targets: std::ops::Range<u8>, unevaluated: bool) -> Value {
    let mut schema = Properties::new();
    for _ in 0..random.u8(1..3) {
        let choice = random.u8(..if depth == 0 { 9 } else { 22 });
        let mut same = || any_schema(random, depth - 1, targets.clone(), unevaluated);
        let (keyword, value) = match choice {
            9 => ("allOf", json!([same(), same()])),
            10..=11 => ("anyOf", json!([same(), same()])),
            12..=13 => ("oneOf", json!([same(), same()])),
            14 => ("not", same()),
            15 => {
                schema.insert("then".into(), same());
                ("if", same())
            }
            0 => ("type", json!(random.choice(["object", "array", "integer", "string"]))),
            1 => ("required", json!([random.choice(["a", "b"])])),
            2 => ("enum", json!([1, "a", { "$ref": "a" }])),
            3 => ("maxItems", json!(1)),
            4 => ("maxLength", json!(1)),
            5..=8 if targets.is_empty() => ("minimum", json!(1)),
            5..=8 => ("$ref", json!(format!("#/definitions/{}", random.u8(targets.clone())))),
            _ => {
                let part = any_schema(random, depth - 1, if unevaluated { targets.clone() } else { 0..3 }, unevaluated);
                match choice {
                    16..=17 => ("properties", json!({ random.choice(["a", "b", "$ref"]).unwrap(): part })),
                    18 => ("items", part),
                    19 => (random.choice(["additionalProperties", "propertyNames", "contains"]).unwrap(), part),
                    _ if unevaluated => (random.choice(["unevaluatedProperties", "unevaluatedItems"]).unwrap(), part),
                    _ => ("items", part),
                }
            }
        };
        schema.insert(keyword.into(), value);
    }
    schema.into()
}

/// Compares the verdicts on sets and adds of `union`, and counts the valid and the invalid sets.
fn compare_with_library(schema: &Value, values: impl Iterator<Item = Value>, counts: &mut [usize; 2]) {
    let library = jsonschema::validator_for(schema).unwrap();
    let site = with_schema(schema);
    for value in values {
        let entity = json!({ "union": value });
        let mut delta = Site::new(2).write(put(json!({})));
        delta.set = object(entity.clone());
        let is_valid = library.is_valid(&entity);
        assert_eq!(site.definition.admit(&delta).is_ok(), is_valid, "{schema} on {value}");
        counts[usize::from(is_valid)] += 1;

        std::mem::swap(&mut delta.set, &mut delta.add);
        let is_fault = |error: jsonschema::ValidationError| {
            error.instance_path().as_str() != "/union" || matches!(error.kind(), Kind::Type { .. } | Kind::FalseSchema)
        };
        let is_valid = is_valid || !library.iter_errors(&entity).any(is_fault);
        assert_eq!(site.definition.admit(&delta).is_ok(), is_valid, "{schema} on the add of {value}");
    }
}

#[test]
fn random_schemas_have_the_verdicts_of_the_plain_library() {
    let mut counts = [0; 2];
    for seed in 0..400 {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        // The library overflows its stack on cycles through `unevaluated…`.
        let unevaluated = seed % 3 == 0;
        let has_cycles = seed % 3 == 1;
        let definition = |index: u8| {
            let targets = if has_cycles { 0..3 } else { index + 1..3 };
            (index.to_string(), any_schema(&mut random, 2, targets, unevaluated))
        };
        let definitions: Properties = (0..3).map(definition).collect();
        let schema = json!({
            "$schema": random.choice(DRAFTS),
            "properties": { "union": { "$ref": "#/definitions/0" } },
            "definitions": definitions,
        });
        compare_with_library(&schema, (0..20).map(|_| any_value(&mut random, 2)), &mut counts);
    }
    assert!(counts.iter().all(|count| *count > 1500), "{counts:?}");
}

#[test]
fn dynamic_references_have_the_verdicts_of_the_plain_library() {
    let dynamic = [json!({ "$dynamicAnchor": "node" }), json!({ "$dynamicRef": "#node" })];
    let recursive = [json!({ "$recursiveAnchor": true }), json!({ "$recursiveRef": "#" })];
    for (draft, [anchor, reference]) in [(DRAFTS[3], dynamic), (DRAFTS[2], recursive)] {
        let anchored = |schema| Value::Object(object(schema).into_iter().chain(object(anchor.clone())).collect());
        let tree = anchored(json!({ "$id": "tree", "properties": { "a": reference } }));
        let strict = anchored(json!({ "$id": "strict", "$ref": "tree", "unevaluatedProperties": false }));
        let schema = json!({
            "$schema": draft,
            "$id": "https://example.com/entity",
            "properties": { "union": { "$ref": "strict" } },
            "$defs": { "tree": tree, "strict": strict },
        });
        let mut counts = [0; 2];
        let values = [json!({ "a": { "a": {} } }), json!({ "a": { "b": 1 } }), json!({ "b": 1 })];
        compare_with_library(&schema, values.into_iter(), &mut counts);
        assert_eq!(counts, [2, 1], "{draft}");
    }
    let schema = json!({ "properties": { "union": { "$ref": DRAFTS[3] } } });
    let mut counts = [0; 2];
    let values = [json!({ "items": { "type": "string" } }), json!({ "items": { "type": "text" } })];
    compare_with_library(&schema, values.into_iter(), &mut counts);
    assert_eq!(counts, [1, 1]);
}

/// The library overflows its stack when it compiles the first two.
#[test]
fn recursion_through_unevaluated_keywords_is_checked_or_refused() {
    let mut site = with_schema(&json!({ "properties": { "a": { "$ref": "#", "unevaluatedProperties": false } } }));
    site.write(put(json!({ "a": { "a": {} }, "b": 1 })));
    assert_eq!(site.refusal(put(json!({ "a": { "a": { "b": 1 } } }))), (422, "/properties/a/a/b".into()));
    let cycle = json!({ "allOf": [{ "$ref": "#" }], "unevaluatedProperties": false });
    let dangling = json!({ "unevaluatedProperties": { "$ref": "#/$defs/typo" } });
    for (schema, cause) in [(cycle, "cycle"), (dangling, "typo")] {
        assert!(Schema::compile(&schema).unwrap_err().message.contains(cause), "{schema}");
    }
}
