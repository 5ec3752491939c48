use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use p2panda_core::SigningKey;

use super::*;
use crate::id::{Digest, OpSeq, SourceSeq};
use crate::log::descriptor::Source;
use crate::log::manifest::{Manifest, ManifestEntry};
use crate::log::record::Position;
use crate::log::writer::Writer;
use crate::subject::Filter;

/// A subscriber that sends these responses and then times out.
struct FakeReplica {
    request: Option<Pull>,
    responses: VecDeque<ReplicaResponse>,
}

impl RemoteReplica for FakeReplica {
    async fn ask(&mut self, pull: Pull) -> bool {
        self.request = Some(pull);
        !self.responses.is_empty()
    }

    async fn next(&mut self) -> Option<ReplicaResponse> {
        self.responses.pop_front()
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Full;

/// A state stream that accepts `capacity` commits.
struct Stream {
    commits: Vec<Commit>,
    capacity: usize,
}

impl OwnLog for Stream {
    type Error = Full;

    async fn append(&mut self, commit: Commit) -> Result<(), Full> {
        if self.commits.len() == self.capacity {
            return Err(Full);
        }
        self.commits.push(commit);
        Ok(())
    }
}

fn key(fill: u8) -> SigningKey {
    SigningKey::from_bytes(&[fill; 32])
}

fn descriptor() -> LogDescriptor {
    let source = Source { stream: "s".to_owned(), created: 1, filter: Filter::parse(">").unwrap() };
    LogDescriptor::messages(key(1).verifying_key().into(), 1, source)
}

/// A log of four operations, with records of these bytes each.
fn log(by: u8, bytes: u64) -> Vec<Operation> {
    let mut writer = Writer::new(key(by), descriptor().id(), None, Default::default());
    let content = |seq| {
        let position = Position { seq: SourceSeq(seq), time: seq };
        Manifest::new(bytes, vec![ManifestEntry { position, digest: Digest::from_bytes([0; 32]) }]).unwrap()
    };
    let operation = |seq| {
        writer.stage(content(seq), 0).unwrap();
        writer.appended().unwrap()
    };
    (1..=4).map(operation).collect()
}

fn responses_of(operations: &[Operation]) -> Vec<ReplicaResponse> {
    operations.iter().map(|operation| ReplicaResponse::Operation(operation.raw().clone())).collect()
}

/// Polls a future that must be ready.
fn poll_ready<F: Future>(future: F) -> F::Output {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the fakes never return Pending"),
    }
}

/// Reclaims for an author that has the first two operations. Returns the outcome and the new log length.
fn reclaim(responses: Vec<ReplicaResponse>, capacity: usize) -> (Result<ReclaimOutcome, Full>, u64) {
    let log = log(1, 5);
    let mut tail = Tail::after(&log[1]);
    let mut replica = FakeReplica { request: None, responses: responses.into() };
    let mut stream = Stream { commits: Vec::new(), capacity };
    let outcome = poll_ready(take_back(&descriptor(), &mut tail, &mut replica, &mut stream));
    let pull = replica.request.unwrap();
    assert_eq!((pull.next, pull.previous, pull.want), (OpSeq(2), Some(log[1].hash()), Want::Settle));
    let stored: Vec<_> = stream.commits.iter().flat_map(|commit| &commit.operations).collect();
    let expected: Vec<_> = log[2..2 + stored.len()].iter().map(Operation::raw).collect();
    assert_eq!(stored, expected, "only the log's operations are appended");
    assert_eq!(tail, Tail::after(&log[1 + stored.len()]));
    (outcome, 2 + stored.len() as u64)
}

#[test]
fn reclaimed_operations_are_appended_once() {
    let all = [responses_of(&log(1, 5)), vec![ReplicaResponse::End]].concat();
    assert_eq!(reclaim(all, 9), (Ok(ReclaimOutcome::Whole), 4), "known operations are skipped");
    assert_eq!(reclaim(vec![ReplicaResponse::End], 9), (Ok(ReclaimOutcome::Whole), 2));
}

#[test]
fn partial_response_is_kept_but_not_conclusive() {
    assert_eq!(reclaim(vec![], 9), (Ok(ReclaimOutcome::Silent), 2));
    assert_eq!(reclaim(responses_of(&log(1, 5)[2..3]), 9), (Ok(ReclaimOutcome::Silent), 3));
}

#[test]
fn operations_that_do_not_continue_the_log_are_rejected() {
    let end = vec![ReplicaResponse::End];
    let gap = [responses_of(&log(1, 5)[3..]), end.clone()].concat();
    let fork = [responses_of(&log(1, 6)[2..]), end.clone()].concat();
    let wrong_author = [responses_of(&log(2, 5)[2..]), end.clone()].concat();
    for responses in [gap, fork, wrong_author] {
        assert_eq!(reclaim(responses, 9), (Ok(ReclaimOutcome::Astray), 2));
    }
    let noise = [vec![ReplicaResponse::Operation(Bytes::from_static(b"noise"))], end].concat();
    assert_eq!(reclaim(noise, 9), (Ok(ReclaimOutcome::Foreign), 2));
    assert!(ReclaimOutcome::Foreign.is_conclusive() && ReclaimOutcome::Whole.is_conclusive());
    assert!(!ReclaimOutcome::Astray.is_conclusive() && !ReclaimOutcome::Silent.is_conclusive());
}

#[test]
fn failed_append_aborts_the_reclaim() {
    assert_eq!(reclaim(responses_of(&log(1, 5)), 1), (Err(Full), 3));
}

#[test]
fn head_proof_requires_the_authors_signature_for_this_log() {
    let log = log(1, 5);
    let show = |responses: Vec<ReplicaResponse>| {
        let mut replica = FakeReplica { request: None, responses: responses.into() };
        let shown = poll_ready(shown(key(1).verifying_key().into(), descriptor().id(), OpSeq(3), &mut replica));
        assert_eq!(replica.request.map(|pull| (pull.next, pull.want)), Some((OpSeq(3), Want::Settle)));
        shown
    };
    assert_eq!(show(responses_of(&log[3..])), Some(log[3].head()));
    let elsewhere = Operation::sign(&key(1), LogId::from_bytes([9; 32]), None, 0, log[3].body().clone());
    let noise = ReplicaResponse::Operation(Bytes::from_static(b"noise"));
    for responses in [
        vec![],
        vec![ReplicaResponse::End],
        vec![noise],
        responses_of(&self::log(2, 5)[3..]),
        responses_of(&[elsewhere]),
    ] {
        assert_eq!(show(responses), None);
    }
}
