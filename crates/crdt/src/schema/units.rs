//! Splits a schema into units, whose results can be cached: the root and the target of each reference.
//!
//! Members must agree on what is valid, so this follows jsonschema's own compiler: it resolves references with the same
//! resolver, in the same order and dynamic scope, and finds the same ones recursive.

use std::collections::HashMap;

use jsonschema::{Draft, Resource};
use referencing::{Resolver, ResourceRef};
use serde_json::{Map, Value, json};

/// The keywords by which one unit refers to another.
pub(super) const REFERENCES: [&str; 2] = ["$ref", "$dynamicRef"];
/// The keywords that validate their neighbours a second time.
pub(super) const UNEVALUATED: [&str; 2] = ["unevaluatedProperties", "unevaluatedItems"];
/// The most subschemas that one of those may depend on. jsonschema compiles one copy for each path to a subschema.
const MAX_NEIGHBOURS: usize = 100_000;
/// The most units. A target is one unit for each dynamic scope, so resources that refer to each other multiply.
pub(super) const MAX_UNITS: usize = 10_000;
/// Lists the references beside it that lead back to a unit which contains them.
const RECURSIVE: &str = "rhio:recursive";
const DOCUMENTS: &str = "json-schema:///rhio-units/";

/// A reference to a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) unit: usize,
    pub(super) is_recursive: bool,
}

impl Link {
    pub(super) const ROOT: Self = Self { unit: 0, is_recursive: false };

    /// Reads a reference in a unit. `parent` is the object that has it.
    pub(super) fn read(parent: &Map<String, Value>, reference: &Value) -> Option<Self> {
        let (_, unit) = reference.as_str()?.strip_prefix(DOCUMENTS)?.split_once("#/")?;
        let recursive = parent.get(RECURSIVE).and_then(Value::as_array);
        Some(Self { unit: unit.parse().ok()?, is_recursive: recursive.is_some_and(|all| all.contains(reference)) })
    }
}

/// A schema without ids, anchors and definitions.
#[derive(Default)]
pub(super) struct Unit {
    pub(super) uri: String,
    pub(super) has_links: bool,
    /// The links that apply to the same value as the unit, and not to a part of it.
    pub(super) in_place: Vec<Link>,
    /// Whether a recursive link refers to it.
    pub(super) is_recursion_target: bool,
}

/// What a subschema's meaning depends on, apart from its text. Units share a document if they share this.
#[derive(PartialEq, Eq, Hash)]
struct Context {
    base: String,
    scope: Vec<String>,
    draft: Draft,
}

struct Source<'r> {
    schema: &'r Value,
    resolver: Resolver<'r>,
    draft: Draft,
}

/// The units of a schema. The first is its root.
#[derive(Default)]
pub(super) struct Units {
    pub(super) units: Vec<Unit>,
    contexts: HashMap<Context, usize>,
    documents: Vec<(Draft, Map<String, Value>)>,
    /// By the URI of the reference and the dynamic scope.
    finished: HashMap<(String, Vec<String>), usize>,
    /// By the URI of the reference.
    unfinished: HashMap<String, usize>,
    links: usize,
}

impl Units {
    /// Stops following references beyond [`MAX_UNITS`].
    pub(super) fn split(root: ResourceRef<'_>, resolver: &Resolver<'_>) -> Result<Self, referencing::Error> {
        let mut units = Self::default();
        let resolver = resolver.in_subresource(root)?;
        units.add(&Source { schema: root.contents(), resolver, draft: root.draft() });
        Ok(units)
    }

    /// Whether jsonschema can compile each `unevaluated…` keyword. It overflows the stack on a cycle among their neighbours.
    pub(super) fn has_bounded_neighbours(&self) -> bool {
        let units: HashMap<_, _> = self.documents.iter().flat_map(|(_, units)| units).collect();
        let is_bounded = |unit: &Value| {
            let mut pending = vec![unit];
            for _ in 0..MAX_NEIGHBOURS {
                let Some(schema) = pending.pop() else { return true };
                let Value::Object(schema) = schema else { continue };
                for (keyword, value) in schema {
                    match (keyword.as_str(), value) {
                        ("allOf" | "anyOf" | "oneOf", Value::Array(branches)) => pending.extend(branches),
                        ("dependentSchemas", Value::Object(members)) => pending.extend(members.values()),
                        ("if" | "then" | "else", _) => pending.push(value),
                        ("$ref" | "$dynamicRef", _) => {
                            let target = Link::read(schema, value).and_then(|link| units.get(&link.unit.to_string()));
                            pending.extend(target.copied());
                        }
                        _ => {}
                    }
                }
                if pending.len() > MAX_NEIGHBOURS {
                    break;
                }
            }
            false
        };
        let documents = self.documents.iter().filter(|(draft, _)| *draft > Draft::Draft7);
        documents.flat_map(|(_, units)| units.values()).filter(|unit| has_unevaluated(unit)).all(is_bounded)
    }

    /// The documents that hold the units, by URI.
    pub(super) fn take_documents(&mut self) -> Vec<(String, Resource)> {
        let documents = std::mem::take(&mut self.documents).into_iter().enumerate();
        documents
            .map(|(index, (draft, units))| (format!("{DOCUMENTS}{index}"), draft.create_resource(units.into())))
            .collect()
    }

    fn add(&mut self, source: &Source<'_>) -> usize {
        let base = source.resolver.base_uri().to_string();
        let context = Context { base, scope: scope(&source.resolver), draft: source.draft };
        let document = *self.contexts.entry(context).or_insert(self.documents.len());
        if document == self.documents.len() {
            self.documents.push((source.draft, Map::new()));
        }
        let index = self.units.len();
        self.units.push(Unit { uri: format!("{DOCUMENTS}{document}#/{index}"), ..Unit::default() });
        let links = self.links;
        let copy = self.copy(source);
        if let Some(unit) = self.units.get_mut(index) {
            unit.has_links = self.links > links;
            unit.in_place = in_place_links(&copy);
        }
        if let Some((_, units)) = self.documents.get_mut(document) {
            units.insert(index.to_string(), copy);
        }
        index
    }

    fn copy(&mut self, source: &Source<'_>) -> Value {
        let Value::Object(schema) = source.schema else { return source.schema.clone() };
        let mut copy = Map::new();
        // These drafts ignore what is beside `$ref`, and jsonschema does not let a custom keyword replace it there.
        if source.draft <= Draft::Draft7
            && let Some(reference) = schema.get("$ref")
        {
            self.copy_reference(source, "$ref", reference, "$dynamicRef", &mut copy);
            return copy.into();
        }
        for (keyword, value) in schema {
            let value = match (keyword.as_str(), value) {
                ("$ref", _) => {
                    self.copy_reference(source, keyword, value, "$ref", &mut copy);
                    continue;
                }
                ("$dynamicRef" | "$recursiveRef", _) => {
                    let known = if source.draft == Draft::Draft201909 { "$recursiveRef" } else { "$dynamicRef" };
                    if source.draft > Draft::Draft7 && keyword == known {
                        self.copy_reference(source, keyword, value, "$dynamicRef", &mut copy);
                    }
                    continue;
                }
                ("$id" | "id" | "$anchor" | "$dynamicAnchor" | "$recursiveAnchor", _)
                | ("$defs" | "definitions" | "contentSchema" | RECURSIVE, _) => continue,
                ("properties" | "patternProperties" | "dependencies" | "dependentSchemas", Value::Object(members)) => {
                    members.iter().map(|(name, member)| (name.clone(), self.copy_child(source, member))).collect()
                }
                ("allOf" | "anyOf" | "oneOf" | "items" | "prefixItems", Value::Array(items)) => {
                    items.iter().map(|item| self.copy_child(source, item)).collect()
                }
                ("not" | "if" | "then" | "else" | "items" | "additionalItems" | "contains" | "unevaluatedItems", _)
                | ("additionalProperties" | "propertyNames" | "unevaluatedProperties", _) => {
                    self.copy_child(source, value)
                }
                _ => value.clone(),
            };
            copy.insert(keyword.clone(), value);
        }
        copy.into()
    }

    fn copy_child(&mut self, parent: &Source<'_>, schema: &Value) -> Value {
        let draft = parent.draft.detect(schema);
        let Ok(resolver) = parent.resolver.in_subresource(draft.create_resource_ref(schema)) else {
            return Value::Bool(true);
        };
        // Without the cache, each nested `unevaluated…` doubles the cost.
        let is_unit = has_unevaluated(schema) || resolver.base_uri() != parent.resolver.base_uri();
        let child = Source { schema, resolver, draft };
        if !is_unit {
            return self.copy(&child);
        }
        let mut copy = Map::new();
        let unit = self.add(&child);
        self.write_link(Link { unit, is_recursive: false }, "$dynamicRef", &mut copy);
        copy.into()
    }

    fn copy_reference(
        &mut self,
        source: &Source<'_>,
        keyword: &str,
        reference: &Value,
        new_keyword: &str,
        copy: &mut Map<String, Value>,
    ) {
        // jsonschema ignores an empty reference.
        let Some(reference) = reference.as_str().filter(|reference| !reference.is_empty()) else { return };
        match self.resolve(&source.resolver, keyword, reference) {
            Some(link) => self.write_link(link, new_keyword, copy),
            // This is no link, so it fails to compile, unless it is below a keyword that the draft ignores.
            None => drop(copy.insert(new_keyword.to_owned(), json!([reference]))),
        }
    }

    fn resolve(&mut self, from: &Resolver<'_>, keyword: &str, reference: &str) -> Option<Link> {
        let uri = from.resolve_against(&from.base_uri().borrow(), reference).ok()?.to_string();
        let forward = |unit| Some(Link { unit, is_recursive: false });
        if let Some(unit) = self.finished.get(&(uri.clone(), scope(from))) {
            return forward(*unit);
        }
        if let Some(unit) = self.unfinished.get(&uri) {
            return Some(Link { unit: *unit, is_recursive: true });
        }
        let target = if keyword == "$recursiveRef" { from.lookup_recursive_ref() } else { from.lookup(reference) };
        let (schema, resolver, draft) = target.ok()?.into_inner();
        let key = (uri.clone(), scope(&resolver));
        if let Some(unit) = self.finished.get(&key) {
            return forward(*unit);
        }
        if self.units.len() > MAX_UNITS {
            return None;
        }
        self.unfinished.insert(uri.clone(), self.units.len());
        let unit = self.add(&Source { schema, resolver, draft });
        self.unfinished.remove(&uri);
        self.finished.insert(key, unit);
        forward(unit)
    }

    fn write_link(&mut self, link: Link, keyword: &str, copy: &mut Map<String, Value>) {
        let Some(Unit { uri, is_recursion_target, .. }) = self.units.get_mut(link.unit) else { return };
        *is_recursion_target |= link.is_recursive;
        self.links += 1;
        copy.insert(keyword.to_owned(), json!(uri));
        if link.is_recursive
            && let Value::Array(recursive) = copy.entry(RECURSIVE).or_insert(json!([]))
        {
            recursive.push(json!(uri));
        }
    }
}

fn in_place_links(unit: &Value) -> Vec<Link> {
    let mut links = Vec::new();
    let mut pending = vec![unit];
    while let Some(schema) = pending.pop() {
        let Value::Object(schema) = schema else { continue };
        for (keyword, value) in schema {
            match (keyword.as_str(), value) {
                ("allOf" | "anyOf" | "oneOf", Value::Array(branches)) => pending.extend(branches),
                ("dependencies" | "dependentSchemas", Value::Object(members)) => pending.extend(members.values()),
                ("not" | "if" | "then" | "else", _) => pending.push(value),
                ("$ref" | "$dynamicRef", _) => links.extend(Link::read(schema, value)),
                _ => {}
            }
        }
    }
    links
}

fn has_unevaluated(schema: &Value) -> bool {
    UNEVALUATED.iter().any(|keyword| schema.get(keyword).is_some())
}

fn scope(resolver: &Resolver<'_>) -> Vec<String> {
    resolver.dynamic_scope().iter().map(ToString::to_string).collect()
}
