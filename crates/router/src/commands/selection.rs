//! Selects the subscriptions and patterns that an operator's command names.

use std::sync::Arc;

use rhio_api::CommandError;
use rhio_api::model::Pattern;
use rhio_core::id::PublicKey;
use rhio_core::settings::overlap;
use rhio_messages::subscription::Subscription;
use rhio_mirrors::Mirror;
use rhio_objects::subscription::BucketSubscription;
use rhio_replication::control::Control;
use rhio_replication::status::EntryStatus;
use tokio_util::sync::CancellationToken;

use crate::Router;
use crate::contexts::Contexts;
use crate::reconcile::Reconciled;

#[derive(Clone)]
pub enum Target {
    Stream(Arc<Subscription>),
    Mirror(Arc<Mirror>),
    Bucket(Arc<BucketSubscription>),
}

impl Target {
    pub fn status(&self) -> &EntryStatus {
        match self {
            Self::Stream(entry) => &entry.status,
            Self::Mirror(entry) => &entry.status,
            Self::Bucket(entry) => &entry.status,
        }
    }

    pub fn control(&self) -> &Control {
        match self {
            Self::Stream(entry) => &entry.control,
            Self::Mirror(entry) => &entry.control,
            Self::Bucket(entry) => &entry.control,
        }
    }

    pub fn is_stopped(&self) -> bool {
        match self {
            Self::Stream(entry) => entry.stop.is_cancelled(),
            Self::Mirror(entry) => entry.stop.is_cancelled(),
            Self::Bucket(entry) => entry.stop.is_cancelled(),
        }
    }

    pub fn author(&self) -> PublicKey {
        match self {
            Self::Stream(entry) => entry.author,
            Self::Mirror(entry) => entry.author,
            Self::Bucket(entry) => entry.author,
        }
    }

    /// Its local stream, or its bucket and prefix.
    pub fn destination(&self) -> String {
        match self {
            Self::Stream(entry) => entry.stream.clone(),
            Self::Mirror(entry) => entry.stream.clone(),
            Self::Bucket(entry) => entry.destination(),
        }
    }

    /// Its NAME in `rhio status`: its label, or else the author's subject or bucket.
    pub fn name(&self) -> String {
        self.status().label().unwrap_or_else(|| match self {
            Self::Stream(entry) => entry.filter.to_string(),
            Self::Mirror(entry) => entry.stream.clone(),
            Self::Bucket(entry) => entry.remote.clone(),
        })
    }

    /// Its name in a sentence.
    pub fn title(&self) -> String {
        let status = self.status();
        status.label().map_or_else(|| status.name().to_owned(), |label| format!("subscription '{label}'"))
    }

    pub fn is_of(&self, pattern: &str) -> bool {
        self.status().pattern().as_deref() == Some(pattern)
    }

    /// How well a name matches it. Only the subscriptions with the lowest rank are selected.
    fn rank(&self, name: &str) -> Option<u8> {
        match self {
            _ if name.is_empty() => None,
            _ if self.status().has_name(name) || self.is_of(name) => Some(0),
            Self::Bucket(entry) if entry.bucket.name() == name => Some(1),
            Self::Bucket(entry) if entry.destination() == name => Some(0),
            Self::Stream(_) | Self::Mirror(_) if self.destination() == name => Some(2),
            _ => (self.name() == name).then_some(3),
        }
    }
}

#[derive(Clone)]
pub struct Selection {
    pub targets: Vec<Target>,
    /// The patterns that are selected as a whole. Those without a `name` may share their text.
    pub patterns: Vec<Pattern>,
}

impl Selection {
    /// Every running subscription, and every pattern that subscribes.
    pub fn all(contexts: &Contexts, reconciled: &Reconciled) -> Self {
        let streams = contexts.messages.registry.subscriptions().into_iter().map(Target::Stream);
        let mirrors = contexts.mirrors.registry.mirrors().into_iter().map(Target::Mirror);
        let buckets = contexts.objects.registry.subscriptions().into_iter().map(Target::Bucket);
        let patterns = reconciled.patterns.iter().filter(|pattern| pattern.node.is_some());
        Self { targets: streams.chain(mirrors).chain(buckets).collect(), patterns: patterns.cloned().collect() }
    }

    /// Adds a subscription without a worker for each copy whose source stream is gone.
    pub fn add_retired(&mut self, reconciled: &Reconciled) {
        let stopped = CancellationToken::new();
        stopped.cancel();
        for (entry, author) in &reconciled.expansion.retired_streams {
            let scope = overlap::scopes(&[entry.overlap_entry()]).pop();
            let subscription = scope.map(|scope| Subscription::new(entry, scope, *author, stopped.clone()));
            self.targets.extend(subscription.map(Arc::new).map(Target::Stream));
        }
    }

    /// Keeps the subscriptions with this id, name, pattern or `bucket/prefix`; else all that write to this bucket; else
    /// all that write to this stream; else the unnamed ones that read this subject or bucket.
    pub fn named(mut self, name: &str) -> Result<Self, CommandError> {
        self.patterns.retain(|pattern| pattern.name == name);
        let ranks = self.targets.iter().filter_map(|target| target.rank(name));
        let Some(best) = ranks.chain(self.patterns.first().map(|_| 0)).min() else {
            return Err(CommandError::not_found(format!(
                "no running subscription matches '{name}'; give its name or id, its pattern, or its destination stream or \
                 bucket, as `rhio status` shows them; one that waits for its peer to join is not running yet"
            )));
        };
        self.targets.retain(|target| target.rank(name) == Some(best));
        Ok(self)
    }
}

pub fn find(router: &Router, name: &str) -> Result<Selection, CommandError> {
    router.reconciler.with_reconciled(|reconciled| Selection::all(&router.contexts, reconciled)).named(name)
}
