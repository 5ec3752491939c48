//! Bounds the cost of reference cycles that consume nothing of the value.
//!
//! Such a cycle counts as valid where it closes. So a unit's result depends on which units of its strongly connected
//! component are open, and is cached once for each such set.

use std::collections::{BTreeSet, HashSet};

use super::units::{Link, Unit};

/// The most sets of open units with which one unit may be applied to a value.
const MAX_OPEN_SETS: usize = 64;

/// Each unit's strongly connected component under in-place links. `None` if a unit exceeds [`MAX_OPEN_SETS`].
pub(super) fn bounded_components(units: &[Unit]) -> Option<Vec<usize>> {
    let components = components(units);
    let mut open_sets = vec![HashSet::new(); units.len()];
    let mut pending = Vec::new();
    for (index, unit) in units.iter().enumerate() {
        pending.push((index, BTreeSet::new()));
        pending.extend(unit.is_recursion_target.then(|| (index, BTreeSet::from([index]))));
    }
    while let Some((unit, open)) = pending.pop() {
        let known = open_sets.get_mut(unit)?;
        if !known.insert(open.clone()) {
            continue;
        }
        if known.len() > MAX_OPEN_SETS {
            return None;
        }
        for link in in_place(units, unit) {
            let closes_cycle = link.is_recursive && open.contains(&link.unit);
            if !closes_cycle && components.get(link.unit) == components.get(unit) {
                let mut open = open.clone();
                open.extend(link.is_recursive.then_some(link.unit));
                pending.push((link.unit, open));
            }
        }
    }
    Some(components)
}

fn in_place(units: &[Unit], unit: usize) -> &[Link] {
    units.get(unit).map_or(&[], |unit| &unit.in_place)
}

/// Kosaraju's algorithm. A component is named after one of its units.
fn components(units: &[Unit]) -> Vec<usize> {
    let mut referrers = vec![Vec::new(); units.len()];
    for unit in 0..units.len() {
        for link in in_place(units, unit) {
            if let Some(referrers) = referrers.get_mut(link.unit) {
                referrers.push(unit);
            }
        }
    }
    let mut components = vec![None; units.len()];
    for root in postorder(units).into_iter().rev() {
        let mut pending = vec![root];
        while let Some(unit) = pending.pop() {
            if let Some(component @ None) = components.get_mut(unit) {
                *component = Some(root);
                pending.extend(referrers.get(unit).into_iter().flatten());
            }
        }
    }
    components.into_iter().flatten().collect()
}

fn postorder(units: &[Unit]) -> Vec<usize> {
    let mut order = Vec::new();
    let mut visited = HashSet::new();
    for root in 0..units.len() {
        let mut path = Vec::from_iter(visited.insert(root).then(|| (root, in_place(units, root).iter())));
        while let Some((unit, links)) = path.last_mut() {
            match links.find(|link| visited.insert(link.unit)) {
                Some(link) => path.push((link.unit, in_place(units, link.unit).iter())),
                None => {
                    order.push(*unit);
                    path.pop();
                }
            }
        }
    }
    order
}
