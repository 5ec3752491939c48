//! Derives the node's health, readiness and list of problems from its checks and status. No IO.

use std::collections::BTreeMap;
use std::sync::Arc;

use rhio_api::model::{
    Blocker, Check, CheckState, EntryState, Health, Peer, Problem, Publication, Readiness, Subscription, Verdict, title,
};
use rhio_core::id::PublicKey;
use rhio_core::log::fork::{Contradiction, Fork};
use rhio_router::text::NEAR_MATCH;
use rhio_router::{Diagnostic, ErrorCode};

use super::checks::Subject;
use super::collection_status::is_delta_stream;

/// The error code of a check without a recent result.
const UNKNOWN_CODE: &str = "not-known-yet";
/// Addresses that are listed for an unreachable peer.
const MAX_ADDRESSES: usize = 4;

#[derive(Debug, Default)]
pub struct Inputs<'a> {
    pub checks: &'a [(Subject, Check)],
    pub publications: &'a [Publication],
    pub subscriptions: &'a [Subscription],
    pub peers: &'a [Peer],
    pub forks: &'a [Arc<Fork>],
    /// Further errors that need an operator or report lost data, each with the name of what it affects.
    pub conditions: &'a [(String, Diagnostic)],
    /// The authors whose lists each pattern has failed to get, with its name in `conditions`.
    pub unlisted_authors: &'a [(String, Vec<PublicKey>)],
}

/// Computes the health. An entry's error is omitted if a failing check or an offline author explains it.
pub fn evaluate(inputs: &Inputs) -> Health {
    let find = |wanted: &Subject| {
        let found = inputs.checks.iter().find(|(subject, _)| subject == wanted);
        found.map_or_else(|| unknown(wanted.kind()), |(_, check)| check.clone())
    };
    let all = |wanted: fn(&Subject) -> bool| {
        inputs.checks.iter().filter(|(subject, _)| wanted(subject)).map(|(_, check)| check.clone()).collect()
    };
    let nats = find(&Subject::Nats);
    let state = find(&Subject::State);
    let network = find(&Subject::Network);
    let streams: Vec<Check> = all(|subject| matches!(subject, Subject::Stream(_)));
    let buckets: Vec<Check> = all(|subject| matches!(subject, Subject::Bucket(_)));

    let mut problems = Vec::new();
    problems.extend(failing("NATS", &nats));
    if nats.state == CheckState::Ok {
        problems.extend(failing("state stream", &state));
        problems.extend(streams.iter().filter_map(|stream| failing("stream", stream)));
    }
    problems.extend(failing("UDP port", &network));
    problems.extend(inputs.forks.iter().map(|fork| forked(fork, inputs.peers)));
    problems.extend(buckets.iter().filter_map(|bucket| failing("bucket", bucket)));
    let is_down = [&nats, &state, &network].iter().any(|check| check.state != CheckState::Ok);
    let is_ok = |check: &Check| check.state == CheckState::Ok;
    let ready = !is_down && streams.iter().chain(&buckets).all(is_ok);

    let unconnected = inputs.peers.iter().filter(|peer| peer.wanted && !peer.connected);
    let offline: Vec<&Peer> = unconnected.filter(|peer| !is_reached_via_replica(peer, inputs.subscriptions)).collect();
    let is_offline = |author: &str| offline.iter().any(|peer| peer.public_key == author);
    if nats.state == CheckState::Ok {
        problems.extend(offline.iter().map(|peer| not_connected(peer)));
        let is_failing = |local: Option<&String>, checks: &[Check]| {
            local.is_some_and(|local| checks.iter().any(|check| check.name == *local && !is_ok(check)))
        };
        let mut blocked = Vec::new();
        for entry in inputs.subscriptions {
            let is_explained = is_offline(&entry.author)
                || is_failing(entry.stream.as_ref(), &streams)
                || is_failing(entry.bucket.as_ref(), &buckets);
            let label = entry.label.as_ref().map(|label| format!(" '{label}'")).unwrap_or_default();
            let what = format!("subscription{label} to '{}' of {}", entry.name, entry.author_title());
            let problem = waiting(what, entry.state, &entry.blocker).filter(|_| !is_explained);
            blocked.extend(problem.map(|problem| (entry.pattern.as_deref(), problem)));
        }
        for entry in inputs.publications {
            let is_explained =
                is_failing(entry.stream.as_ref(), &streams) || is_failing(entry.bucket.as_ref(), &buckets);
            let label = entry.label.as_ref().map(|label| format!(" '{label}'")).unwrap_or_default();
            let what = format!("publication{label} of '{}'", entry.name);
            let problem = waiting(what, entry.state, &entry.blocker).filter(|_| !is_explained);
            blocked.extend(problem.map(|problem| (entry.pattern.as_deref(), problem)));
        }
        problems.extend(merge_by_pattern(blocked));
    }
    let is_repeated = |what: &String, diagnostic: &Diagnostic| {
        use ErrorCode::{ConnectionLost, NoAddress, NotConnected};
        let unlisted = inputs.unlisted_authors.iter().find(|(pattern, authors)| pattern == what && !authors.is_empty());
        matches!(diagnostic.error_code(), NotConnected | ConnectionLost | NoAddress)
            && unlisted.is_some_and(|(_, authors)| authors.iter().all(|author| is_offline(&author.to_string())))
    };
    let conditions = inputs.conditions.iter().filter(|(what, diagnostic)| !is_repeated(what, diagnostic));
    problems.extend(conditions.map(|(what, diagnostic)| of_diagnostic(what, diagnostic)));
    let status = match (is_down, problems.is_empty() && ready) {
        (true, _) => Verdict::Error,
        (false, true) => Verdict::Running,
        (false, false) => Verdict::Degraded,
    };
    Health { status, ready, problems, nats, state, network, streams, buckets }
}

/// Keeps one problem for each pattern and error code, which counts the others.
fn merge_by_pattern(blocked: Vec<(Option<&str>, Problem)>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut groups = BTreeMap::<_, (Problem, usize)>::new();
    for (pattern, problem) in blocked {
        match pattern {
            Some(pattern) => groups.entry((pattern, problem.code.clone())).or_insert((problem, 0)).1 += 1,
            None => problems.push(problem),
        }
    }
    for ((pattern, _), (mut first, count)) in groups {
        if count > 1 {
            first.what = format!("{} and {} more of pattern '{pattern}'", first.what, count - 1);
        }
        problems.push(first);
    }
    problems
}

/// Makes a new standby unready, because it is still building its indexes.
pub fn add_building_indexes(health: &mut Health) {
    health.problems.push(Problem {
        what: "bucket indexes".to_owned(),
        problem: "still being built, so a takeover would be slow".to_owned(),
        code: UNKNOWN_CODE.to_owned(),
        remedy: "wait; large buckets take some minutes".to_owned(),
        blocks_readiness: true,
    });
    health.ready = false;
    if health.status == Verdict::Running {
        health.status = Verdict::Degraded;
    }
}

/// Whether there are subscriptions to this peer, and all of them keep up with it through replicas.
pub fn is_reached_via_replica(peer: &Peer, subscriptions: &[Subscription]) -> bool {
    let mut to_peer = subscriptions.iter().filter(|entry| entry.author == peer.public_key).peekable();
    to_peer.peek().is_some() && to_peer.all(|entry| entry.via_replica)
}

/// The response of `/readyz`.
pub fn readiness(health: &Health, config_revision: Option<String>) -> Readiness {
    let reasons = health.problems.iter().filter(|problem| problem.blocks_readiness).cloned().collect();
    Readiness { ready: health.ready, reasons, config_revision }
}

fn unknown(name: &str) -> Check {
    Check {
        name: name.to_owned(),
        state: CheckState::Unknown,
        last_error: None,
        last_error_code: None,
        last_error_at: None,
        last_checked: None,
    }
}

fn failing(kind: &str, check: &Check) -> Option<Problem> {
    let what = format!("{kind} '{}'", check.name);
    match check.state {
        CheckState::Ok => None,
        CheckState::Unknown => Some(Problem {
            what,
            problem: "no recent health check result".to_owned(),
            code: UNKNOWN_CODE.to_owned(),
            remedy: "wait a few seconds; rhio is starting or busy".to_owned(),
            blocks_readiness: true,
        }),
        CheckState::Failing => {
            let problem = check.last_error.clone().unwrap_or_else(|| "not responding".to_owned());
            let cause = parse_code(check.last_error_code.as_ref());
            let remedy = match cause {
                cause if kind == "stream" && is_delta_stream(&check.name) => cause.collection_remedy().to_owned(),
                ErrorCode::StreamMissing => {
                    let command = rhio_core::shell::command("nats stream add", &check.name, "--subjects …");
                    format!("create it: {command}; rhio resumes automatically")
                }
                cause => cause.remedy().to_owned(),
            };
            let code = cause.code().to_owned();
            Some(Problem { what, problem, code, remedy, blocks_readiness: true })
        }
    }
}

/// Parses an error code. A newer release may send codes that this one lacks.
fn parse_code(code: Option<&String>) -> ErrorCode {
    code.and_then(|code| ErrorCode::find(code)).unwrap_or(ErrorCode::Internal)
}

/// A problem that leaves the node ready, with its code's remedy.
pub fn degrading(what: String, problem: String, code: ErrorCode) -> Problem {
    Problem { what, problem, code: code.code().to_owned(), remedy: code.remedy().to_owned(), blocks_readiness: false }
}

fn of_diagnostic(what: &str, diagnostic: &Diagnostic) -> Problem {
    let code = diagnostic.code().to_owned();
    let remedy = diagnostic.remedy().to_owned();
    Problem { what: what.to_owned(), problem: diagnostic.to_string(), code, remedy, blocks_readiness: false }
}

fn not_connected(peer: &Peer) -> Problem {
    let cause = peer.code.as_ref().map_or(ErrorCode::NotConnected, |code| parse_code(Some(code)));
    let problem = match (cause, &peer.last_error) {
        (ErrorCode::PeerRefusesConnection, _) => {
            "connection refused by the peer: this node's public key is not in its 'nodes'".to_owned()
        }
        (ErrorCode::NoAddress, _) => "not connected: no address is known for this peer".to_owned(),
        (_, Some(error)) => format!("not connected: {error}"),
        (_, None) => "not connected".to_owned(),
    };
    let tried: Vec<_> =
        peer.dial_addresses().filter(|address| !problem.contains(address)).take(MAX_ADDRESSES).collect();
    let problem = if tried.is_empty() { problem } else { format!("{problem} (dialled {})", tried.join(", ")) };
    degrading(about_node(peer.title()), problem, cause)
}

fn forked(fork: &Fork, peers: &[Peer]) -> Problem {
    let first = fork.first();
    let second = fork.second();
    let key = first.author().to_string();
    let name = peers.iter().find(|peer| peer.public_key == key).and_then(|peer| peer.name.as_deref());
    let problem = match fork.contradiction() {
        Contradiction::SameNumber => format!(
            "forked log: the author signed two operations with number {} of log {}: {} and {}",
            first.seq().0,
            first.log().short(),
            first.hash(),
            second.hash()
        ),
        Contradiction::BrokenChain => format!(
            "forked log: the author signed operation {} of log {}, {}, which does not follow operation {}, {}",
            second.seq().0,
            second.log().short(),
            second.hash(),
            first.seq().0,
            first.hash()
        ),
    };
    degrading(about_node(title(name, &key)), problem, ErrorCode::Forked)
}

fn waiting(what: String, state: EntryState, blocker: &Blocker) -> Option<Problem> {
    let problem = blocker.waits_for.clone().filter(|_| state == EntryState::Waiting)?;
    let cause = parse_code(blocker.code.as_ref());
    let remedy = blocker.remedy.clone().unwrap_or_else(|| cause.remedy().to_owned());
    Some(Problem { what, problem, code: cause.code().to_owned(), remedy, blocks_readiness: false })
}

/// Whether the configuration has nearly the name of a peer, stream or bucket.
pub fn is_mistyped(problem: &Problem) -> bool {
    use ErrorCode::{NotPublished, PatternRefused, PeerNotJoined};
    matches!(ErrorCode::find(&problem.code), Some(PeerNotJoined | PatternRefused | NotPublished))
        && problem.problem.contains(NEAR_MATCH)
}

/// The `what` of a problem with a peer.
pub fn about_node(title: &str) -> String {
    format!("node {title}")
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;

    fn check(name: &str, state: CheckState, error: Option<(&str, ErrorCode)>) -> Check {
        let last_error_code = error.map(|(_, cause)| cause.code().to_owned());
        Check { state, last_error: error.map(|(message, _)| message.to_owned()), last_error_code, ..unknown(name) }
    }

    fn checks(nats: CheckState, stream: CheckState) -> Vec<(Subject, Check)> {
        vec![
            (Subject::Nats, check("localhost:4222", nats, Some(("no connection", ErrorCode::NatsLost)))),
            (Subject::State, check("RHIO", nats, None)),
            (Subject::Network, check("0.0.0.0:9102", CheckState::Ok, None)),
            (
                Subject::Stream("s".to_owned()),
                check("s", stream, Some(("it does not exist", ErrorCode::StreamMissing))),
            ),
        ]
    }

    fn peer(connected: bool) -> Peer {
        Peer {
            public_key: "ab".repeat(32),
            name: None,
            joined: false,
            configured: true,
            addresses: vec!["b:9102".to_owned()],
            learnt_addresses: Vec::new(),
            holds: Vec::new(),
            connected,
            wanted: true,
            dialling: false,
            remote_address: None,
            direction: None,
            connected_since: None,
            protocol_version: None,
            capabilities: None,
            path: None,
            clock_skew_seconds: None,
            metered: None,
            round_trip_seconds: None,
            loss: None,
            path_bytes_per_second: None,
            received_bytes: 0,
            sent_bytes: 0,
            saved_bytes: Default::default(),
            connects: 0,
            last_error: None,
            code: (!connected).then(|| ErrorCode::NotConnected.code().to_owned()),
        }
    }

    fn health_with(checks: &[(Subject, Check)], peers: &[Peer]) -> Health {
        evaluate(&Inputs { checks, peers, ..Inputs::default() })
    }

    #[test]
    fn passing_checks_are_healthy() {
        let health = health_with(&checks(CheckState::Ok, CheckState::Ok), &[peer(true)]);
        assert_eq!((health.status, health.ready, health.problems.len()), (Verdict::Running, true, 0));
    }

    #[test]
    fn nats_outage_hides_dependent_problems() {
        let health = health_with(&checks(CheckState::Failing, CheckState::Failing), &[peer(false)]);
        assert_eq!((health.status, health.ready), (Verdict::Error, false));
        let [problem] = &health.problems[..] else { panic!("{:?}", health.problems) };
        assert!(problem.what.contains("localhost:4222") && problem.remedy.contains("nats.endpoint"), "{problem:?}");
        assert_eq!(readiness(&health, None).reasons, health.problems);
    }

    #[test]
    fn a_missing_stream_is_not_ready_and_names_the_command() {
        let health = health_with(&checks(CheckState::Ok, CheckState::Failing), &[]);
        assert_eq!((health.status, health.ready), (Verdict::Degraded, false));
        assert!(health.problems[0].remedy.contains("nats stream add 's'"), "{:?}", health.problems);
    }

    #[test]
    fn offline_peer_degrades_health_but_not_readiness() {
        let health = health_with(&checks(CheckState::Ok, CheckState::Ok), &[peer(false)]);
        assert_eq!((health.status, health.ready, health.problems.len()), (Verdict::Degraded, true, 1));
        assert!(readiness(&health, None).reasons.is_empty());
        assert!(health.problems[0].remedy.contains("UDP"), "{:?}", health.problems);
        let named = health_with(
            &checks(CheckState::Ok, CheckState::Ok),
            &[Peer { name: Some("hamburg".into()), ..peer(false) }],
        );
        let Problem { what, problem, .. } = &named.problems[0];
        assert_eq!((what.as_str(), problem.as_str()), ("node hamburg", "not connected (dialled b:9102)"));
    }

    #[test]
    fn an_offline_peer_explains_only_the_patterns_that_wait_for_it() {
        let [offline, other] = [1, 2].map(|byte| PublicKey::from(SigningKey::from_bytes(&[byte; 32]).verifying_key()));
        let unlisted_authors = [
            ("own".to_owned(), vec![offline]),
            ("both".to_owned(), vec![offline, other]),
            ("unrelated".to_owned(), vec![]),
        ];
        let lost = Diagnostic::new(ErrorCode::ConnectionLost, "lost");
        let health = evaluate(&Inputs {
            checks: &checks(CheckState::Ok, CheckState::Ok),
            peers: &[Peer { public_key: offline.to_string(), name: Some("a".into()), ..peer(false) }],
            conditions: &["own", "both", "unrelated"].map(|what| (what.to_owned(), lost.clone())),
            unlisted_authors: &unlisted_authors,
            ..Inputs::default()
        });
        let shown: Vec<_> = health.problems.iter().map(|problem| problem.what.as_str()).collect();
        assert_eq!(shown, ["node a", "both", "unrelated"]);
    }

    #[test]
    fn refusal_by_a_peer_is_not_reported_as_a_firewall() {
        let code = Some(ErrorCode::PeerRefusesConnection.code().to_owned());
        let refused = Peer { last_error: Some("closed by the peer: access refused".to_owned()), code, ..peer(false) };
        let health = health_with(&checks(CheckState::Ok, CheckState::Ok), &[refused]);
        assert!(health.problems[0].problem.contains("refused by the peer"), "{:?}", health.problems);
        assert!(health.problems[0].remedy.contains("rhio id"), "{:?}", health.problems);
    }

    #[test]
    fn invalid_credentials_are_not_reported_as_a_missing_bucket() {
        let message = "bucket 'b' refuses access: The access key Id you provided does not exist in our records.";
        let mut checks = checks(CheckState::Ok, CheckState::Ok);
        for (cause, remedy) in
            [(ErrorCode::S3Credentials, "s3.credentials"), (ErrorCode::BucketMissing, "create the bucket")]
        {
            let bucket = (Subject::Bucket("b".to_owned()), check("b", CheckState::Failing, Some((message, cause))));
            checks.truncate(4);
            checks.push(bucket);
            let health = health_with(&checks, &[]);
            let [problem] = &health.problems[..] else { panic!("{:?}", health.problems) };
            assert_eq!(problem.code, cause.code());
            assert!(problem.remedy.contains(remedy), "{problem:?}");
        }
    }

    #[test]
    fn node_is_not_ready_before_the_first_check() {
        let health = health_with(&[], &[]);
        assert_eq!((health.status, health.ready), (Verdict::Error, false));
        assert!(!health.problems.is_empty());
    }
}
