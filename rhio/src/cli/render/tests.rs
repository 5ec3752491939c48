use rhio_api::model::{
    BlobTotals, Blocker, Direction, EntryErrors, EntryState, Kind, Lag, Losses, OperationCount, Peer, Publication,
    Reader, Side, Subscription, Totals, Transfer, Way,
};

use super::*;

const AUTHOR: &str = "1925c049c2b54f4a1e4e8b2b3bb4de3c1f53fdb8d4f6f4c2a6cf1a6f9d0c3e11";
const ME: &str = "7aa1d0c3e4b54f4a1e4e8b2b3bb4de3c1f53fdb8d4f6f4c2a6cf1a6f9d0c3e22";

fn check(name: &str, state: CheckState) -> Check {
    Check { name: name.into(), state, last_error: None, last_error_code: None, last_error_at: None, last_checked: None }
}

fn subscription(id: &str, kind: Kind, name: &str, into: &str) -> Subscription {
    Subscription {
        id: id.into(),
        label: None,
        pattern: None,
        kind,
        name: name.into(),
        stream: (kind == Kind::Subject).then(|| into.into()),
        bucket: (kind == Kind::Bucket).then(|| into.into()),
        mirror: false,
        source_config: None,
        local_subject: None,
        prefix: None,
        local_prefix: None,
        fetch: None,
        pins: Vec::new(),
        author: AUTHOR.into(),
        author_name: None,
        provider: None,
        provider_name: None,
        via_replica: false,
        consumers: Vec::new(),
        standby_ready: None,
        percent_complete: None,
        seconds_remaining: None,
        readers: Vec::new(),
        forwardable_until: None,
        state: EntryState::Active,
        blocker: Blocker::default(),
        position: None,
        lag: Lag { messages: Some(0), bytes: Some(0), seconds: Some(0.0), objects: None },
        verified: Totals::default(),
        applied: Totals { messages: 1000, bytes: 1 << 20 },
        gone: Some(0),
        unreplicable: Some(0),
        losses: Losses::default(),
        refused: 0,
        refused_by_reason: Default::default(),
        restarts: 0,
        paused: false,
        held_deletes: false,
        notices: Vec::new(),
        replayed_entries: None,
        write_strategy: None,
        handover: None,
        held_back: None,
        last_progress: None,
        errors: EntryErrors::default(),
    }
}

fn publication(id: &str, kind: Kind, name: &str) -> Publication {
    Publication {
        id: id.into(),
        label: None,
        pattern: None,
        kind,
        name: name.into(),
        stream: (kind == Kind::Subject).then(|| "energy".into()),
        bucket: (kind == Kind::Bucket).then(|| name.into()),
        mirror: false,
        prefix: None,
        include: Vec::new(),
        exclude: Vec::new(),
        moves: None,
        state: EntryState::Active,
        blocker: Blocker::default(),
        position: None,
        lag: Lag::default(),
        sealed: Totals { messages: 12_345, bytes: 58_720_256 },
        sealed_operations: 1,
        sent: Totals::default(),
        unreplicable: Some(0),
        gone: Some(0),
        losses: Losses::default(),
        readers: vec![Reader { public_key: AUTHOR.into(), name: None, since: String::new(), applied_operation: None }],
        delivery: None,
        forwardable_until: None,
        last_progress: None,
        errors: EntryErrors::default(),
        notices: Vec::new(),
        replayed_entries: None,
    }
}

fn peer(connected: bool) -> Peer {
    Peer {
        public_key: AUTHOR.into(),
        addresses: vec!["rhio-a.example.org:9102".into()],
        learnt_addresses: Vec::new(),
        holds: Vec::new(),
        name: None,
        joined: false,
        configured: true,
        connected,
        wanted: true,
        dialling: !connected,
        remote_address: connected.then(|| "192.0.2.7:9102".into()),
        direction: connected.then_some(Side::Out),
        connected_since: None,
        protocol_version: connected.then_some(2),
        capabilities: connected.then(Vec::new),
        path: connected.then_some(Way::Direct),
        round_trip_seconds: connected.then_some(0.0124),
        clock_skew_seconds: None,
        metered: None,
        loss: connected.then_some(0.0012),
        path_bytes_per_second: connected.then_some(11_800_000),
        received_bytes: 58_720_256,
        sent_bytes: 5_872,
        saved_bytes: Default::default(),
        connects: 1,
        last_error: (!connected).then(|| "does not answer: no connection within 10 s".into()),
        code: (!connected).then(|| "peer-not-connected".into()),
    }
}

/// A node with nothing to do, and nothing wrong.
fn idle() -> NodeStatus {
    NodeStatus {
        version: "0.1.0".into(),
        name: None,
        public_key: ME.into(),
        role: Default::default(),
        ha: None,
        config_revision: None,
        rate_limit: None,
        commands_enabled: false,
        denied_subjects: Vec::new(),
        under_replicated: Vec::new(),
        invites: Vec::new(),
        site: None,
        patterns: Vec::new(),
        is_truncated: false,
        network_id: "rhio-default-network-1".into(),
        time: "2026-01-01T03:12:00Z".into(),
        started: "2026-01-01T00:00:00Z".into(),
        uptime_seconds: 11_520.0,
        listens: vec!["0.0.0.0:9102".into(), "[::]:9102".into()],
        health: Health {
            status: Verdict::Running,
            ready: true,
            problems: Vec::new(),
            nats: check("localhost:4222", CheckState::Ok),
            state: check("RHIO", CheckState::Ok),
            network: check("UDP port 9102", CheckState::Ok),
            streams: Vec::new(),
            buckets: Vec::new(),
        },
        peers: Vec::new(),
        publications: Vec::new(),
        subscribers: Vec::new(),
        subscriptions: Vec::new(),
        collections: Vec::new(),
        validation: None,
        transfers: Vec::new(),
        operations: OperationCount { count: Some(0) },
        blobs: BlobTotals::default(),
    }
}

/// A node on which everything happens at once.
fn busy() -> NodeStatus {
    let mut status = idle();
    status.health.status = Verdict::Degraded;
    status.health.ready = false;
    status.health.problems = vec![
        Problem {
            what: "stream 'workload'".into(),
            problem: "does not exist".into(),
            code: "peer-not-connected".into(),
            remedy:
                "nats stream add workload --subjects 'workload.>' --defaults; rhio goes on by itself as soon as it \
                     is there"
                    .into(),
            blocks_readiness: true,
        },
        Problem {
            what: "node 1925c049c2".into(),
            problem: "refuses us".into(),
            code: "peer-not-connected".into(),
            remedy: format!("there, add our public key to 'nodes': {ME}"),
            blocks_readiness: false,
        },
    ];
    status.health.streams = vec![check("energy", CheckState::Ok), check("workload", CheckState::Failing)];
    status.health.buckets = vec![check("in-1", CheckState::Ok), check("out-1", CheckState::Unknown)];
    let behind = Lag { messages: Some(1234), bytes: Some(58_720_256), seconds: Some(3.2), objects: None };
    status.subscriptions = vec![
        Subscription {
            lag: behind,
            gone: Some(7),
            losses: Losses { gone_before_fetching: Some(7), ..Losses::default() },
            provider: Some(ME.into()),
            forwardable_until: Some("2026-01-08T00:12:00Z".into()),
            ..subscription("a", Kind::Subject, "energy.>", "energy")
        },
        Subscription {
            state: EntryState::Waiting,
            blocker: Blocker {
                waits_for: Some("does not exist".into()),
                remedy: Some("never shown twice".into()),
                ..Blocker::default()
            },
            lag: Lag::default(),
            ..subscription("b", Kind::Subject, "workload.*.of.a.very.long.name.indeed", "workload")
        },
        Subscription {
            state: EntryState::Waiting,
            blocker: Blocker {
                waits_for: Some("bucket 'in-1' refuses access: AccessDenied (403): the key may not write".into()),
                remedy: Some("give the key s3:PutObject on the bucket".into()),
                ..Blocker::default()
            },
            lag: Lag { objects: Some(1), bytes: Some(10), ..Lag::default() },
            held_deletes: true,
            ..subscription("c", Kind::Bucket, "bucket-out-1", "in-1")
        },
    ];
    let offered = publication("d", Kind::Subject, "energy.>");
    status.publications = vec![
        Publication { forwardable_until: Some("2026-01-08T03:12:00Z".into()), ..offered },
        publication("e", Kind::Bucket, "bucket-out-1"),
    ];
    status.transfers = vec![Transfer {
        direction: Direction::Receive,
        bucket: "in-1".into(),
        key: "a/very/long/path/to/an/object/in/a/bucket.tar.gz".into(),
        size: 1 << 30,
        done: 700 << 20,
        bytes_per_second: 34.0 * 1_048_576.0,
        seconds_left: Some(9.5),
        peer: Some(AUTHOR.into()),
        peer_name: None,
        begun: String::new(),
    }];
    status.peers = vec![peer(true), peer(false)];
    status.operations.count = Some(4711);
    status.blobs = BlobTotals { count: 12, bytes: 3 << 30 };
    status
}

fn shown(status: &NodeStatus, width: usize) -> String {
    render(status, &View { width, colour: false, all: false, verbose: false, before: None })
}

fn assert_fits(text: &str, max: usize) {
    for line in text.lines() {
        assert!(text::width(line) <= max, "{} characters: {line}\n{text}", text::width(line));
    }
}

#[test]
fn an_idle_node() {
    assert_eq!(shown(&idle(), 80), include_str!("golden/idle.txt"));
}

#[test]
fn a_busy_node() {
    let text = shown(&busy(), 80);
    assert_eq!(text, include_str!("golden/busy.txt"));
    assert_fits(&text, 80);
}

#[test]
fn names_replace_keys_and_an_offline_peer_is_one_fault() {
    let mut status = idle();
    status.name = Some("berlin".into());
    status.peers = vec![Peer { name: Some("hamburg".into()), ..peer(false) }];
    let named = Subscription { author_name: Some("hamburg".into()), ..subscription("a", Kind::Subject, "s.>", "S") };
    status.subscriptions = vec![
        Subscription {
            state: EntryState::Waiting,
            blocker: Blocker {
                waits_for: Some("the author is not connected".into()),
                code: Some("peer-not-connected".into()),
                ..Blocker::default()
            },
            ..named.clone()
        },
        Subscription {
            label: Some("meters".into()),
            state: EntryState::Paused,
            lag: Lag { messages: Some(7), ..Lag::default() },
            percent_complete: Some(30.0),
            ..named
        },
    ];
    let (what, problem) = ("node hamburg".into(), "not connected: does not answer".into());
    status.health.problems = vec![Problem { what, problem, ..busy().health.problems.remove(0) }];
    let text = shown(&status, 80);
    for expected in ["name     berlin\n", "meters  hamburg  stream S  paused   7 messages\n", "30.0 % complete\n"] {
        assert!(text.contains(expected), "{expected} in {text}");
    }
    assert!(!text.contains(&AUTHOR[..10]), "{text}");
    assert_eq!((text.matches("not connected").count(), text.matches("does not answer").count()), (1, 1), "{text}");
    let alone = peers(&status, &View { width: 80, colour: false, all: false, verbose: false, before: None });
    assert!(alone.contains(AUTHOR) && alone.contains("does not answer"), "{alone}");
}

#[test]
fn internals_are_shown_only_on_request() {
    let mut status = busy();
    status.operations.count = Some(1);
    let verbose = render(&status, &View { width: 80, colour: false, all: false, verbose: true, before: None });
    for internal in ["1 signed operation\n", "forwarding grant expires in 7 d", "estimated bandwidth"] {
        assert!(verbose.contains(internal) && !shown(&status, 80).contains(internal), "{internal} in {verbose}");
    }
}

#[test]
fn a_remedy_is_printed_once() {
    let mut status = busy();
    status.health.problems[1].remedy = "give the key s3:PutObject on the bucket".into();
    assert_eq!(shown(&status, 80).matches("s3:PutObject").count(), 1);
}

#[test]
fn uncertain_losses_are_shown_as_a_range() {
    let mut status = idle();
    let bounds = |at_least, at_most| Losses { at_least, at_most, ..Losses::default() };
    status.subscriptions = vec![
        Subscription { losses: bounds(0, 20), ..subscription("a", Kind::Subject, "s.x", "S") },
        Subscription { losses: bounds(5, 5), ..subscription("b", Kind::Subject, "s.y", "S") },
    ];
    status.publications = vec![Publication { losses: bounds(5, 20), ..publication("c", Kind::Subject, "s.>") }];
    let text = shown(&status, 200);
    assert!(text.contains("up to 20 messages lost: the source stream"), "{text}");
    assert!(text.contains("5 to 20 messages lost: the stream"), "{text}");
    assert_eq!(text.matches("messages lost").count(), 2, "{text}");
}

#[test]
fn consumers_show_their_active_site_and_readiness() {
    let consumers = serde_json::json!([
        { "name": "audit", "role": "promoted", "active": "here", "next_sequence": 7 },
        { "name": "billing", "role": "following", "active": "source", "ready": true, "next_sequence": 1042 },
        { "name": "mail", "role": "local", "active": "both", "ready": false, "reason": "demote one site" },
        // As a 0.4 node reports it.
        { "name": "old", "role": "following" },
    ]);
    let consumers = serde_json::from_value(consumers).unwrap();
    let mut status = idle();
    status.subscriptions = vec![Subscription { consumers, ..subscription("a", Kind::Subject, "s.>", "S") }];
    let text = shown(&status, 80);
    let table = [
        "  NAME     SUBSCRIPTION  ROLE       ACTIVE   READY  NEXT SEQUENCE  AGE",
        "  audit    s.>           promoted   here     -                  7    -",
        "  billing  s.>           following  source   yes            1,042    -",
        "  mail     s.>           local      both     no                 -    -",
        "    demote one site",
        "  old      s.>           following  unknown  -                  -    -",
    ];
    assert!(text.contains(&table.join("\n")), "{text}");
}

#[test]
fn watching_shows_rates_and_only_of_the_same_process() {
    let before = busy();
    let mut after = busy();
    after.uptime_seconds += 2.0;
    after.subscriptions[0].applied = Totals { messages: 1024, bytes: 3 << 20 };
    after.publications[0].sealed.messages += 5000;
    let text = render(&after, &View { width: 80, colour: false, all: false, verbose: false, before: Some(&before) });
    assert!(text.contains("    now 12 messages/s, 1.0 MiB/s\n"), "{text}");
    assert!(text.contains("    now 2,500 messages/s, 0 B/s\n"), "{text}");
    assert_eq!(text.matches("now 0 objects/s, 0 B/s").count(), 2, "{text}");
    assert_fits(&text, 80);
    after.started = "2026-01-02T00:00:00Z".into();
    assert!(
        !render(&after, &View { width: 80, colour: false, all: false, verbose: false, before: Some(&before) })
            .contains("now ")
    );
}

#[test]
fn colours_change_no_column() {
    let colourless = shown(&busy(), 80);
    let coloured = render(&busy(), &View { width: 80, colour: true, all: false, verbose: false, before: None });
    let mut stripped = String::new();
    for (i, part) in coloured.split('\x1b').enumerate() {
        stripped.push_str(if i == 0 { part } else { part.split_once('m').expect("a whole code").1 });
    }
    assert_ne!(coloured, colourless);
    assert_eq!(stripped, colourless);
}

#[test]
fn control_characters_are_escaped() {
    let mut status = busy();
    let evil = "\x1b]0;title\x07\x1b[2J\u{9b}1m\r\n\u{202e}x";
    status.network_id = evil.into();
    status.version = evil.into();
    status.public_key = evil.into();
    status.listens = vec![evil.into()];
    for problem in &mut status.health.problems {
        (problem.what, problem.problem, problem.remedy) = (evil.into(), evil.into(), evil.into());
    }
    for entry in &mut status.subscriptions {
        (entry.name, entry.author) = (evil.into(), evil.into());
        (entry.blocker.waits_for, entry.blocker.remedy) = (Some(format!("{evil}!")), Some(evil.into()));
        entry.bucket = Some(evil.into());
    }
    for entry in &mut status.publications {
        entry.name = evil.into();
        (entry.errors.last_error, entry.errors.last_error_at) = (Some(evil.into()), Some(status.time.clone()));
    }
    for transfer in &mut status.transfers {
        (transfer.bucket, transfer.key) = (evil.into(), evil.into());
    }
    for peer in &mut status.peers {
        (peer.public_key, peer.remote_address, peer.last_error) = (evil.into(), Some(evil.into()), Some(evil.into()));
    }
    let text = shown(&status, 80);
    let bad = |c: char| (c.is_control() && c != '\n') || c == '\u{202e}';
    assert!(!text.contains(bad), "{text:?}");
}

#[test]
fn a_narrow_terminal_does_not_panic() {
    for width in [0, 1, 20, 40, 200] {
        assert!(shown(&busy(), width).contains("Degraded"));
    }
    assert_fits(&shown(&busy(), 100), 100);
}
