//! This process's role among the instances of its node.

use rhio_api::model::Role;
use rhio_nats::lease::Lease;
use tokio::sync::watch;

/// The instance that holds the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its host name.
    pub replica: String,
    /// The random id of its process.
    pub replica_id: String,
}

/// The role, and what is known of the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleState {
    /// Whether `ha.enabled` is set.
    pub enabled: bool,
    pub role: Role,
    /// This process's host name.
    pub replica: String,
    /// This process's random id.
    pub replica_id: String,
    /// The leader, which may be this process. `None` while the lease is free or expired, and without `ha`.
    pub leader: Option<Leader>,
    pub term: u64,
    /// How often this process has become the leader.
    pub takeovers: u64,
}

#[derive(Debug, Default)]
pub struct RoleStatus(watch::Sender<(RoleState, Lease)>);

impl RoleStatus {
    /// The current state. A leader whose lease has expired is a standby, even before it has noticed.
    pub fn get(&self) -> RoleState {
        let (state, lease) = self.0.borrow().clone();
        if lease.is_held() { state } else { RoleState { role: Role::Standby, leader: None, ..state } }
    }

    /// Changes the state. `lease` is the leader's own, and the default on a standby.
    pub fn update(&self, lease: Lease, change: impl FnOnce(&mut RoleState)) {
        self.0.send_modify(|(state, current)| {
            change(state);
            *current = lease;
        });
    }
}
