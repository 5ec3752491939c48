//! Holds the configuration and the roster, the peers that joined by invite. Whenever either changes, it resolves peers'
//! names and starts and stops the workers of publications and subscriptions to match.
//!
//! A subscription that cannot start gets a placeholder, which only shows the reason in the status.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::settings::router::{DesiredEntries, Node, Settings};
use tokio::sync::watch;
use tracing::warn;

use super::contexts::Contexts;
use super::roster::Roster;
use super::tasks::Tasks;
use crate::status::diagnostic::Diagnostic;

pub mod gate;
pub mod names;
pub mod placeholder;
mod workers;

use gate::{RosterGate, RosterLoad};
use names::Resolved;
use placeholder::Placeholder;

pub struct Reconciler {
    contexts: Contexts,
    settings: Settings,
    tasks: Tasks,
    /// Broadcasts whether the roster has been loaded from JetStream. Publishers wait for that before they start.
    gate: RosterGate,
    /// Held during a whole reconciliation, so that a reload and a join cannot interleave.
    state: Mutex<State>,
    /// The configured and the joined peers.
    pub nodes: watch::Sender<Vec<Node>>,
}

#[derive(Default)]
struct State {
    configured: DesiredEntries,
    roster: Roster,
    reconciled: Reconciled,
}

/// The results of the last reconciliation that the status reports.
#[derive(Clone, Default)]
pub struct Reconciled {
    /// The peers that the configuration does not list.
    pub joined: BTreeSet<PublicKey>,
    pub placeholders: Vec<Placeholder>,
    /// Errors that degrade health, each with the name of what it affects.
    pub conditions: Vec<(String, Diagnostic)>,
}

impl Reconciler {
    pub fn new(contexts: Contexts, settings: Settings, tasks: Tasks, gate: RosterGate) -> Self {
        Self { contexts, settings, tasks, gate, state: Mutex::default(), nodes: watch::Sender::default() }
    }

    pub fn with_configured<T>(&self, read: impl FnOnce(&DesiredEntries) -> T) -> T {
        read(&self.state.lock().configured)
    }

    pub fn with_roster<T>(&self, read: impl FnOnce(&Roster) -> T) -> T {
        read(&self.state.lock().roster)
    }

    /// Runs `read` while no reconciliation does, so that an entry is seen either as a placeholder or as a worker.
    pub fn with_reconciled<T>(&self, read: impl FnOnce(&Reconciled) -> T) -> T {
        read(&self.state.lock().reconciled)
    }

    pub fn set_configured(&self, configured: &DesiredEntries) {
        let mut state = self.state.lock();
        state.configured = configured.clone();
        self.apply(&mut state, &self.gate.load());
    }

    /// Puts a stored roster into effect, and lets publishers start.
    pub fn set_roster(&self, roster: Roster) {
        let mut state = self.state.lock();
        if state.roster != roster || self.gate.load() != RosterLoad::Done {
            state.roster = roster;
            self.apply(&mut state, &RosterLoad::Done);
        }
    }

    /// Reports why the roster cannot be loaded, unless one is already in effect.
    pub fn set_load_failure(&self, failure: Diagnostic) {
        let mut state = self.state.lock();
        let failed = RosterLoad::Failed(failure);
        if ![&RosterLoad::Done, &failed].contains(&&self.gate.load()) {
            self.apply(&mut state, &failed);
        }
    }

    fn apply(&self, state: &mut State, load: &RosterLoad) {
        let Resolved { desired, blocked, mut conditions } =
            names::resolve(&state.configured, &state.roster, self.contexts.replication.me);
        self.nodes.send_if_modified(|nodes| std::mem::replace(nodes, desired.nodes.clone()) != *nodes);
        workers::apply(self, &desired, &state.configured);
        self.gate.set(load.clone());

        // Until the roster is loaded, an unknown name may belong to a joined peer, so it is not reported as an error.
        if *load != RosterLoad::Done {
            conditions.clear();
        }
        for (what, condition) in conditions.iter().filter(|condition| !state.reconciled.conditions.contains(condition))
        {
            warn!(code = condition.code(), remedy = condition.remedy(), "{what}: {condition}");
        }
        let placeholder = |(entry, reason)| {
            let before = state.reconciled.placeholders.iter().find(|before| before.entry == entry).cloned();
            let placeholder = before.unwrap_or_else(|| Placeholder::new(entry));
            match load {
                RosterLoad::Pending => {}
                RosterLoad::Failed(failure) => placeholder.status.set_waiting(failure.clone()),
                RosterLoad::Done => placeholder.status.set_waiting(reason),
            }
            placeholder
        };
        let placeholders = blocked.into_iter().map(placeholder).collect();
        let joined = desired.nodes.iter().skip(state.configured.nodes.len()).map(|node| node.public_key).collect();
        state.reconciled = Reconciled { joined, placeholders, conditions };
    }
}
