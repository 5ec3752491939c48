//! Runs `rhio verify` for a stream subscription, which compares the destination stream with the source.
//!
//! It waits for replication to catch up. The source pass then finds missing and altered messages, and the destination pass
//! finds extra and reordered ones. Each `Source` is one of the peer's publications that feed the subscription.

use anyhow::{Result, ensure};
use futures_util::future::BoxFuture;
use rhio_api::model::Verification;
use rhio_messages_proto::verify::matches::MatchedSequences;
use rhio_nats::source::SourceStream;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::verify::{Depth, Empty};

use super::{destination_pass, source, source_pass};
use crate::description::DescribedStream;
use crate::{Context, Subscription};

/// Compares what the source holds when the call starts. Writes nothing.
pub fn run<'a>(
    cx: &'a Context,
    subscription: &'a Subscription,
    depth: Depth,
    empty: Empty,
    progress: &'a Progress,
) -> BoxFuture<'a, Verification> {
    Box::pin(async move {
        let mut report = Verification::new(subscription.display_name(), depth == Depth::Deep);
        let outcome = Box::pin(compare(cx, subscription, empty, &mut report, progress)).await;
        report.finish(outcome.err().map(|error| error.to_string()))
    })
}

async fn compare(
    cx: &Context,
    subscription: &Subscription,
    empty: Empty,
    report: &mut Verification,
    progress: &Progress,
) -> Result<()> {
    let name = &subscription.stream;
    let filter = &subscription.local_filter;
    progress.phase("waiting for replication", None);
    let sources = source::discover(cx, subscription).await?;
    let mut is_caught_up = true;
    for source in &sources {
        is_caught_up = is_caught_up && source::catch_up(subscription, &source.stream).await;
    }
    // Read before the destination's end, so that every committed message is within that.
    let committed: Vec<u64> = sources.iter().map(source::Source::committed).collect();
    let destination = SourceStream::open(&cx.client, name, filter).await?;
    let is_queue = destination.is_queue();
    ensure!(!is_queue, "the destination is a work queue or an interest stream, which removes consumed messages");

    for source in sources.iter().filter(|source| source.stream.name == *name) {
        let is_source = destination.is_read_by(subscription.author, &source.publication).await?;
        ensure!(!is_source, "the destination is the source stream itself, so there is no copy to compare");
    }

    let mut matches = MatchedSequences::default();
    for (source, committed) in sources.iter().zip(committed) {
        let awaited =
            Box::pin(source_pass::run(source, &destination, committed, &mut matches, report, progress)).await?;
        // `awaited` is the last source sequence in flight. Messages count as in flight only if they do arrive.
        let has_arrived = move || source.committed() >= awaited;
        is_caught_up = is_caught_up && source::wait_for(subscription, &has_arrived).await;
    }
    let streams = source::streams(cx, subscription).await?;
    Box::pin(destination_pass::run(&sources, &streams, &destination, &matches, report, progress)).await?;

    let current = SourceStream::open(&cx.client, name, filter).await?;
    let is_same_stream = current.created() == destination.created();
    ensure!(is_same_stream, "the destination stream was re-created meanwhile; repeat the command");
    let state = if subscription.control.is_paused() { "paused" } else { "behind" };
    ensure!(
        is_caught_up || report.in_flight == 0,
        "the subscription is {state} (messages not replicated yet: {}); see 'rhio status'",
        report.in_flight
    );
    let is_empty = match empty {
        Empty::Fails => false,
        Empty::IsEqualIfWhole => sources.iter().all(|source| is_empty(cx, subscription, &source.stream)),
        Empty::IsEqual => true,
    };
    if report.compared + report.difference_count() == 0 && !is_empty {
        // Under a small limit, continuous writes can replace every message during the comparison.
        let has_newer_messages = sources.iter().any(|source| source.has_newer_messages(&streams));
        ensure!(has_newer_messages, "nothing was compared: {}", why_empty(subscription, &sources));
        report.notes.push("newer messages were replicated, and replaced these before they were compared".to_owned());
    }
    Ok(())
}

/// Whether a whole source stream has no messages, or is a copy of this node's stream that nobody has written to.
fn is_empty(cx: &Context, subscription: &Subscription, source: &DescribedStream) -> bool {
    let is_own_stream =
        subscription.create().is_none() && !cx.registry.publications_of(&subscription.stream).is_empty();
    let has_signed_nothing = source.unsigned == Some(0) && source.logs.iter().all(|log| log.head.is_none());
    subscription.source_stream.is_some() && (source.last_published == 0 || is_own_stream && has_signed_nothing)
}

fn why_empty(subscription: &Subscription, sources: &[source::Source<'_>]) -> String {
    if sources.iter().all(|source| source.stream.last_published == 0) {
        format!("the source holds no published message on '{}'; check the subjects", subscription.filter)
    } else {
        "the destination holds none of the source's messages, because of its limits, 'start' or their origin".to_owned()
    }
}
