//! Turns a client's write into a delta.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::PublicKey;
use serde_json::Value;

use crate::Properties;
use crate::decimal::Decimal;
use crate::definition::{Definition, VOTES};
use crate::delta::signed::FRAMING_BYTES;
use crate::delta::{Delta, DeltaOp, Observed, Sweep};
use crate::error::{Invalid, WriteError};
use crate::ids::DeltaId;
use crate::limits::{MAX_DELTA_BYTES, MAX_ENTITY_BYTES};
use crate::resolver::{Live, Resolver, union};
use crate::seen::Seen;
use crate::state::property::Cell;
use crate::state::view::live;
use crate::state::{AuthorState, EntityState};
use crate::value::{canonical, compare, equal, merge, size};
use crate::write::{Op, Write};

/// The start of the year 9000. No clock pushes an author further, so it always has later times left.
const MAX_ADOPTED_TIME: u64 = 221_845_392_000_000_000;
/// A write sweeps once the tombstones take this many bytes more than the list of properties to keep.
const SWEEP_THRESHOLD_BYTES: usize = 1024;

/// The delta for a write by `id.author`, or `None` if it changes nothing and has no idempotency key.
///
/// `now` is the wall clock in microseconds. The caller first looks up [`Write::key`], since a retry must not be
/// planned again. The delta passes [`Definition::admit`].
pub fn plan(
    definition: &Definition,
    state: &EntityState,
    write: &Write,
    id: DeltaId,
    now: u64,
) -> Result<Option<Delta>, WriteError> {
    write.check()?;
    check_preconditions(definition, state, write)?;
    let mut delta = next_delta(definition, state, &write.id, id, now);
    let mut entity = None;
    match write.op {
        Op::Erase => {
            (delta.op, delta.epoch, delta.observed.previous) =
                (DeltaOp::Erase, delta.time.max(state.epoch().saturating_add(1)), 0)
        }
        Op::Delete => plan_delete(state, &mut delta),
        Op::Create | Op::Put | Op::Patch => {
            plan_sets(definition, state, write, &mut delta)?;
            if write.keep_newest && size(&delta.set) > MAX_ENTITY_BYTES {
                return Err(WriteError::TooLarge { what: "request", max: MAX_ENTITY_BYTES });
            }
            plan_adds(definition, write, &mut delta)?;
            plan_removals(definition, state, write, &mut delta)?;
            if delta.has_changes() || !state.exists() {
                entity = Some(entity_after(definition, state, &delta)?);
                if definition.name != VOTES {
                    delta.observed.sweep = sweep_if_due(state);
                }
            } else if write.idempotency_key.is_some() {
                delta.op = DeltaOp::Noop;
            } else {
                return Ok(None);
            }
        }
    }
    delta.key = write.key(&id.author, delta.epoch);
    delta.observed.name_authors(state.authors.iter().map(|author| author.key));
    check_size(&delta)?;
    delta.check()?;
    definition.admit(&delta)?;
    if let Some((schema, entity)) = definition.schema.as_ref().zip(entity) {
        schema.check_entity(entity)?;
    }
    Ok(Some(delta))
}

/// Checks that the member `author` could import an entity's resolved values into an empty collection. Valid writes can merge
/// into an entity that no single write may create.
pub fn check_import(definition: &Definition, state: &EntityState, author: PublicKey) -> Result<(), WriteError> {
    let Some(properties) = state.resolved(definition) else { return Ok(()) };
    let mut write = Write { properties, keep_newest: true, ..Write::new(Op::Put, state.id()) };
    write.collapse_references();
    plan(definition, &EntityState::default(), &write, DeltaId { author, session: 0, n: 1 }, 0).map(drop)
}

/// An author's next delta for an entity: a write without changes.
pub(crate) fn next_delta(definition: &Definition, state: &EntityState, entity: &str, id: DeltaId, now: u64) -> Delta {
    let own = state.author(&(&id.author).into());
    let adopted = now.max(state.latest_time().saturating_add(1)).min(MAX_ADOPTED_TIME);
    Delta {
        collection: definition.name.clone(),
        entity: entity.to_owned(),
        id,
        time: adopted.max(own.map_or(0, |own| own.known).saturating_add(1)),
        epoch: state.epoch(),
        op: DeltaOp::Write,
        key: None,
        set: Properties::new(),
        add: Properties::new(),
        remove: BTreeMap::new(),
        erased: Seen::default(),
        observed: Observed { previous: own.map_or(0, |own| own.applied), ..Observed::default() },
        dropped: None,
    }
}

fn check_preconditions(definition: &Definition, state: &EntityState, write: &Write) -> Result<(), WriteError> {
    let exists = state.exists();
    let matches = |tags: &String| {
        let version = state.etag(definition);
        exists && tags.split(',').map(str::trim).any(|tag| tag == "*" || tag.trim_matches('"') == version)
    };
    match write.op {
        Op::Delete if !exists => Err(WriteError::NotFound),
        Op::Erase if state.id().is_empty() => Err(WriteError::NotFound),
        _ if (write.if_none_match && exists) || !write.if_match.as_ref().is_none_or(matches) => {
            Err(WriteError::PreconditionFailed)
        }
        Op::Create if exists => Err(WriteError::Exists),
        _ => Ok(()),
    }
}

/// Makes the delta supersede what the state knows of a property.
fn observe(observed: &mut Observed, name: &str, cells: &[Cell]) {
    observed.properties.insert(name.to_owned(), cells.iter().map(Cell::observed_time).collect());
    if cells.iter().any(|cell| cell.counter.is_some()) {
        observed.counters.insert(name.to_owned(), cells.iter().map(Cell::observed_tally).collect());
    }
}

fn is_live(cells: &[Cell]) -> bool {
    cells.iter().any(Cell::is_live)
}

/// Whether a sweep from this state covers all that the property holds.
fn is_sweepable(state: &EntityState, cells: &[Cell]) -> bool {
    let mut cells = cells.iter().zip(&state.authors);
    cells.all(|(cell, author)| cell.counter.is_none() && cell.observed_time() <= author.complete())
}

/// A sweep reaches only as far as no delta is missing, so it removes nothing that its author has not seen.
fn sweep(state: &EntityState, keep: BTreeSet<String>) -> Sweep {
    Sweep { floor: state.authors.iter().map(AuthorState::complete).collect(), keep }
}

fn sweep_if_due(state: &EntityState) -> Option<Sweep> {
    let mut kept = 0;
    let mut freed = 0;
    for (name, cells) in &state.properties {
        if is_live(cells) {
            kept += name.len();
        } else if is_sweepable(state, cells) {
            freed += name.len() + 12 * cells.len();
        }
    }
    let keep = state.properties.iter().filter(|(_, cells)| is_live(cells)).map(|(name, _)| name.clone());
    (freed > kept + SWEEP_THRESHOLD_BYTES).then(|| sweep(state, keep.collect()))
}

fn plan_delete(state: &EntityState, delta: &mut Delta) {
    delta.op = DeltaOp::Delete;
    let writes = state.authors.iter().map(|author| author.written.max(author.invalid).max(author.deleted));
    delta.observed.entity = Some(writes.collect());
    delta.observed.sweep = Some(sweep(state, BTreeSet::new()));
    for (name, cells) in state.properties.iter().filter(|(_, cells)| !is_sweepable(state, cells)) {
        observe(&mut delta.observed, name, cells);
    }
}

fn plan_sets(definition: &Definition, state: &EntityState, write: &Write, delta: &mut Delta) -> Result<(), Invalid> {
    let is_patch = write.op == Op::Patch;
    let exists = state.exists();
    for (name, value) in &write.properties {
        let resolver = definition.resolver(name);
        let cells = state.properties.get(name).map(Vec::as_slice).unwrap_or_default();
        if is_patch && value.is_null() {
            if is_live(cells) {
                observe(&mut delta.observed, name, cells);
            }
            continue;
        }
        // A missing entity can hold values of partly invalid deltas, which no client has read.
        let current = || single_valued(resolver).resolve(live(cells)).filter(|_| exists).unwrap_or_default();
        let merged = (write.merge && value.is_object()).then(|| merge(current(), value));
        let value = merged.as_ref().unwrap_or(value);
        if exists && is_unchanged(resolver, cells, value, is_patch) {
            continue;
        }
        check_type(resolver, "/properties", name, value)?;
        let value = match value.as_array().map(Vec::as_slice) {
            // One author has one live value.
            Some([_, .., newest]) if resolver == Resolver::All && write.keep_newest => {
                if exists && live(cells).into_iter().any(|live| equal(&live.into_value(), newest)) {
                    continue;
                }
                newest
            }
            _ if resolver == Resolver::All => single_value(name, value)?,
            _ => value,
        };
        if !cells.is_empty() {
            observe(&mut delta.observed, name, cells);
        }
        delta.set.insert(name.clone(), value.clone());
    }
    if !is_patch {
        let absent = state.properties.iter().filter(|(name, _)| !write.properties.contains_key(*name));
        absent.filter(|(_, cells)| is_live(cells)).for_each(|(name, cells)| observe(&mut delta.observed, name, cells));
    }
    Ok(())
}

/// Whether a set only writes back what was read. Under `sum`, two sites doing so would otherwise double the value.
fn is_unchanged(resolver: Resolver, cells: &[Cell], value: &Value, is_patch: bool) -> bool {
    let resolves_to = |value: &Value| resolver.resolve(live(cells)).is_some_and(|current| equal(&current, value));
    let is_only_value = || !is_patch && matches!(live(cells).as_slice(), [Live::Set(only)] if equal(only, value));
    match resolver {
        Resolver::Sum | Resolver::Counter => resolves_to(value),
        Resolver::Union => value.is_array() && resolves_to(&union([value.clone()])),
        Resolver::All if value.is_array() => lists_live_values(cells, value),
        Resolver::All | Resolver::Lww | Resolver::Min | Resolver::Max => is_only_value(),
    }
}

/// Whether this is an `all` property as it was read, even if a concurrent value has arrived since.
fn lists_live_values(cells: &[Cell], value: &Value) -> bool {
    let Some(items) = value.as_array().filter(|items| !items.is_empty()) else { return false };
    let values: Vec<_> = live(cells).into_iter().map(Live::into_value).collect();
    items.iter().all(|item| values.iter().any(|value| equal(value, item)))
}

/// The value to set for an `all` property. An array is the form in which the property is read.
fn single_value<'a>(name: &str, value: &'a Value) -> Result<&'a Value, Invalid> {
    match value.as_array().map(Vec::as_slice) {
        None => Ok(value),
        Some([only]) => Ok(only),
        Some(_) => {
            let message = "an array for an `all` property must list current values or hold one new value; \
                           write one value, and wrap it as [[…]] if it is an array";
            Err(Invalid::at("/properties", name, message))
        }
    }
}

fn check_type(resolver: Resolver, parent: &str, name: &str, value: &Value) -> Result<(), Invalid> {
    match resolver {
        Resolver::Sum | Resolver::Counter if Decimal::of(value).is_none() => {
            Err(Invalid::at(parent, name, format!("a `{resolver}` property takes a number between -1e20 and 1e20")))
        }
        Resolver::Union if !value.is_array() => Err(Invalid::at(parent, name, "a `union` property takes an array")),
        _ => Ok(()),
    }
}

fn plan_adds(definition: &Definition, write: &Write, delta: &mut Delta) -> Result<(), Invalid> {
    for (name, value) in &write.add {
        let resolver = definition.resolver(name);
        if !matches!(resolver, Resolver::Counter | Resolver::Sum | Resolver::Union) {
            let message =
                format!("only `counter`, `sum` and `union` properties take `add`, and this one is `{resolver}`");
            return Err(Invalid::at("/add", name, message));
        }
        check_type(resolver, "/add", name, value)?;
        if value.as_array().is_none_or(|elements| !elements.is_empty()) {
            delta.add.insert(name.clone(), value.clone());
        }
    }
    Ok(())
}

/// Elements that the site does not have are left out, so a concurrent add survives.
fn plan_removals(
    definition: &Definition,
    state: &EntityState,
    write: &Write,
    delta: &mut Delta,
) -> Result<(), Invalid> {
    for (name, value) in &write.remove {
        let resolver = definition.resolver(name);
        if resolver != Resolver::Union {
            let message = format!("only `union` properties take `remove`, and this one is `{resolver}`");
            return Err(Invalid::at("/remove", name, message));
        }
        check_type(resolver, "/remove", name, value)?;
        let Some(cells) = state.properties.get(name) else { continue };
        let current = resolver.resolve(live(cells)).unwrap_or_default();
        let texts = |array: &Value| array.as_array().into_iter().flatten().map(canonical).collect::<Vec<_>>();
        let unwanted = BTreeSet::from_iter(texts(value));
        let held = current.as_array().into_iter().flatten().cloned().zip(texts(&current));
        let (elements, texts): (Vec<_>, Vec<_>) = held.filter(|(_, text)| unwanted.contains(text)).unzip();
        if !elements.is_empty() {
            delta.remove.insert(name.clone(), elements);
            let clock = cells.iter().map(|cell| cell.observed_elements(&texts));
            delta.observed.elements.insert(name.clone(), clock.collect());
        }
    }
    Ok(())
}

/// The resolver that gives the schema and a merge patch their value. Under `all`, that is the newest one.
fn single_valued(resolver: Resolver) -> Resolver {
    if resolver == Resolver::All { Resolver::Lww } else { resolver }
}

/// The entity that the delta leaves, as the schema sees it.
fn entity_after(definition: &Definition, state: &EntityState, delta: &Delta) -> Result<Properties, WriteError> {
    let resolve = |name: &str, live| single_valued(definition.resolver(name)).resolve(live);
    let current = || state.properties.iter().filter(|(_, cells)| is_live(cells));
    let names: BTreeSet<_> = current().map(|(name, _)| name).chain(delta.set.keys()).chain(delta.add.keys()).collect();
    let mut entity = Properties::new();
    for name in names {
        let kept = state.properties.get(name).filter(|_| !delta.observed.properties.contains_key(name));
        let mut values = kept.map(|cells| live(cells)).unwrap_or_default();
        if let Some(removed) = delta.remove.get(name) {
            let Value::Array(mut elements) = union(values.into_iter().map(Live::into_value)) else { continue };
            // Both are sorted.
            elements.retain(|element| removed.binary_search_by(|other| compare(other, element)).is_err());
            values = vec![Live::Elements(elements)];
        }
        values.extend(delta.set.get(name).cloned().map(Live::Set));
        let added = |add: &Value| Decimal::of(add).map_or_else(|| Live::Set(add.clone()), Live::Total);
        values.extend(delta.add.get(name).map(added));
        entity.extend(resolve(name, values).map(|value| (name.clone(), value)));
    }
    // A merge can exceed the limit. Such an entity accepts the writes that do not grow it.
    let after = size(&entity);
    if after > MAX_ENTITY_BYTES {
        let before = current().filter_map(|(name, cells)| Some((name.clone(), resolve(name, live(cells))?)));
        if after > size(&before.collect::<Properties>()) {
            return Err(WriteError::TooLarge { what: "entity", max: MAX_ENTITY_BYTES });
        }
    }
    Ok(entity)
}

fn check_size(delta: &Delta) -> Result<(), WriteError> {
    // The request is bounded, so only large observations make it worth measuring the delta.
    let observed = &delta.observed;
    let kept = observed.sweep.iter().flat_map(|sweep| &sweep.keep);
    let names = observed.properties.keys().chain(observed.elements.keys()).chain(kept);
    let bound: usize = names.map(|name| 12 * name.len() + 16 + 96 * observed.authors.len()).sum();
    if bound > MAX_DELTA_BYTES / 2 && size(delta) + FRAMING_BYTES > MAX_DELTA_BYTES {
        return Err(WriteError::TooLarge { what: "delta", max: MAX_DELTA_BYTES });
    }
    Ok(())
}
