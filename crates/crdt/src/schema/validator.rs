//! Validates in time that is polynomial in the sizes of the schema and the value.
//!
//! jsonschema validates a value again for each path of references that reaches it, which is exponential in its depth for a
//! recursive `oneOf`. Here each [unit](super::units) has a validator of its own, and references are custom keywords that
//! cache their results. A custom keyword gets no context, so the cache of the running check is thread-local.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use jsonschema::error::ValidationErrorKind as Kind;
use jsonschema::paths::{LazyLocation, Location};
use jsonschema::{Draft, Keyword, PatternOptions, Registry, Resource, Retrieve, Uri, ValidationError};
use jsonschema::{ValidationOptions, options};
use serde_json::{Map, Value, json};

use super::cycles::bounded_components;
use super::multiple_of;
use super::units::{Link, MAX_UNITS, REFERENCES, UNEVALUATED, Units};
use crate::error::{Invalid, shorten};

/// The base URI of a schema without an id.
const DEFAULT_URI: &str = "json-schema:///";
/// The start of the schema path of an error that stands for the errors of another unit.
const LINK_ERROR: &str = "rhio:link";

/// Whether an error counts, given the JSON pointer to its value.
pub(super) type Filter = fn(&str, &Kind) -> bool;

/// A compiled schema. Clones share it.
#[derive(Clone)]
pub(super) struct Validator(Arc<[Unit]>);

struct Unit {
    validator: jsonschema::Validator,
    has_links: bool,
    /// Equal for the units that can apply each other to the same value.
    component: usize,
}

struct NoRetrieval;

impl Retrieve for NoRetrieval {
    fn retrieve(&self, _: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        Err("a schema can refer only to its own parts".into())
    }
}

fn base_options() -> ValidationOptions {
    let options = options().with_retriever(NoRetrieval).with_keyword("multipleOf", multiple_of::compile);
    options.with_pattern_options(PatternOptions::regex())
}

/// The units of a schema, and the registry of the documents that it may refer to.
fn split<'a>(
    schema: &Value,
    draft: Draft,
    others: impl Iterator<Item = (&'a str, Resource)>,
) -> Result<(Registry, Units), referencing::Error> {
    let root = draft.create_resource_ref(schema);
    let uri = root.id().unwrap_or(DEFAULT_URI);
    let mut sources = vec![(uri.to_owned(), draft.create_resource(schema.clone()))];
    sources.extend(others.map(|(uri, other)| (uri.to_owned(), other)));
    let registry = Registry::options().draft(draft).retriever(NoRetrieval).build(sources)?;
    let units = Units::split(root, &registry.try_resolver(uri)?)?;
    Ok((registry, units))
}

impl Validator {
    /// Compiles a schema, which may refer to `others` by their URIs.
    pub(super) fn compile(schema: &Value, others: &[(&str, &Value)]) -> Result<Self, Invalid> {
        let refuse = |error: ValidationError| Invalid::new(error.instance_path().as_str(), shorten(error.to_string()));
        let unresolved = |error: referencing::Error| Invalid::new("", shorten(error.to_string()));
        let others = || others.iter().map(|(uri, other)| (*uri, Resource::from_contents((*other).clone())));
        let draft = Draft::default().detect(schema);
        let split = split(schema, draft, others());
        // This comes first, since the library would not finish compiling such a schema.
        if split.as_ref().is_ok_and(|(_, units)| units.units.len() > MAX_UNITS) {
            let problem = format!(
                "references reach more than {MAX_UNITS} subschemas, counting each once per path through subschemas \
                 with an `$id`; remove the nested `$id`s and refer to `#/$defs/NAME`"
            );
            return Err(Invalid::new("", problem));
        }
        // The library finds the faults of the schema as it is written. It cannot compile a recursive `unevaluated…`.
        let mut whole = base_options().with_resources(others());
        for keyword in UNEVALUATED {
            whole = whole.with_keyword(keyword, compile_unused);
        }
        whole.build(schema).map_err(refuse)?;

        let (registry, mut units) = split.map_err(unresolved)?;
        let Some(components) = bounded_components(&units.units) else {
            let problem = "too many references form cycles that apply to the same value, so a check could take \
                           exponential time; recurse only below keywords such as `properties` or `items`";
            return Err(Invalid::new("", problem));
        };
        if !units.has_bounded_neighbours() {
            let problem =
                "`unevaluatedProperties` or `unevaluatedItems` depends on references that form a cycle or multiply";
            return Err(Invalid::new("", problem));
        }
        let registry = registry.try_with_resources_and_retriever(units.take_documents(), &NoRetrieval, draft);

        let mut options = base_options().with_registry(registry.map_err(unresolved)?);
        for keyword in REFERENCES {
            options = options.with_keyword(keyword, compile_link);
        }
        let mut compiled = Vec::new();
        for (unit, component) in units.units.into_iter().zip(components) {
            // In this draft, the library follows the reference itself.
            let entry = json!({ "$schema": "http://json-schema.org/draft-07/schema#", "$ref": unit.uri });
            let validator = options.build(&entry).map_err(refuse)?;
            compiled.push(Unit { validator, has_links: unit.has_links, component });
        }
        Ok(Self(compiled.into()))
    }

    /// Returns the first error that counts. Its path is relative to the value, and its message omits the value.
    pub(super) fn check(&self, value: &Value, counts: Filter) -> Result<(), Invalid> {
        CHECK.set(Check { validator: Some(self.clone()), ..Check::default() });
        let error = match Link::ROOT.is_valid(value) {
            true => None,
            false => Search::new(self, counts).first_error(Link::ROOT, value, ""),
        };
        CHECK.take();
        error.map_or(Ok(()), Err)
    }
}

/// All that a unit's result depends on.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Visit {
    unit: usize,
    /// The value's address.
    value: usize,
    /// The units of its component that are being applied to the same value through recursive links, sorted.
    open: Vec<usize>,
}

/// The state of one [`Validator::check`].
#[derive(Default)]
struct Check {
    validator: Option<Validator>,
    /// For arrays and objects.
    results: HashMap<Visit, bool>,
    /// For one scalar, while a unit is being applied to it. A property name has no lasting address.
    scalar_results: Option<HashMap<Visit, bool>>,
    /// The recursive links that are being followed: the unit and the value's address.
    open: Vec<(usize, usize)>,
}

thread_local! {
    static CHECK: RefCell<Check> = RefCell::default();
}

impl Check {
    /// The open units that `unit` can reach again on the value at this address.
    fn open_for(&self, unit: usize, address: usize) -> Vec<usize> {
        let component = |unit: usize| Some(self.validator.as_ref()?.0.get(unit)?.component);
        let open = self.open.iter().rev().take_while(|(_, other)| *other == address).map(|(other, _)| *other);
        open.filter(|other| component(*other) == component(unit)).collect()
    }

    fn results(&mut self) -> &mut HashMap<Visit, bool> {
        self.scalar_results.as_mut().unwrap_or(&mut self.results)
    }
}

/// Runs `apply` with the link open. Returns `None` for a cycle that consumes nothing of the value, which counts as valid.
fn follow<T>(link: Link, value: &Value, apply: impl FnOnce(Visit) -> T) -> Option<T> {
    let address = std::ptr::from_ref(value).addr();
    let mut open = CHECK.with_borrow(|check| check.open_for(link.unit, address));
    if link.is_recursive {
        if open.contains(&link.unit) {
            return None;
        }
        open.push(link.unit);
        CHECK.with_borrow_mut(|check| check.open.push((link.unit, address)));
    }
    open.sort_unstable();
    let result = apply(Visit { unit: link.unit, value: address, open });
    if link.is_recursive {
        CHECK.with_borrow_mut(|check| check.open.pop());
    }
    Some(result)
}

#[allow(clippy::result_large_err, reason = "the library sets the signature")]
fn compile_link<'a>(
    parent: &'a Map<String, Value>,
    reference: &'a Value,
    location: Location,
) -> Result<Box<dyn Keyword>, ValidationError<'a>> {
    let Some(link) = Link::read(parent, reference) else {
        let message = format!("a reference does not resolve: {reference}");
        return Err(ValidationError::custom(location, Location::new(), reference, message));
    };
    Ok(Box::new(link))
}

/// Stands in for a keyword in a validator that is never run.
#[allow(clippy::result_large_err, reason = "the library sets the signature")]
fn compile_unused<'a>(
    _: &'a Map<String, Value>,
    _: &'a Value,
    _: Location,
) -> Result<Box<dyn Keyword>, ValidationError<'a>> {
    Ok(Box::new(Link::ROOT))
}

impl Keyword for Link {
    /// The error only names the link. The library collects the errors of every branch of a `oneOf`, also unused ones.
    fn validate<'i>(&self, value: &'i Value, path: &LazyLocation) -> Result<(), ValidationError<'i>> {
        if self.is_valid(value) {
            return Ok(());
        }
        let link = Location::new().join(LINK_ERROR).join(self.unit).join(usize::from(self.is_recursive));
        Err(ValidationError::custom(link, path.into(), value, "value does not match the schema"))
    }

    fn is_valid(&self, value: &Value) -> bool {
        let validator = CHECK.with_borrow(|check| check.validator.clone());
        let Some(unit) = validator.as_ref().and_then(|validator| validator.0.get(self.unit)) else { return false };
        if !unit.has_links {
            return unit.validator.is_valid(value);
        }
        let is_scalar = !value.is_array() && !value.is_object();
        let starts_scalar = is_scalar && CHECK.with_borrow(|check| check.scalar_results.is_none());
        if starts_scalar {
            CHECK.with_borrow_mut(|check| check.scalar_results = Some(HashMap::new()));
        }
        let result = follow(*self, value, |visit| {
            CHECK.with_borrow_mut(|check| check.results().get(&visit).copied()).unwrap_or_else(|| {
                let is_valid = unit.validator.is_valid(value);
                CHECK.with_borrow_mut(|check| check.results().insert(visit, is_valid));
                is_valid
            })
        });
        if starts_scalar {
            CHECK.with_borrow_mut(|check| check.scalar_results = None);
        }
        result.unwrap_or(true)
    }
}

/// The link whose errors this one stands for.
fn link_of(error: &ValidationError) -> Option<Link> {
    let path = error.schema_path().as_str().strip_prefix('/')?.strip_prefix(LINK_ERROR)?.strip_prefix('/')?;
    let (unit, is_recursive) = path.split_once('/')?;
    let link = Link { unit: unit.parse().ok()?, is_recursive: is_recursive == "1" };
    matches!(error.kind(), Kind::Custom { .. }).then_some(link)
}

/// Follows the errors of links to those of other keywords.
struct Search<'a> {
    validator: &'a Validator,
    counts: Filter,
    visited: HashSet<Visit>,
}

impl<'a> Search<'a> {
    fn new(validator: &'a Validator, counts: Filter) -> Self {
        Self { validator, counts, visited: HashSet::new() }
    }

    fn first_error(&mut self, link: Link, value: &Value, path: &str) -> Option<Invalid> {
        let unit = self.validator.0.get(link.unit)?;
        follow(link, value, |visit| {
            self.visited.insert(visit).then_some(())?;
            unit.validator.iter_errors(value).find_map(|error| {
                let path = format!("{path}{}", error.instance_path().as_str());
                match link_of(&error) {
                    Some(link) => self.first_error(link, error.instance(), &path),
                    None => (self.counts)(&path, error.kind()).then(|| self.describe(&error, path)),
                }
            })
        })?
    }

    /// Points at the missing or unexpected member where there is one.
    fn describe(&self, error: &ValidationError, path: String) -> Invalid {
        if let Kind::PropertyNames { error } = error.kind()
            && let Some(link) = link_of(error)
            && let Some(cause) = Search::new(self.validator, |_, _| true).first_error(link, error.instance(), "")
        {
            return Invalid::new(path, shorten(format!("property name {}: {}", error.instance(), cause.message)));
        }
        let message = shorten(error.masked().to_string());
        let member = match error.kind() {
            Kind::Required { property } => property.as_str(),
            Kind::AdditionalProperties { unexpected } | Kind::UnevaluatedProperties { unexpected } => {
                unexpected.first().map(String::as_str)
            }
            _ => None,
        };
        match member {
            Some(name) => Invalid::at(&path, name, message),
            None => Invalid::new(path, message),
        }
    }
}
