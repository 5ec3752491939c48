//! Compares the data of a planned move with its source, apart from the consumers. Whatever cannot be compared is a gap.

use anyhow::{Result, bail};
use futures_util::{StreamExt, stream};
use rhio_core::settings::router::Fetch;
use rhio_messages::readiness::{Producers, catch_up, compare_contents, compare_settings, require_equal};
use rhio_replication::runtime::progress::Progress;
use tokio::sync::Mutex;

use super::scope::Scope;
use crate::commands::selection::Target;
use crate::contexts::Contexts;
use crate::notices::{NoticeSnapshot, bucket_scope, stream_scope};

/// An author serves eight requests of a peer at a time, and the consumers' rounds need some.
const MAX_CONCURRENT: usize = 6;

struct Checker<'a> {
    contexts: &'a Contexts,
    scope: &'a Scope,
    producers: Producers,
    /// Admits one comparison of all messages or objects at a time.
    scans: Mutex<()>,
    progress: &'a Progress,
}

pub async fn gaps(contexts: &Contexts, scope: &Scope, producers: Producers, progress: &Progress) -> Vec<String> {
    progress.phase("comparing with the source", None);
    let checker = Checker { contexts, scope, producers, scans: Mutex::default(), progress };
    let mut checks = Vec::new();
    for target in scope.targets.iter().chain(&scope.companions) {
        checks.push(Box::pin(checker.gap(target)));
    }
    let found: Vec<Option<String>> = stream::iter(checks).buffered(MAX_CONCURRENT).collect().await;
    found.into_iter().flatten().collect()
}

impl Checker<'_> {
    async fn gap(&self, target: &Target) -> Option<String> {
        self.check(target).await.err().map(|error| format!("{}: {error}", target.name()))
    }

    async fn check(&self, target: &Target) -> Result<()> {
        let cx = &*self.contexts.messages;
        let published = match target {
            Target::Stream(entry) if entry.consumers().is_empty() => {
                return catch_up(cx, entry).await.map(drop);
            }
            Target::Stream(entry) if entry.source_stream.is_none() => {
                return compare_settings(cx, entry).await;
            }
            // Producers and other applications keep running.
            Target::Stream(_) if self.scope.is_of_one_consumer => return Ok(()),
            Target::Stream(entry) => {
                compare_contents(cx, entry, self.producers, &self.scans, self.progress).await?;
                stream_scope(entry)
            }
            Target::Mirror(_) => bail!("it mirrors the same site, and this command leaves it out; use --all"),
            // The operator has chosen not to store all of it.
            Target::Bucket(entry) if !entry.has_bucket() || entry.fetch != Fetch::All => return Ok(()),
            Target::Bucket(entry) => {
                let _scan = self.scans.lock().await;
                let (found, gaps) =
                    rhio_objects_ops::verify::for_move(&self.contexts.objects, entry, self.progress).await;
                if let Err(error) = require_equal(&found) {
                    bail!([vec![error.to_string()], found.notes].concat().join("; "));
                }
                gaps.check()?;
                bucket_scope(entry)
            }
        };
        match NoticeSnapshot::new(self.contexts).of_subscription(target.author(), &published) {
            Some(skipped) => bail!("{}", skipped.diagnostic),
            None => Ok(()),
        }
    }
}
