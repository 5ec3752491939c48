//! What a command works on, and what it returns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use rhio_api::model::Move;
use rhio_core::id::PublicKey;
use tokio::time::timeout;

use crate::context::Context;
use crate::mirror::Mirror;
use crate::subscriber::author;

/// An author serves eight requests of a peer at a time, and the mirrors' sessions need some.
const MAX_CONCURRENT: usize = 6;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A local stream that a command names.
#[derive(Clone, Debug)]
pub struct Selected {
    pub stream: String,
    /// Its name in the command's output.
    pub title: String,
    /// Its subscription, if another site publishes a stream of this name.
    pub mirror: Option<Arc<Mirror>>,
}

impl Selected {
    pub(super) fn report(&self) -> Move {
        Move {
            subscription: self.title.clone(),
            stream: self.stream.clone(),
            mirror: true,
            ready: true,
            ..Move::default()
        }
    }
}

#[derive(Clone, Debug)]
pub struct Options {
    pub dry_run: bool,
    pub force: bool,
    pub timeout: Duration,
    /// The authors of the mirror subscriptions that have not just listed their streams.
    pub silent: BTreeSet<PublicKey>,
}

impl Options {
    /// Asks each silent author about one stream. It may only have been slow to list all, and a drill must not pass for a
    /// real failover.
    pub async fn probe_silent(&mut self, cx: &Context, selected: &[Selected]) {
        for author in self.silent.clone() {
            let mut mirrors = selected.iter().filter_map(|stream| stream.mirror.as_ref());
            let Some(mirror) = mirrors.find(|mirror| mirror.author == author) else { continue };
            if matches!(timeout(PROBE_TIMEOUT, Box::pin(author::standing(cx, mirror, None))).await, Ok(Ok(_))) {
                self.silent.remove(&author);
            }
        }
    }
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub moves: Vec<Move>,
    pub errors: Vec<String>,
}

/// The work on one stream. Its error starts with the stream's title.
pub(super) type Step<'a, T> = BoxFuture<'a, Result<T, String>>;

/// Runs a few steps at a time.
pub(super) async fn run_steps<T>(steps: Vec<Step<'_, T>>) -> Vec<Result<T, String>> {
    stream::iter(steps).buffered(MAX_CONCURRENT).collect().await
}

/// Like [`run_steps`], but fails with all errors if there is any.
pub(super) async fn for_each<T>(steps: Vec<Step<'_, T>>) -> Result<Vec<T>, Vec<String>> {
    let results = run_steps(steps).await;
    let errors: Vec<String> = results.iter().filter_map(|result| result.as_ref().err().cloned()).collect();
    if errors.is_empty() { Ok(results.into_iter().flatten().collect()) } else { Err(errors) }
}

pub(super) fn step<'a, T, E: std::fmt::Display>(
    selected: &'a Selected,
    work: impl Future<Output = Result<T, E>> + Send + 'a,
) -> Step<'a, T> {
    Box::pin(async move { work.await.map_err(|error| format!("{}: {error}", selected.title)) })
}
