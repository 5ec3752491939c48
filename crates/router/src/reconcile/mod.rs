//! Holds the configuration, the [roster](crate::roster) and the facts that patterns depend on. Whenever one changes, it
//! expands patterns, resolves peers' names, and starts and stops the entries' workers to match.
//!
//! A subscription that cannot start gets a placeholder, which only shows the reason in the status.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use rhio_api::model::Pattern;
use rhio_core::id::PublicKey;
use rhio_core::patterns::{self, Expansion, Facts, Input, Listing};
use rhio_core::settings::only_peer::peer_count;
use rhio_core::settings::router::{DesiredEntries, Node, Settings};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::watch;
use tracing::warn;

use super::contexts::Contexts;
use super::roster::Roster;
use super::tasks::Tasks;

pub mod gate;
mod mirrors;
pub mod names;
pub mod placeholder;
mod relist;
pub mod reports;
mod site_role;
mod workers;

use gate::{RosterGate, RosterLoad};
use names::Resolved;
use placeholder::Placeholder;
use relist::Relist;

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
    /// Sent after every reconciliation.
    pub expansion: watch::Sender<Arc<Expansion>>,
    /// What [`Roster::needs_allow`] should be. It is in effect before it is stored.
    pub needs_allow: watch::Sender<bool>,
    pub relist_streams: Relist,
    pub relist_buckets: Relist,
}

#[derive(Default)]
struct State {
    configured: DesiredEntries,
    roster: Roster,
    facts: Facts,
    failures: reports::Failures,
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
    pub unlisted_authors: Vec<(String, Vec<PublicKey>)>,
    /// One for each of the expansion's reports, in their order.
    pub patterns: Vec<Pattern>,
    pub expansion: Arc<Expansion>,
}

enum Freshness {
    Current,
    Stale,
}

impl Reconciler {
    pub fn new(contexts: Contexts, settings: Settings, tasks: Tasks, gate: RosterGate) -> Self {
        let facts = Facts {
            state_stream: contexts.replication.state.name().to_owned(),
            inbox_prefix: contexts.messages.client.inbox_prefix().to_owned(),
            ..Facts::default()
        };
        let state = Mutex::new(State { facts, ..State::default() });
        Self {
            contexts,
            settings,
            tasks,
            gate,
            state,
            nodes: Default::default(),
            expansion: Default::default(),
            needs_allow: Default::default(),
            relist_streams: Relist::default(),
            relist_buckets: Relist::default(),
        }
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

    /// Derives the site's role again, after the record of a stream has changed.
    pub fn update_role(&self) {
        let Reconciled { patterns, expansion, .. } = &mut self.state.lock().reconciled;
        let role = site_role::publish(&self.contexts, expansion);
        for (pattern, report) in patterns.iter_mut().zip(&expansion.reports) {
            pattern.awaits_move = reports::awaits_move(report, role);
        }
    }

    /// What a peer may read. `None` until the joined peers are loaded.
    pub fn listing(&self, peer: &PublicKey) -> Option<Listing> {
        let _no_reconciliation = self.state.lock();
        (self.gate.load() == RosterLoad::Done).then(|| self.expansion.borrow().listing(&self.nodes.borrow(), peer))
    }

    /// Sets one of the facts. It is copied only if it has changed.
    pub fn set_fact<T: Clone + PartialEq>(&self, field: impl FnOnce(&mut Facts) -> &mut T, value: &T) {
        let mut state = self.state.lock();
        let current = field(&mut state.facts);
        if current != value {
            current.clone_from(value);
            self.apply(&mut state, &self.gate.load());
        }
    }

    /// Sets an author's listing, unless no pattern needs it any more. Returns whether it has changed.
    pub fn set_listing(&self, author: PublicKey, listing: Option<Listing>) -> bool {
        let mut state = self.state.lock();
        let listing = listing.filter(|_| state.reconciled.expansion.authors.contains(&author));
        let is_change = state.facts.listings.get(&author) != listing.as_ref();
        if is_change {
            state.facts.listings.remove(&author);
            state.facts.listings.extend(listing.map(|listing| (author, listing)));
            self.apply(&mut state, &self.gate.load());
        }
        is_change
    }

    /// Records the outcome of refreshing one of the facts.
    pub fn set_input(&self, input: Input, outcome: Result<(), Diagnostic>) {
        self.mark(&input, if outcome.is_ok() { Freshness::Current } else { Freshness::Stale });
        self.explain(input, outcome.err());
    }

    /// Marks a fact as outdated, without reporting an error yet.
    pub fn set_stale(&self, input: Input) {
        self.mark(&input, Freshness::Stale);
    }

    /// Sets the error that the patterns which lack an input report.
    pub fn explain(&self, input: Input, failure: Option<Diagnostic>) {
        let mut state = self.state.lock();
        if state.failures.get(&input) != failure.as_ref() {
            state.failures.remove(&input);
            state.failures.extend(failure.map(|failure| (input, failure)));
            self.apply(&mut state, &self.gate.load());
        }
    }

    fn mark(&self, input: &Input, freshness: Freshness) {
        let mut state = self.state.lock();
        let is_change = match freshness {
            Freshness::Stale => state.facts.stale.insert(input.clone()),
            Freshness::Current => state.facts.stale.remove(input),
        };
        if is_change {
            self.apply(&mut state, &self.gate.load());
        }
    }

    fn apply(&self, state: &mut State, load: &RosterLoad) {
        let me = self.contexts.replication.me;
        let nodes = state.roster.nodes(&state.configured.nodes);
        let is_ambiguous = state.roster.needs_allow || *self.needs_allow.borrow() || peer_count(&nodes, Some(me)) > 1;
        let needs_allow = is_ambiguous && state.configured.entries_without_readers().is_some();
        self.needs_allow.send_if_modified(|current| std::mem::replace(current, needs_allow) != needs_allow);
        // Without the joined peers, a configured one may only seem to be the only peer. None is served while `Pending`.
        let configured = if needs_allow || matches!(load, RosterLoad::Failed(_)) {
            state.configured.clone()
        } else {
            state.configured.for_peers(&nodes, Some(me))
        };
        let expansion = Arc::new(patterns::expand(&configured, &nodes, me, &state.facts));
        let Resolved { desired, blocked, mut conditions } = names::resolve(&expansion.entries, &state.roster, me);
        self.nodes.send_if_modified(|current| std::mem::replace(current, nodes) != *current);
        let role = site_role::publish(&self.contexts, &expansion);
        workers::apply(self, &desired, &expansion);
        if *load == RosterLoad::Done {
            self.contexts.replication.links.set_invited(state.roster.invited(&state.configured.nodes, now_millis()));
        }
        self.gate.set(load.clone());
        let known = reports::Known { failures: &state.failures, facts: &state.facts, nodes: &desired.nodes, role };
        conditions.extend(expansion.reports.iter().flat_map(|report| reports::conditions(report, known)));
        conditions.extend(configured.entries_without_readers().map(|entries| {
            let message = format!(
                "no peer may read {entries}, because 'allow' is missing and this node has, or had, several peers"
            );
            ("'publish'".to_owned(), Diagnostic::new(ErrorCode::AllowMissing, message))
        }));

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
        let patterns = expansion.reports.iter().map(|report| reports::describe(report, known)).collect();
        let unlisted_authors =
            expansion.reports.iter().map(|it| reports::unlisted_authors(it, &state.failures)).collect();
        state.reconciled = Reconciled {
            joined,
            placeholders,
            conditions,
            unlisted_authors,
            patterns,
            expansion: Arc::clone(&expansion),
        };
        self.expansion.send_replace(expansion);
    }
}
