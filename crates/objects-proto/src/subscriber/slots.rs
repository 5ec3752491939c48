//! Assigns stored state to the subscriptions that write to one bucket under one local prefix.
//!
//! Their prefixes are disjoint. Each has a numbered slot that holds its catalog copy and checkpoint, and that it keeps when
//! its prefix changes.

/// Whether some key starts with both.
pub fn overlap(one: &str, other: &str) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// The slot for a subscription with `prefix`, given each slot's last prefix; `slots.len()` for a new one. `is_used`
/// returns whether a prefix overlaps that of a configured subscription.
pub fn choose(slots: &[String], prefix: &str, is_used: impl Fn(&str) -> bool) -> usize {
    let find = |matches: &dyn Fn(&str) -> bool| slots.iter().position(|slot| matches(slot));
    find(&|slot| slot == prefix)
        .or_else(|| find(&|slot| overlap(slot, prefix)))
        .or_else(|| find(&|slot| !is_used(slot)))
        .unwrap_or(slots.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slots of the configured prefixes, claimed in that order.
    fn assign(slots: &[&str], configured: &[&str]) -> Vec<usize> {
        let mut slots: Vec<String> = slots.iter().map(ToString::to_string).collect();
        let claim = |prefix: &&str| {
            let index = choose(&slots, prefix, |slot| configured.iter().any(|other| overlap(slot, other)));
            slots.resize(slots.len().max(index + 1), String::new());
            slots[index] = prefix.to_string();
            index
        };
        configured.iter().map(claim).collect()
    }

    #[test]
    fn a_subscription_keeps_its_slot_and_never_takes_that_of_another() {
        assert_eq!(assign(&[""], &["a/"]), [0], "narrowed");
        assert_eq!(assign(&["a/"], &["b/"]), [0], "replaced");
        assert_eq!(assign(&[""], &["a/", "b/"]), [0, 1], "split");
        assert_eq!(assign(&["a/"], &["b/", "a/x/"]), [1, 0], "added in front of one that is narrowed");
        assert_eq!(assign(&["a/", "b/"], &["b/"]), [1], "the first is removed");
        assert_eq!(assign(&["a/", "b/"], &["b/", "a/"]), [1, 0], "reordered");
        assert_eq!(assign(&["", "b/"], &["b/", "a/"]), [1, 0], "split again");
    }
}
