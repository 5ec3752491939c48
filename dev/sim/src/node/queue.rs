//! The author's side of a work queue: the IO around [`rhio_messages_proto::queue`].

use std::collections::VecDeque;

use rhio_core::id::{LogId, PublicKey, SourceSeq};
use rhio_core::jetstream::delivery_order::{DeliveryNumbers, Sequenced, Sequencer, Step};
use rhio_core::jetstream::gaps::GapCounter;
use rhio_core::jetstream::source::ConsumerCounts;
use rhio_core::jetstream::source::SourceBounds;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_messages_proto::publisher::ingest::Ingest;
use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_messages_proto::publisher::ingest::recovery::check_bounds;
use rhio_messages_proto::queue::drained::Drained;
use rhio_messages_proto::queue::lookup::LookupReads;
use rhio_messages_proto::queue::{LogOffset, Outcome, SubscriberAcks};

use super::shared::End;
use super::store::{Stored, bounds, ops_subject, position};
use crate::base::{MS, SECOND};
use crate::broken::Broken;
use crate::config::Queue;
use crate::exec::{Cx, Job, ended};
use crate::invariant::Invariant;
use crate::model::consumer::{Consumer, Delivery};
use crate::model::stream::Message;
use crate::nats::{Nats, QueueRequest, Request, Response, Ticket, Which};

const POLL_INTERVAL: u64 = SECOND;
const DRAINED: &str = "drained";

type Outcomes = Vec<(Position, Outcome)>;

impl Sequenced for Message {
    fn seq(&self) -> u64 {
        self.seq
    }

    fn size(&self) -> usize {
        self.payload.len()
    }
}

async fn consumer(nats: &Nats, request: QueueRequest) -> Result<Consumer, End> {
    match nats.call(Request::Queue(request)).await? {
        Response::Consumer(consumer) => Ok(consumer),
        _ => Err(End::Doubt),
    }
}

/// Reads and acknowledges a queue. A message's sequence is its acknowledgement handle.
pub struct QueueReader {
    cx: Cx,
    nats: Nats,
    broken: Option<Broken>,
    created: u64,
    /// The consumer delivers the whole stream.
    gaps_are_losses: bool,
    gaps: GapCounter,
    sequencer: Sequencer<Message, u64>,
    buffered: VecDeque<Delivery>,
    /// The pull or read in flight.
    request: Option<Ticket>,
    /// A pull may bring something.
    has_more: bool,
    lookup: Option<Job<Result<Outcomes, End>>>,
    poll: Option<Job<Result<(SourceBounds, ConsumerCounts), End>>>,
    next_poll: u64,
    redeliver: bool,
}

impl QueueReader {
    /// Starts at the sequence `from`.
    pub async fn open(cx: &Cx, nats: &Nats, queue: &Queue, from: u64, created: u64) -> Result<Self, End> {
        let Consumer { through, deliveries, .. } = consumer(nats, QueueRequest::Redeliver).await?;
        let (broken, gaps_are_losses) = (cx.with(|w| w.config.broken), queue.filter.as_str() == ">");
        Ok(Self {
            cx: cx.clone(),
            nats: nats.clone(),
            broken,
            created,
            gaps_are_losses,
            gaps: GapCounter::new(gaps_are_losses, true, from, 1, created),
            sequencer: Sequencer::new(from, through, deliveries),
            buffered: VecDeque::new(),
            request: None,
            has_more: true,
            lookup: None,
            poll: None,
            next_poll: 0,
            redeliver: false,
        })
    }

    /// The next message that is there now, with its handle if the consumer delivered it.
    pub fn next(&mut self, ingest: &mut Ingest<u64>) -> Result<Option<(Message, Option<u64>)>, End> {
        loop {
            if let Some(ticket) = self.request {
                match self.nats.poll(ticket).transpose()? {
                    None => return Ok(None),
                    Some(Response::Messages(messages, _)) => self.sequencer.fetched(messages),
                    Some(Response::Deliveries(deliveries)) => {
                        self.has_more |= !deliveries.is_empty();
                        self.buffered.extend(deliveries);
                    }
                    Some(_) => return Err(End::Doubt),
                }
                self.request = None;
            }
            self.has_more |= self.nats.news();
            let request = match self.sequencer.step() {
                Step::Ready(message, ack) => {
                    self.count_gap(ingest, position(&message));
                    return Ok(Some((message, ack)));
                }
                Step::Fetch { from, window } => QueueRequest::Read { from, max: window as usize },
                Step::Pull => match self.buffered.pop_front() {
                    Some(Delivery { message, number, is_first }) => {
                        let seq = message.seq;
                        if matches!(self.broken, Some(Broken::TrustDeliveryOrder | Broken::AckByPosition)) {
                            return Ok(Some((message, Some(seq))));
                        }
                        self.sequencer.delivered(
                            DeliveryNumbers { seq, delivery: number, is_first },
                            Some(message),
                            Some(seq),
                        );
                        continue;
                    }
                    None if std::mem::take(&mut self.has_more) => QueueRequest::Pull(self.cx.with(|w| w.config.fetch)),
                    None => return Ok(None),
                },
            };
            self.request = Some(self.nats.send(Request::Queue(request)));
        }
    }

    /// Only acknowledgements remove messages here, so no loss may be counted, unless they were a twin's.
    fn count_gap(&mut self, ingest: &mut Ingest<u64>, next: Position) {
        let gone = self.gaps.gone_before(next);
        let is_alone = self.broken.is_none() && self.cx.with(|w| w.config.faults.mean_twin == 0);
        if let Some(gap) = ingest.gap(next, gone).filter(|gap| is_alone && gap.count > 0) {
            self.cx.with(|w| {
                w.history
                    .fail(Invariant::LossesCounted, format!("{gap:?} before {} counts as lost, and is not", next.seq))
            });
        }
    }

    /// Looks up redeliveries, acknowledges what subscribers have committed, and polls.
    pub fn maintain(&mut self, ingest: &mut Ingest<u64>, committed: &SubscriberAcks) -> Result<(), End> {
        let now = self.cx.now();
        loop {
            if self.lookup.is_none() {
                self.lookup = self.start_lookup(ingest);
            }
            let Some(outcomes) = ended(&mut self.lookup).transpose()? else { break };
            self.cx.note(|| format!("looks up {outcomes:?}"));
            ingest.ledger.resolve(outcomes, now / MS);
        }
        for seq in ingest.ledger.release(committed, now / MS) {
            self.nats.send(Request::Queue(QueueRequest::Ack(seq)));
            self.pull_again();
        }
        if let Some((bounds, counts)) = ended(&mut self.poll).transpose()? {
            ingest.polled(
                &SourceBounds { gaps_are_losses: self.gaps_are_losses, is_queue: true, ..bounds },
                false,
                now,
            );
            self.redeliver = self.sequencer.poll_missed(counts.deliveries, ingest.signer.is_idle());
            self.redeliver |= ingest.ledger.poll_orphans(counts);
            self.pull_again();
        }
        if self.poll.is_none() && (now >= self.next_poll || ingest.ledger.is_congested()) {
            self.poll = Some(self.start_poll(ingest));
            self.next_poll = now + POLL_INTERVAL;
            self.cx.wake_in(POLL_INTERVAL);
            self.cx.touch();
        }
        Ok(())
    }

    /// A real pull request stays open until the consumer has something.
    fn pull_again(&mut self) {
        self.has_more = true;
        self.cx.touch();
    }

    fn start_lookup(&self, ingest: &Ingest<u64>) -> Option<Job<Result<Outcomes, End>>> {
        let (lookup, log) = (ingest.lookup()?, ingest.signer.descriptor());
        if let Some(head) = ingest.signer.durable().head.filter(|_| self.broken == Some(Broken::AckByPosition)) {
            let signed = Outcome::Signed(LogOffset { epoch: log.epoch, operation: head.seq });
            return Some(Box::pin(async move { Ok(lookup.messages.into_iter().map(|at| (at, signed)).collect()) }));
        }
        Some(Box::pin(lookup.run(Streams { nats: self.nats.clone(), author: log.author })))
    }

    fn start_poll(&self, ingest: &mut Ingest<u64>) -> Job<Result<(SourceBounds, ConsumerCounts), End>> {
        let (nats, created, redeliver) = (self.nats.clone(), self.created, self.redeliver);
        let (passed, tail) = (ingest.ledger.take_passed(self.cx.now() / MS), ingest.signer.durable());
        Box::pin(async move {
            if let Some(passed) = passed {
                consumer(&nats, QueueRequest::Forget(passed)).await?;
            }
            let bounds = bounds(nats.info(Which::Data).await?);
            check_bounds(&bounds, created, tail)?;
            let request = if redeliver { QueueRequest::Redeliver } else { QueueRequest::ConsumerInfo };
            let Consumer { deliveries, unacknowledged, .. } = consumer(&nats, request).await?;
            Ok((bounds, ConsumerCounts { deliveries, ack_pending: unacknowledged.len() }))
        })
    }

    /// Records how far the queue is drained, before the log is pruned.
    pub async fn store_drained(&self, ingest: &Ingest<u64>) -> Result<(), End> {
        let seen = ingest.ledger.drained(ingest.signer.durable().through.time);
        if let Some(drained) = drained(&self.nats).await?.extended(&seen) {
            self.nats.put(DRAINED, serde_json::to_vec(&drained).expect("JSON").into(), None).await?;
        }
        Ok(())
    }
}

async fn drained(nats: &Nats) -> Result<Drained, End> {
    let records = nats.state(Some(DRAINED.to_owned())).await?;
    Ok(records.last().map(|record| serde_json::from_slice(&record.payload).expect("a record")).unwrap_or_default())
}

struct Streams {
    nats: Nats,
    author: PublicKey,
}

impl LookupReads for Streams {
    type Error = End;
    type Cursor = VecDeque<Stored>;

    async fn drained(&self) -> Result<Drained, End> {
        drained(&self.nats).await
    }

    async fn seek(&self, log: LogId, seq: SourceSeq) -> Result<Self::Cursor, End> {
        let commits = self.nats.state(Some(ops_subject(self.author, log))).await?;
        Ok(commits.iter().map(Stored::read).skip_while(|stored| stored.last().through().seq < seq).collect())
    }

    async fn next(&self, commits: &mut Self::Cursor) -> Result<Vec<Operation>, End> {
        Ok(commits.pop_front().ok_or(RecoveryCause::LogTruncated)?.operations)
    }

    async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, End> {
        Ok(self.nats.messages(Request::Get(Which::Data, seq.0)).await?.first().map(|message| message.time))
    }
}
