//! Schemas, admission and digests.

use rhio_crdt::*;
use serde_json::{Value, json};

use crate::site::*;

fn with_schema(schema: &Value) -> Site {
    let mut site = Site::new(1);
    site.definition.schema = Some(Schema::compile(schema).unwrap());
    site
}

/// The path at which `site` rejects the delta of a member that has no schema.
fn rejected_at(site: &Site, write: Write) -> Option<String> {
    site.definition.admit(&Site::new(2).write(write)).err().map(|invalid| invalid.path)
}

fn person() -> Value {
    json!({
        "type": "object",
        "required": ["name"],
        "additionalProperties": false,
        "properties": {
            "name": { "type": "string", "pattern": "^[a-z]+$" },
            "home/ü %": { "type": "object", "required": ["city"] },
            "sum": { "type": "integer", "minimum": 0 },
            "union": { "type": "array", "items": { "type": "string" }, "minItems": 2, "maxItems": 3 },
            "all": { "type": "string" },
        },
    })
}

#[test]
fn a_local_write_must_leave_a_valid_entity() {
    let mut site = with_schema(&person());
    assert_eq!(site.refusal(put(json!({}))), (422, "/properties/name".into()));
    site.write(put(json!({ "name": "ada", "sum": 2, "union": ["a", "b"], "all": "x" })));
    site.write(add(json!({ "sum": -2, "union": ["c"] })));
    site.write(patch(site.read()));
    let cases = [
        (patch(json!({ "name": null })), "/properties/name"),
        (patch(json!({ "name": "Ada" })), "/properties/name"),
        (patch(json!({ "other": 1 })), "/properties/other"),
        (patch(json!({ "home/ü %": {} })), "/properties/home~1ü %/city"),
        (patch(json!({ "all": 1 })), "/properties/all"),
        (add(json!({ "sum": -1 })), "/properties/sum"),
        (add(json!({ "sum": 0.5 })), "/add/sum"),
        (add(json!({ "union": ["a", 1] })), "/add/union/1"),
        (add(json!({ "union": ["d"] })), "/properties/union"),
    ];
    for (write, path) in cases {
        assert_eq!(site.refusal(write), (422, path.into()));
    }
    site.write(delete());
}

/// Released nodes admit these values, and jsonschema 0.68 does not.
#[test]
fn verdicts_are_those_of_earlier_releases() {
    let cases = [
        (json!({ "format": "email" }), "é@example.org"),
        (json!({ "format": "hostname" }), "xn--a"),
        (json!({ "pattern": "^.$" }), "\r"),
        (json!({ "pattern": "\\bé" }), "é"),
    ];
    for (rule, value) in cases {
        let schema = json!({ "$schema": "http://json-schema.org/draft-07/schema#", "properties": { "p": rule } });
        let mut site = with_schema(&schema);
        site.write(put(json!({ "p": value })));
        assert_eq!(site.read(), json!({ "p": value }));
    }
}

#[test]
fn a_remote_delta_is_judged_alone() {
    let wrapped = |draft: &str, definitions: &str| {
        let allof = json!([{ "$ref": format!("#/{definitions}/a%20person") }]);
        json!({ "$schema": draft, "$id": "urn:example:person", "allOf": allof, definitions: { "a person": person() } })
    };
    let draft7 = wrapped("http://json-schema.org/draft-07/schema#", "definitions");
    for schema in [person(), draft7, wrapped("https://json-schema.org/draft/2020-12/schema", "$defs")] {
        let site = with_schema(&schema);
        assert_eq!(rejected_at(&site, patch(json!({ "all": "x" }))), None);
        assert_eq!(rejected_at(&site, add(json!({ "sum": -5, "union": ["a"] }))), None);
        assert_eq!(rejected_at(&site, patch(json!({ "sum": -5 }))).unwrap(), "/properties/sum");
        assert_eq!(rejected_at(&site, patch(json!({ "other": 1 }))).unwrap(), "/properties/other");
        assert_eq!(rejected_at(&site, patch(json!({ "home/ü %": {} }))).unwrap(), "/properties/home~1ü %/city");
        assert_eq!(rejected_at(&site, add(json!({ "union": [1] }))).unwrap(), "/add/union/0");
    }
}

#[test]
fn only_the_invalid_changes_of_a_delta_are_dropped() {
    let schema = json!({ "properties": { "city": { "maxLength": 6 }, "union": { "items": { "type": "string" } } } });
    let (mut strict, mut loose) = (with_schema(&schema), Site::new(2));
    let mut step = |write| {
        loose.write(write);
        strict.pull(&loose);
        strict.clone()
    };
    let mut hidden = step(put(json!({ "name": "Ada", "sum": 3, "city": "TooLongName" })));
    assert_eq!((hidden.read(), hidden.refusal(delete()).0), (Value::Null, 404));
    let created = hidden.write(Write { op: Op::Create, ..put(json!({ "name": "Ada" })) });
    assert_eq!((hidden.read(), created.set.len()), (json!({ "name": "Ada" }), 1));

    assert_eq!(step(patch(json!({ "city": "Rom" }))).read(), json!({ "name": "Ada", "sum": 3, "city": "Rom" }));
    let properties = object(json!({ "name": null, "city": "TooLongName" }));
    let mixed = keyed("k", Write { properties, ..add(json!({ "sum": 1, "union": [1] })) });
    let site = step(mixed.clone());
    assert_eq!(site.read(), json!({ "sum": 4, "city": "Rom" }));
    assert!(matches!(site.state.find_key(&mixed.key(&public_key(2), 0).unwrap()), KeyLookup::Same(_)));
    assert_eq!(step(mixed.clone()).read()["sum"], 4, "a twin adds nothing");
    assert_eq!(site.clone().refusal(mixed).0, 422);

    assert_eq!(step(delete()).read(), Value::Null);
    assert_eq!(step(put(json!({ "name": "Bob", "city": "TooLongName" }))).read(), Value::Null);
    assert_eq!(step(patch(json!({ "city": null }))).read(), json!({ "name": "Bob" }));
}

#[test]
fn conditional_rules_apply_only_to_the_whole_entity() {
    let mut site = with_schema(&json!({
        "$id": "https://example.com/schemas/device.json",
        "$defs": { "text": { "type": "string" } },
        "properties": { "kind": { "$ref": "#/$defs/text" }, "child": { "$ref": "#" } },
        "if": { "properties": { "kind": { "const": "label" } } },
        "then": { "properties": { "value": { "$ref": "#/$defs/text" } } },
        "anyOf": [{ "required": ["kind"] }, { "required": ["child"] }],
    }));
    site.write(put(json!({ "kind": "meter" })));
    site.write(patch(json!({ "value": 1 })));
    assert_eq!(site.refusal(patch(json!({ "kind": "label" }))), (422, "/properties/value".into()));
    assert_eq!(rejected_at(&site, patch(json!({ "kind": 1 }))).unwrap(), "/properties/kind");
    assert_eq!(rejected_at(&site, patch(json!({ "child": {} }))).unwrap(), "/properties/child");
}

#[test]
fn unusable_schemas_are_refused_and_cyclic_ones_end() {
    let lookahead = json!({ "properties": { "p": { "pattern": "(?=a)" } } });
    for schema in [json!({ "type": "text" }), json!(1), json!({ "$ref": "other.json" }), lookahead] {
        assert!(Schema::compile(&schema).is_err(), "{schema}");
    }
    for schema in [json!(true), json!({ "allOf": [{ "$ref": "#" }] })] {
        with_schema(&schema).write(put(json!({ "p": 1 })));
    }
}

#[test]
fn only_members_deltas_for_this_collection_count() {
    let delta = Site::new(2).write(put(json!({})));
    assert_eq!(definition().admit(&delta), Ok(()));
    assert!(Definition { name: "other".into(), ..definition() }.admit(&delta).is_err());
    assert!(Definition { members: [public_key(1)].into(), ..definition() }.admit(&delta).is_err());
}

#[test]
fn digests_ignore_spelling_and_name_the_part_that_differs() {
    let schema = |text: &str| Some(Schema::compile(&serde_json::from_str(text).unwrap()).unwrap());
    let base = Definition { schema: schema(r#"{"type":"object","maxProperties":9}"#), ..definition() };
    let differences = |change: &dyn Fn(&mut Definition)| {
        let mut other = base.clone();
        change(&mut other);
        base.digests().differences(&other.digests())
    };
    assert!(differences(&|other| other.schema = schema(r#"{ "maxProperties": 9, "type": "object" }"#)).is_empty());
    assert!(differences(&|other| _ = other.resolvers.insert("p".into(), Resolver::Lww)).is_empty());
    assert_eq!(differences(&|other| _ = other.resolvers.insert("p".into(), Resolver::Min)), ["resolvers"]);
    assert_eq!(differences(&|other| other.schema = None), ["schema"]);
    assert_eq!(differences(&|other| _ = other.members.pop_last()), ["members"]);
}

fn accepts(schema: &Value, value: Value) -> bool {
    let [mut site] = sites();
    site.definition.schema = Some(Schema::compile(schema).unwrap_or_else(|error| panic!("{schema}: {error}")));
    site.try_write(&put(json!({ "a": value }))).is_ok()
}

#[test]
fn multiple_of_takes_negative_numbers() {
    let schema = json!({ "properties": { "a": { "multipleOf": 0.01 } } });
    assert!(
        [json!(-19.99), json!(19.99), json!(-3), json!(0), json!("text")]
            .into_iter()
            .all(|value| accepts(&schema, value))
    );
    assert!(![json!(-19.995), json!(0.001)].into_iter().any(|value| accepts(&schema, value)));
    assert!(Schema::compile(&json!({ "multipleOf": "x" })).is_err());
}

#[test]
fn nested_ids_are_relative_to_the_schemas_own() {
    for id in ["https://example.com/schemas/user.json", "schemas/user.json", "/schemas/user", "user.json"] {
        let inner = json!({ "$id": "text.json", "type": "string" });
        let outer = json!({ "$id": "parts/name.json", "$ref": "text.json", "$defs": { "inner": inner } });
        let schema =
            json!({ "$id": id, "properties": { "a": { "$ref": "parts/name.json" } }, "$defs": { "outer": outer } });
        assert!(accepts(&schema, json!("x")) && !accepts(&schema, json!(1)), "{id}");
    }
    let outside = json!({ "$id": "https://example.com/user.json", "properties": { "a": { "$ref": "other.json" } } });
    assert!(Schema::compile(&outside).is_err());
}

#[test]
fn an_entity_is_hidden_while_all_its_writes_break_the_schema() {
    for written in [json!({ "name": "Ada", "fax": 1 }), json!({ "fax": 1 })] {
        let [mut loose, mut strict] = sites();
        let closed = json!({ "properties": { "name": {} }, "additionalProperties": false });
        strict.definition.schema = Some(Schema::compile(&closed).unwrap());
        loose.write(put(written));
        strict.pull(&loose);
        assert!(EntityState::decode(&strict.state.encode()).unwrap().is_hidden() && !loose.state.is_hidden());
        strict.write(put(json!({ "name": "Ada" })));
        assert!(!strict.state.is_hidden());
        strict.write(delete());
        assert!(!strict.state.is_hidden());
    }
}
