//! Turns a client's write into a delta.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::Properties;
use crate::decimal::Decimal;
use crate::definition::{Definition, VOTES};
use crate::delta::{Delta, DeltaOp, Observed, Sweep};
use crate::error::{Invalid, WriteError};
use crate::ids::DeltaId;
use crate::limits::{MAX_DELTA_BYTES, MAX_ENTITY_BYTES};
use crate::property::Cell;
use crate::resolver::{Live, Resolver, union};
use crate::signed::FRAMING_BYTES;
use crate::state::{AuthorState, EntityState};
use crate::value::{equal, size};
use crate::view::live;
use crate::write::{Op, Write};

/// The start of the year 9000. No clock pushes an author further, so it always has later times left.
const MAX_ADOPTED_TIME: u64 = 221_845_392_000_000_000;
/// A write sweeps once the tombstones take this many bytes more than the list of properties to keep.
const SWEEP_THRESHOLD_BYTES: usize = 1024;

/// The delta for a write by `id.author`, or `None` if it changes nothing and has no idempotency key.
///
/// `now` is the wall clock in microseconds. The caller first looks up [`Write::key`], since a retry must not be
/// planned again. The delta passes [`Definition::admit`].
///
/// # Errors
/// When a limit, a precondition, a resolver or the schema forbids the write.
pub fn plan(
    definition: &Definition,
    state: &EntityState,
    write: &Write,
    id: DeltaId,
    now: u64,
) -> Result<Option<Delta>, WriteError> {
    write.check()?;
    check_preconditions(state, write)?;
    let own = state.author(&(&id.author).into());
    let adopted = now.max(state.latest_time().saturating_add(1)).min(MAX_ADOPTED_TIME);
    let mut delta = Delta {
        collection: definition.name.clone(),
        entity: write.id.clone(),
        id,
        time: adopted.max(own.map_or(0, |own| own.known).saturating_add(1)),
        op: DeltaOp::Write,
        key: write.key(&id.author),
        set: Properties::new(),
        add: Properties::new(),
        observed: Observed { previous: own.map_or(0, |own| own.applied), ..Observed::default() },
        dropped: None,
    };
    let mut entity = None;
    if write.op == Op::Delete {
        plan_delete(state, &mut delta);
    } else {
        plan_sets(definition, state, write, &mut delta)?;
        plan_adds(definition, write, &mut delta)?;
        if !delta.set.is_empty() || !delta.add.is_empty() || !delta.observed.properties.is_empty() || !state.exists() {
            entity = Some(entity_after(definition, state, &delta)?);
            if definition.name != VOTES {
                delta.observed.sweep = sweep_if_due(state);
            }
        } else if delta.key.is_some() {
            delta.op = DeltaOp::Noop;
        } else {
            return Ok(None);
        }
    }
    delta.observed.name_authors(state.authors.iter().map(|author| author.key));
    check_size(&delta)?;
    delta.check()?;
    definition.admit(&delta)?;
    if let Some((schema, entity)) = definition.schema.as_ref().zip(entity) {
        schema.check_entity(entity)?;
    }
    Ok(Some(delta))
}

fn check_preconditions(state: &EntityState, write: &Write) -> Result<(), WriteError> {
    let exists = state.exists();
    let matches = |tags: &String| {
        let version = state.version();
        exists && tags.split(',').map(str::trim).any(|tag| tag == "*" || tag.trim_matches('"') == version)
    };
    match write.op {
        Op::Delete if !exists => Err(WriteError::NotFound),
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
    let (mut kept, mut freed) = (0, 0);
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
    delta.observed.entity = Some(state.authors.iter().map(|author| author.written.max(author.deleted)).collect());
    delta.observed.sweep = Some(sweep(state, BTreeSet::new()));
    for (name, cells) in state.properties.iter().filter(|(_, cells)| !is_sweepable(state, cells)) {
        observe(&mut delta.observed, name, cells);
    }
}

fn plan_sets(definition: &Definition, state: &EntityState, write: &Write, delta: &mut Delta) -> Result<(), Invalid> {
    let (is_patch, exists) = (write.op == Op::Patch, state.exists());
    for (name, value) in &write.properties {
        let resolver = definition.resolver(name);
        let cells = state.properties.get(name).map(Vec::as_slice).unwrap_or_default();
        // A missing entity can hold values of partly invalid deltas, which nobody has read.
        if exists && is_unchanged(resolver, cells, value, is_patch) {
            continue;
        }
        if is_patch && value.is_null() {
            if is_live(cells) {
                observe(&mut delta.observed, name, cells);
            }
            continue;
        }
        check_type(resolver, "/properties", name, value)?;
        let value = if resolver == Resolver::All { single_value(name, value)? } else { value };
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
        Resolver::Sum => resolves_to(value),
        Resolver::Union => value.is_array() && resolves_to(&union([value.clone()])),
        Resolver::All if value.is_array() => lists_live_values(cells, value),
        Resolver::All => is_only_value(),
        // A null that a patch writes back is a value, not a removal.
        Resolver::Lww | Resolver::Min | Resolver::Max if is_patch => value.is_null() && resolves_to(value),
        Resolver::Lww | Resolver::Min | Resolver::Max => is_only_value(),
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
        Resolver::Sum if Decimal::of(value).is_none() => {
            Err(Invalid::at(parent, name, "a `sum` property takes a number between -1e20 and 1e20"))
        }
        Resolver::Union if !value.is_array() => Err(Invalid::at(parent, name, "a `union` property takes an array")),
        _ => Ok(()),
    }
}

fn plan_adds(definition: &Definition, write: &Write, delta: &mut Delta) -> Result<(), Invalid> {
    for (name, value) in &write.add {
        let resolver = definition.resolver(name);
        if !matches!(resolver, Resolver::Sum | Resolver::Union) {
            let message = format!("only `sum` and `union` properties take `add`, and this one is `{resolver}`");
            return Err(Invalid::at("/add", name, message));
        }
        check_type(resolver, "/add", name, value)?;
        if value.as_array().is_none_or(|elements| !elements.is_empty()) {
            delta.add.insert(name.clone(), value.clone());
        }
    }
    Ok(())
}

/// The entity that the delta leaves, as the schema sees it: an `all` property has its newest value.
fn entity_after(definition: &Definition, state: &EntityState, delta: &Delta) -> Result<Properties, WriteError> {
    let resolve = |name: &str, live| match definition.resolver(name) {
        Resolver::All => Resolver::Lww.resolve(live),
        resolver => resolver.resolve(live),
    };
    let current = || state.properties.iter().filter(|(_, cells)| is_live(cells));
    let names: BTreeSet<_> = current().map(|(name, _)| name).chain(delta.set.keys()).chain(delta.add.keys()).collect();
    let mut entity = Properties::new();
    for name in names {
        let kept = state.properties.get(name).filter(|_| !delta.observed.properties.contains_key(name));
        let mut values = kept.map(|cells| live(cells)).unwrap_or_default();
        values.extend(delta.set.get(name).cloned().map(Live::Set));
        values.extend(
            delta.add.get(name).map(|add| Decimal::of(add).map_or_else(|| Live::Set(add.clone()), Live::Total)),
        );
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
    let names = observed.properties.keys().chain(observed.sweep.iter().flat_map(|sweep| &sweep.keep));
    let bound: usize = names.map(|name| 12 * name.len() + 16 + 96 * observed.authors.len()).sum();
    if bound > MAX_DELTA_BYTES / 2 && size(delta) + FRAMING_BYTES > MAX_DELTA_BYTES {
        return Err(WriteError::TooLarge { what: "delta", max: MAX_DELTA_BYTES });
    }
    Ok(())
}
