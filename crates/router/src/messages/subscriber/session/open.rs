//! Opens a session: fences earlier writers, recovers the checkpoint, and pulls from there.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use rhio_core::id::{LogId, OpSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::messages::subscriber::applier::{Applier, Cursor, LossBounds, Violation};
use rhio_core::messages::subscriber::overlap::Scope;
use rhio_core::messages::subscriber::resume::ResumePoint;
use rhio_core::peers::grant::{Admission, Offer, RetainedRange};
use rhio_core::subject::Filter;
use rhio_core::wire::{CloseCode, Floor, LogState};
use rhio_nats::fault::ServerFault;
use rhio_nats::sink::{Renamed, Sink, SinkError};
use rhio_nats::state::LogSubject;
use rhio_net::stream::StreamError;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::primaries::Primaries;
use super::{LogList, Session, Tracker, end_of, is_short, poll_failures};
use crate::messages::context::Context;
use crate::messages::subscriber::error::{ApplyError, Recheck, STALL_TIMEOUT};
use crate::messages::subscriber::recovery::checkpoint::{self, Recovery};
use crate::messages::subscriber::recovery::identity::Destination;
use crate::messages::subscriber::recovery::retry::RetryState;
use crate::messages::subscriber::recovery::{dedup, original, peaks};
use crate::messages::subscriber::skipped;
use crate::messages::subscriber::writer::exclusive::Exclusive;
use crate::messages::subscriber::writer::{Purpose, StreamWriter, count_writers};
use crate::messages::subscription::Subscription;
use crate::replication::client;
use crate::replication::source_selection::Provider;
use crate::runtime::clock::now_millis;
use crate::runtime::timeouts::{PeerTimeout, RESPONSE_TIMEOUT};
use crate::status::AbsenceRule;

/// How long after a takeover the previous leader's connections may remain. Their eviction starts 6 s before it, and takes 10 s.
const EVICTION_GRACE: Duration = Duration::from_secs(7);

/// One log to replicate.
pub struct Assignment {
    /// The log, as the provider listed it when it was assigned.
    pub log: LogState,
    /// The provider's latest list.
    pub logs: LogList,
    pub provider: Provider,
    pub destination: Destination,
    /// The subscription's `start` skips the messages up to here.
    pub start: Option<Position>,
    /// The source timestamp up to which earlier logs of the same messages were applied.
    pub follows: u64,
}

/// Connects to the destination, unless what blocked the last session still does.
pub async fn connect(
    cx: &Context,
    subscription: &Subscription,
    log: &LogDescriptor,
    destination: Destination,
    retry: &mut RetryState,
) -> Result<Sink, ApplyError> {
    let mut sink =
        Sink::open(&cx.client, &subscription.stream, &subscription.local_filter, subscription.author).await?;
    if sink.created() != destination.created {
        return Err(ApplyError::Changed);
    }
    if subscription.writes.is_idempotent() && !sink.capabilities().acks {
        let reason = "'exclusive' and 'deduplicate' need acknowledgements, and the stream has no_ack".to_owned();
        return Err(
            SinkError::Refused { stream: subscription.stream.clone(), fault: ServerFault::Other, reason }.into()
        );
    }
    let overlap = retry.check_blocked(&subscription.stream, &sink)?;
    Box::pin(sink.guard(log.source(), overlap)).await?;
    retry.unblock();
    if cx.lease.follows_failure() {
        let since_takeover = Duration::from_millis(now_millis().saturating_sub(cx.started));
        sink.expect_eviction(Instant::now() + EVICTION_GRACE.saturating_sub(since_takeover));
    }
    Ok(sink)
}

/// Claims the messages of a log replica for a sink. Returns whether another connection had them.
pub async fn claim(cx: &Context, sink: &mut Sink, replica: &LogSubject) -> Result<bool, ApplyError> {
    let waited = sink.claim(replica.as_str()).await?;
    // A claim takes a moment to reach other servers. One that is made within the term precedes the successor's by a second.
    if cx.lease.is_held() { Ok(waited) } else { Err(ApplyError::Recalled) }
}

/// Waits until no earlier connection can write this log's messages. Returns whether there was one.
async fn fence(
    cx: &Context,
    subscription: &Subscription,
    assignment: &Assignment,
    earlier: &[(String, Scope)],
    sink: &mut Sink,
) -> Result<bool, ApplyError> {
    let (log, id) = (&assignment.log.descriptor, subscription.cursor_id(assignment.destination.id));
    let subject = |id| cx.state.applied(subscription.author, log.id(), id);
    let mut fenced = claim(cx, sink, &subject(&id)).await?;
    for (id, _) in earlier {
        fenced |= sink.outlive(subject(id).as_str()).await?;
    }
    let listed = assignment.logs.borrow().clone();
    Ok(checkpoint::succeed((cx, subscription), (log, &id), &listed, sink).await? || fenced)
}

/// The checkpoint and the watermarks to resume from, and the messages that a subject transform has moved.
async fn recover(recovery: &Recovery<'_>, filter: &Filter, fenced: bool) -> Result<(ResumePoint, Renamed), ApplyError> {
    let Recovery { cx, subscription, descriptor, sink, retry, .. } = *recovery;
    let mut standing = checkpoint::load(recovery, fenced).await?;
    let renamed = match count_writers(cx, subscription) {
        1 => Box::pin(sink.renamed(&descriptor.incarnation(), standing.cursor.local, standing.found.len())).await?,
        // Each would read what all the others have written.
        _ => Renamed::default(),
    };
    checkpoint::make_room(recovery, (standing.state_seq, standing.cursor.total.items)).await?;
    let acknowledged = retry.acknowledged(descriptor.id(), sink);
    standing.floors.extend(acknowledged.map(|kept| Floor { filter: filter.clone(), through: kept.through }));
    standing.floors.extend(peaks::floors(recovery).await?);
    Ok((standing, renamed))
}

/// Replicates a log until it is closed and complete, and returns its checkpoint. `preempted` asks for the destination on
/// behalf of another subscription.
pub async fn run(
    cx: &Context,
    subscription: &Subscription,
    assignment: &Assignment,
    retry: &mut RetryState,
    recheck: Recheck,
    preempted: CancellationToken,
) -> Result<Cursor, ApplyError> {
    let Assignment { log: LogState { descriptor, .. }, provider, destination, start, .. } = assignment;
    let (log, id, mut logs) = (descriptor.id(), &subscription.cursor_id(destination.id), assignment.logs.clone());
    let filter =
        descriptor.filter().cloned().ok_or(Violation::Frame("a non-message log for a subject subscription"))?;
    Box::pin(retry.rejections.flush(&cx.state)).await;
    let mut sink = connect(cx, subscription, descriptor, *destination, retry).await?;
    if assignment.log.consumed && sink.info().lacks_interest() {
        return Err(ApplyError::NoInterest(subscription.stream.clone()));
    }
    // Nothing may be written while the author recovers its log from this node.
    let entering = tokio::time::timeout(RESPONSE_TIMEOUT, cx.replication.recovery.enter(subscription.author)).await;
    let (recalled, _permit) = entering.map_err(|_| PeerTimeout)?;
    let halt = recalled.child_token();
    let _preemption = cancel_with(halt.clone(), preempted);
    let earlier = &checkpoint::earlier(cx, subscription, destination.id).await?;
    let mut list = logs.clone();
    let fenced = tokio::select! {
        fenced = fence(cx, subscription, assignment, earlier, &mut sink) => fenced?,
        () = halt.cancelled() => return Err(ApplyError::Recalled),
        // The worker has stopped, or lost its provider.
        () = async { while list.changed().await.is_ok() {} } => return Err(StreamError::Closed(CloseCode::Done).into()),
    };
    let opening = Box::pin(Exclusive::open(cx, subscription, descriptor, destination.id, &mut sink));
    let exclusive = halt.run_until_cancelled(opening).await.ok_or(ApplyError::Recalled)??;
    let has_intents = exclusive.as_ref().is_some_and(|exclusive| !exclusive.stored.is_empty());

    let state = logs.borrow().iter().find(|state| state.descriptor == *descriptor).unwrap_or(&assignment.log).clone();
    let recovery = Recovery {
        cx,
        subscription,
        id,
        earlier,
        descriptor,
        sink: &sink,
        destination: *destination,
        retry,
        has_intents,
    };
    if let Some(end) = checkpoint::completed(&recovery, &state).await? {
        return Ok(end);
    }
    let (ResumePoint { cursor, state_seq, found, mut floors, .. }, renamed) =
        recover(&recovery, &filter, fenced).await?;
    // No session notices a power cut between two logs. What it took from the earlier one has to come first.
    if cursor.through.time < assignment.follows && floors.iter().all(|floor| floor.through.time < assignment.follows) {
        return Err(ApplyError::Changed);
    }
    let comparing = Box::pin(dedup::compare(&recovery, &cursor, &mut floors, (&provider.connection, &logs), recheck));
    let guard = halt.run_until_cancelled(comparing).await.ok_or(ApplyError::Recalled)??;
    retry.overwritten.take_if(|(of, _)| *of == log);
    let removes_by_design = replaces(&sink, descriptor) || state.consumed && is_shared(cx, descriptor);
    let losses = retry.acknowledged(log, &sink).map(|kept| kept.losses.clone());
    // The watermark of its own uncommitted writes does not make a subscription an old one.
    let is_new = cursor.head.is_none() && floors.len() == usize::from(losses.is_some());
    let absence = AbsenceRule::new(is_new, state.head, removes_by_design);
    // Any other stream may have been purged since, and is audited instead.
    let inherited = retry.acknowledged(log, &sink).filter(|_| sink.capabilities().is_queue);
    let inherited = inherited.map(|kept| kept.stored.clone()).unwrap_or_default();
    let tracker = Tracker::new(sink.created(), &cursor, &floors, *start, inherited);
    let skipped = start.map(|through| Floor { filter: subscription.filter.clone(), through });
    let unwanted: Vec<Floor> = skipped.into_iter().chain(subscription.scope.floors()).collect();
    floors.splice(..0, unwanted.iter().cloned());

    cx.state.put_descriptor(descriptor).await?;
    failpoint::hit("descriptor-stored");
    if let Some(exclusive) = &exclusive {
        exclusive.committed(cursor.through.seq);
    }
    let may_reorder = sink.capabilities().deletes && !retry.is_denied() && !subscription.writes.is_idempotent();
    let found = if may_reorder { found } else { found.without_deletes() };
    let mut applier =
        Applier::new((subscription.author, log, filter), subscription.filter.clone(), floors, cursor, found)
            .with_history(absence.history_through)
            .with_pending_losses(losses.unwrap_or_default());
    let subject = cx.state.applied(subscription.author, log, id);
    let held = subscription.held.hold(descriptor, &subject, end_of(&cursor));
    let conceded = conceded(cx, subscription, provider, descriptor);
    if let Some(conceded) = conceded {
        applier = applier.with_replica_provider(conceded);
        let is_short = || is_short(cx, provider, subscription, log, cursor.total);
        tokio::select! {
            more = wait_for_more(provider, &mut logs, (log, cursor.next()), is_short, &halt) => more?,
            never = show_heartbeats(subscription) => match never {},
            Err(error) = poll_failures::watch(&cx.client, &sink, &subscription.journal) => return Err(error),
        }
    }
    let (mut writer, reader) = client::pull::<ApplyError>(&provider.connection, applier.pull(), None).await?;
    if state.consumed {
        Box::pin(skipped::notify(&cx.state, descriptor, &subscription.filter, (&provider.connection, &mut writer)))
            .await?;
    }
    if let Some(head) = cursor.head {
        client::acknowledge::<ApplyError>(&mut writer, head).await?;
    }
    debug!(parent: subscription.status.span(), log = %log.short(), from = cursor.next().0, "pulling log");
    let pieces = retry.pieces.take_if(|(of, _)| *of == log).map(|(_, pieces)| pieces).unwrap_or_default();
    let mut session = Session {
        subscription,
        cx,
        local: StreamWriter::new(cx, subscription, &state, sink, exclusive, retry, Purpose::Replicate(cursor.local)),
        subject,
        log,
        applier: applier.with_pieces(pieces),
        tracker,
        skips_missing: conceded.is_some_and(|conceded| conceded.trimmed == RetainedRange::ALL),
        absence,
        renamed,
        guard,
        original: original::Target {
            cx,
            subscription,
            log: descriptor,
            is_consumed: state.consumed,
            connection: &provider.connection,
            destination: destination.id,
            floors: unwanted,
            is_resync: false,
        },
        id,
        committed_at: Instant::now(),
        pause: None,
        accepted: cursor.through,
        state_seq,
        last_prune_seq: state_seq,
        timed: VecDeque::new(),
        committing: Instant::now(),
        lacking: None,
        is_commit_refused: false,
        writer,
        provider,
        held,
    };
    session.complete(reader, logs, Primaries::of(cx, subscription, descriptor), &halt).await?;
    Ok(session.applier.durable())
}

/// Cancels `token` when `cause` is cancelled, as long as the handle is held.
fn cancel_with(token: CancellationToken, cause: CancellationToken) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        cause.cancelled().await;
        token.cancel();
    }))
}

/// Whether newer messages replace older ones at the source. The author does not say: the local stream's settings do, or the
/// name that NATS gives the stream of a KV bucket or an object store.
fn replaces(sink: &Sink, descriptor: &LogDescriptor) -> bool {
    let is_store = |stream: &str| stream.starts_with("KV_") || stream.starts_with("OBJ_");
    sink.info().replaces || descriptor.source().is_some_and(|source| is_store(&source.stream))
}

/// Whether the author lets more than one node read a log.
fn is_shared(cx: &Context, descriptor: &LogDescriptor) -> bool {
    let charter = cx.replication.grants.get(descriptor.author, Offer::of(descriptor).name());
    charter.is_some_and(
        |charter| !matches!(&charter.statement().admission, Admission::Marked { marks, .. } if marks.len() <= 1),
    )
}

/// What counts as gone of a log that comes from a holder.
fn conceded(
    cx: &Context,
    subscription: &Subscription,
    provider: &Provider,
    descriptor: &LogDescriptor,
) -> Option<LossBounds> {
    let mut conceded = provider.conceded(descriptor)?;
    // An author that answers is not gone for good.
    if subscription.skips_missing() && cx.replication.links.get(&subscription.author).is_none() {
        conceded.trimmed = RetainedRange::ALL;
    }
    Some(conceded)
}

/// Shows a subscription that has nothing to pull as active, whenever the author confirms that.
async fn show_heartbeats(subscription: &Subscription) -> Infallible {
    loop {
        if subscription.held.reaches_author() {
            subscription.status.active();
        }
        subscription.held.next_heartbeat().await;
    }
}

/// Waits until a holder has more of a log than is here.
async fn wait_for_more(
    provider: &Provider,
    known: &mut LogList,
    (log, next): (LogId, OpSeq),
    is_short: impl Fn() -> bool,
    halt: &CancellationToken,
) -> Result<(), ApplyError> {
    let has_more = |logs: &Vec<LogState>| {
        let state = logs.iter().find(|state| state.descriptor.id() == log);
        state.and_then(|state| state.head).is_some_and(|head| head.seq >= next)
    };
    loop {
        let waiting = async { known.wait_for(has_more).await.map(|_| ()) };
        tokio::select! {
            outcome = tokio::time::timeout(provider.idle_timeout().unwrap_or(STALL_TIMEOUT), waiting) => match outcome {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) => return Err(StreamError::Closed(CloseCode::Done).into()),
                Err(_) if is_short() => return Err(ApplyError::Exhausted(provider.peer)),
                Err(_) => {}
            },
            () = halt.cancelled() => return Err(ApplyError::Recalled),
        }
    }
}
