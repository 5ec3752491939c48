//! What an operator does to end a conflict between the sites' consumers.

use rhio_core::messages::consumers::promotion::Candidate;

/// How to end a conflict in which rhio cannot tell whose position is right.
pub const CONFLICT_REMEDY: &str =
    "run 'rhio demote' at the site whose position is wrong, then 'rhio promote --force' at the other";

/// How to end the state in which both sites are active.
pub fn both_active_remedy(Candidate { local, source, .. }: &Candidate) -> &'static str {
    if local.is_drill() && !source.is_drill() {
        "to end this site's drill, run 'rhio demote' here"
    } else if source.is_drill() && !local.is_drill() {
        "to end the other site's drill, run 'rhio demote' there"
    } else if source.succeeds(*local) && !local.succeeds(*source) {
        "the other site has the newer position, so run 'rhio demote' here"
    } else if local.succeeds(*source) && !source.succeeds(*local) {
        "this site has the newer position, so run 'rhio demote' at the other"
    } else {
        "run 'rhio demote' at the standby"
    }
}
