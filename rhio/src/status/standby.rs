//! What a standby reports as its status and health: the leader's, combined with its own. No IO.

use rhio_api::model::{Ha, Health, NodeStatus, Problem, Verdict};
use rhio_router::ErrorCode;
use serde_json::{Value, json};

use super::health::degrading;

/// The leader's health with the standby's readiness, and with the problems that only the standby has.
pub fn health(mut leader: Health, own: &Health, replica: &str) -> Health {
    let is_same = |a: &Problem, b: &Problem| a.code == b.code && a.what == b.what;
    for problem in &mut leader.problems {
        problem.blocks_readiness = own.problems.iter().any(|ours| ours.blocks_readiness && is_same(ours, problem));
    }
    let only_ours = own.problems.iter().filter(|ours| !leader.problems.iter().any(|other| is_same(ours, other)));
    let label = |ours: &Problem| Problem { what: format!("{} on standby {replica}", ours.what), ..ours.clone() };
    let only_ours: Vec<_> = only_ours.map(label).collect();
    leader.problems.extend(only_ours);
    leader.problems.sort_by_key(|problem| !problem.blocks_readiness);
    if leader.status == Verdict::Running && own.status != Verdict::Running {
        leader.status = Verdict::Degraded;
    }
    Health { ready: own.ready, ..leader }
}

/// The leader's status with the fields that describe the standby. It stays JSON, because a newer leader has more fields.
pub fn status(mut leader: Value, own: &NodeStatus) -> Option<Value> {
    let Ha { replica, indexes, .. } = own.ha.as_ref()?;
    let health = health(serde_json::from_value(leader.get_mut("health")?.take()).ok()?, &own.health, replica);
    let fields = [
        ("/health", json!(health)),
        ("/role", json!(own.role)),
        ("/ha/replica", json!(replica)),
        ("/ha/indexes", json!(indexes)),
        ("/listens", json!(own.listens)),
        ("/commands_enabled", json!(own.commands_enabled)),
    ];
    for (pointer, value) in fields {
        *leader.pointer_mut(pointer)? = value;
    }
    Some(leader)
}

/// Adds the `no-leader` problem to the standby's own health.
pub fn add_no_leader(own: &mut Health, reason: String) {
    own.problems.push(degrading("leader".to_owned(), reason, ErrorCode::NoLeader));
    if own.status == Verdict::Running {
        own.status = Verdict::Degraded;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::health::{Inputs, evaluate};

    fn with(status: Verdict, failing: &[&str]) -> Health {
        let base = evaluate(&Inputs::default());
        let problem = |what: &&str| Problem { what: (*what).to_owned(), ..base.problems[0].clone() };
        Health { status, ready: failing.is_empty(), problems: failing.iter().map(problem).collect(), ..base.clone() }
    }

    #[test]
    fn the_problems_are_those_of_both_and_the_readiness_is_the_standbys() {
        let merged = |leader, own| {
            let Health { status, ready, problems, .. } = health(leader, &own, "b");
            let problems: Vec<_> =
                problems.iter().map(|one| format!("{} {}", one.what, one.blocks_readiness)).collect();
            format!("{status:?} {ready}: {}", problems.join(", "))
        };
        assert_eq!(merged(with(Verdict::Error, &["x"]), with(Verdict::Running, &[])), "Error true: x false");
        assert_eq!(
            merged(with(Verdict::Running, &[]), with(Verdict::Error, &["x"])),
            "Degraded false: x on standby b true"
        );
        assert_eq!(
            merged(with(Verdict::Degraded, &["x", "y"]), with(Verdict::Degraded, &["y", "z"])),
            "Degraded false: y true, z on standby b true, x false"
        );
    }
}
