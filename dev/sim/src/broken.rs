//! The rules that a run can break on purpose, to show that the checker notices.

/// A rule of the driver. The rules that rhio-core's state machines keep by themselves have unit tests and fuzz targets
/// instead: that operations form a chain, and that a batch is verified before anything changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Broken {
    /// The subscriber commits an operation whose records are still in flight.
    CommitBeforeWritten,
    /// The subscriber acknowledges an operation whose commit is still in flight.
    AcknowledgeBeforeCommit,
    /// The subscriber does not scan its stream beyond the last commit.
    SkipScan,
    /// The subscriber does not check that its stream still holds what the last commit says.
    SkipPresence,
    /// The subscriber keeps to itself what it has from earlier logs.
    IgnoreWatermarks,
    /// The author appends without compare-and-set.
    NoCompareAndSet,
    /// The author lets an operation out before the state stream has it.
    ReleaseEarly,
    /// The author goes on behind the end that it sees, without asking its readers.
    SkipRecall,
    /// The author takes messages again that its log has.
    SignAgain,
    /// The author sends what its stream has under a number, without a look whether that is what it has signed.
    SendAnything,
    /// The author serves revoked subscribers.
    ServeAnyone,
    /// The author does not check that its stream still holds what its log covers.
    SkipTailRecord,
    /// Two processes of a subscriber write to its stream at the same time.
    SkipClaim,
    /// The subscriber knows its stream's records by their numbers alone, without their times.
    NumbersOnly,
    /// The subscriber does not tie a log's cursor to what other logs wrote of the same messages.
    OneLogOnly,
    /// The subscriber does not notice that its stream was deleted and created again.
    SkipCreated,
    /// The author takes a stream with another `Created` time for a new one.
    SkipIdentity,
    /// The author publishes again what came through rhio.
    Echo,
    /// The subscriber begins a log before it is done with those that were closed before it.
    SkipTurn,
    /// The author of a catalog goes on with it although its end is in doubt.
    ContinueInDoubt,
    /// The author of a catalog concludes from an empty listing that everything is gone.
    TrustEmpty,
    /// The author of a catalog concludes from a listing that lacks a key that the object is gone.
    TrustListing,
    /// The author of a catalog takes absent objects for gone without asking whether the bucket is there at all.
    SkipWitness,
    /// A subscriber follows deletes although it is configured to keep objects.
    FollowAlways,
    /// A subscriber overwrites an application's object.
    Overwrite,
    /// A subscriber's writes do not name what they replace.
    Unconditional,
    /// A subscriber does not verify content.
    Unverified,
    /// A subscriber counts an object as settled before it is there.
    SettleEarly,
    /// A subscriber counts an object as here that the bucket has not confirmed.
    TrustWrite,
    /// A subscriber acts upon entries before its copy of the catalog has them.
    ActBeforeStored,
    /// A subscriber forgets what is here when a new epoch of the catalog begins.
    SkipSucceed,
    /// A subscriber takes an object that this node publishes for the author's, because it has the same content.
    AdoptOwn,
    /// The author of a catalog waits with its mark until everything can be read.
    WaitForUnread,
    /// The author of a catalog takes what it can't read for gone.
    UnreadIsGone,
    /// A subscriber does not look for what is put again with the same content.
    SkipAgain,
    /// A subscriber trusts a replica like the author.
    TrustReplica,
    /// A replica serves subscribers that the grant does not admit.
    ForwardToAnyone,
    /// A replica serves after the grant has expired.
    ForwardForever,
    /// The author of a queue signs deliveries in the order in which they come.
    TrustDeliveryOrder,
    /// The same, and it acknowledges a message because the log has passed its sequence.
    AckByPosition,
    /// A queue's author takes a subscriber's position for proof that it was sent the payloads.
    TrustPosition,
    /// A queue's author ignores a subscriber's report of skipped messages.
    IgnoreSkips,
    /// The subscriber skips an oversized message of a queue.
    SkipOversizedInQueue,
    /// The subscriber pipelines to a stream that may drop messages, and takes an ack for those before it if their count fits.
    CountSequences,
    /// The subscriber skips what its stream had acknowledged before the server failed.
    TrustLostAcks,
    /// The subscriber sends more messages before the first one of a session is stored.
    PipelineFirstWrite,
    /// The subscriber forgets the losses among the messages that it skips as acknowledged.
    DropPendingLosses,
    /// The subscriber deletes out-of-order messages oldest first.
    DeleteOldestFirst,
    /// The subscriber does not check its copies of logs of earlier source stream incarnations.
    SkipPastIncarnations,
    /// Any earlier message at a checkpoint's sequence confirms it, even one that was stored after it.
    TrustRefilledSequence,
    /// A grant does not name the messages that a power cut has taken from the source.
    OmitTruncatedRange,
    /// A subscriber overwrites and deletes objects without the journal's compare-and-set.
    SkipJournal,
    /// The author of a catalog signs what it has read from its index before it checks that for a failure.
    SignFromFailedIndex,
    /// A subscriber never checks its index for a failure.
    IgnoreIndexFailure,
    /// A saved index is used without a check that the state stream still has its last operation.
    SkipHeadCheck,
    /// Fast ingest batches use the gap mode `ok`.
    AllowBatchGaps,
    /// The subscriber sends an ordered burst as single messages.
    SkipBatch,
    /// An exclusive subscriber keeps its intents in memory only.
    SkipIntent,
    /// An exclusive subscriber sends no expected sequence.
    SkipExpectedSequence,
    /// With `deduplicate`, the subscriber sends no message id.
    SkipMessageId,
    /// The subscriber treats a queue like a stream that keeps its messages.
    IgnoreRetention,
    /// The subscriber takes the jobs before the first one that it finds for consumed, although that may have overtaken one.
    PresumeConsumed,
    /// The subscriber counts unacknowledged writes by a queue's sequences, and does not read them back.
    TrustCount,
    /// The subscriber takes an unacknowledged write for dropped, without a probe.
    SkipProbe,
    /// Stream info counts even from a follower, or from a leader whose lease has ended.
    IgnoreLease,
    /// Reads and writes do not wait for a sole leader.
    SkipLeaderGate,
    /// A stream counts as truncated without a majority's confirmation.
    SkipQuorum,
    /// The subscriber does not look for existing copies.
    SkipComparison,
    /// The subscriber does not check whether its comparison covers a batch.
    SkipGuard,
    /// An earlier key's checkpoint counts although the destination has lost its messages.
    TrustOtherCheckpoint,
    /// The subscriber does not store where the source's clock went back.
    SkipPeaks,
}
