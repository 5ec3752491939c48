//! Dependencies between crates point one way, and each third-party library is confined to specific crates.

mod cli;
mod conventions;
mod cycles;
mod error_codes;
mod generated;
mod links;
mod log_events;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

/// The workspace crates that each crate may depend on.
const ALLOWED: &[(&str, &[&str])] = &[
    ("rhio-api", &["rhio-dates"]),
    ("rhio-core", &[]),
    ("rhio-dates", &[]),
    ("rhio-dial", &[]),
    ("rhio-failpoint", &[]),
    ("rhio-process", &[]),
    ("rhio-tls", &[]),
    ("rhio-crdt", &["rhio-core"]),
    ("rhio-messages-proto", &["rhio-core"]),
    ("rhio-objects-proto", &["rhio-core"]),
    ("rhio-key", &["rhio-core", "rhio-tls"]),
    ("rhio-config", &["rhio-core", "rhio-crdt", "rhio-dates", "rhio-key"]),
    ("rhio-nats", &["rhio-core", "rhio-dates", "rhio-dial", "rhio-failpoint", "rhio-tls"]),
    ("rhio-net", &["rhio-core", "rhio-dates", "rhio-dial", "rhio-tls"]),
    ("rhio-blobs", &["rhio-core", "rhio-dates", "rhio-dial", "rhio-tls"]),
    ("rhio-collections", &["rhio-core", "rhio-crdt", "rhio-dates", "rhio-failpoint", "rhio-nats"]),
    ("rhio-migrate", &["rhio-core", "rhio-failpoint", "rhio-messages-proto", "rhio-nats"]),
    (
        "rhio-replication",
        &["rhio-api", "rhio-blobs", "rhio-core", "rhio-dates", "rhio-failpoint", "rhio-nats", "rhio-net"],
    ),
    (
        "rhio-messages",
        &[
            "rhio-api",
            "rhio-core",
            "rhio-failpoint",
            "rhio-messages-proto",
            "rhio-nats",
            "rhio-net",
            "rhio-replication",
        ],
    ),
    ("rhio-mirrors", &["rhio-api", "rhio-core", "rhio-failpoint", "rhio-nats", "rhio-net", "rhio-replication"]),
    (
        "rhio-objects",
        &[
            "rhio-api",
            "rhio-blobs",
            "rhio-core",
            "rhio-dates",
            "rhio-failpoint",
            "rhio-nats",
            "rhio-net",
            "rhio-objects-proto",
            "rhio-process",
            "rhio-replication",
        ],
    ),
    (
        "rhio-objects-ops",
        &[
            "rhio-api",
            "rhio-blobs",
            "rhio-core",
            "rhio-dates",
            "rhio-failpoint",
            "rhio-net",
            "rhio-objects",
            "rhio-objects-proto",
            "rhio-process",
            "rhio-replication",
        ],
    ),
    (
        "rhio-router",
        &[
            "rhio-api",
            "rhio-blobs",
            "rhio-core",
            "rhio-failpoint",
            "rhio-messages",
            "rhio-mirrors",
            "rhio-nats",
            "rhio-net",
            "rhio-objects",
            "rhio-objects-ops",
            "rhio-objects-proto",
            "rhio-replication",
        ],
    ),
    (
        "rhio",
        &[
            "rhio-api",
            "rhio-blobs",
            "rhio-client",
            "rhio-collections",
            "rhio-config",
            "rhio-core",
            "rhio-crdt",
            "rhio-dates",
            "rhio-dial",
            "rhio-key",
            "rhio-migrate",
            "rhio-nats",
            "rhio-net",
            "rhio-objects-proto",
            "rhio-process",
            "rhio-router",
            "rhio-tls",
        ],
    ),
    ("rhio-client", &["rhio-core", "rhio-key", "rhio-nats", "rhio-tls"]),
    ("rhio-operator", &["rhio-config", "rhio-core", "rhio-key", "rhio-process", "rhio-tls"]),
];

/// The crates that may use each library.
const BEHIND: &[(&str, &[&str])] = &[
    ("iroh", &["rhio-blobs", "rhio-net"]),
    ("iroh-blobs", &["rhio-blobs"]),
    ("noq", &["rhio-net"]),
    ("noq-proto", &["rhio-net"]),
    ("tokio-websockets", &["rhio", "rhio-nats"]),
    ("axum", &["rhio", "rhio-operator"]),
    ("hyper", &["rhio", "rhio-net", "rhio-operator"]),
    ("hyper-util", &["rhio", "rhio-blobs", "rhio-net", "rhio-operator"]),
    ("jiff", &["rhio-config", "rhio-dates"]),
    ("granit-parser", &["rhio-config"]),
    ("clap", &["rhio", "rhio-client", "rhio-operator"]),
    ("kube", &["rhio-operator"]),
    ("k8s-openapi", &["rhio-operator"]),
];

/// Libraries that the crates without IO must not depend on.
const NOT_IN_CORE: &[&str] = &["tokio", "rand", "fastrand", "reqwest", "jiff", "time"];

/// The non-test dependencies of each product crate.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let asked = Command::new(cargo)
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo runs");
    assert!(asked.status.success(), "{}", String::from_utf8_lossy(&asked.stderr));
    let metadata: Value = serde_json::from_slice(&asked.stdout).expect("JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    let name = |value: &Value| value["name"].as_str().expect("a name").to_owned();
    let of = |package: &Value| {
        let all = package["dependencies"].as_array().expect("dependencies").iter();
        all.filter(|dependency| dependency["kind"] != "dev").map(name).collect()
    };
    packages.iter().map(|package| (name(package), of(package))).collect()
}

#[test]
fn dependencies_between_crates_point_one_way() {
    let all = dependencies();
    for (name, allowed) in ALLOWED {
        let own = all.get(*name).unwrap_or_else(|| panic!("there is no crate {name}"));
        let ours = own.iter().filter(|used| all.contains_key(*used));
        let wrong: Vec<_> = ours.filter(|used| !allowed.contains(&used.as_str())).collect();
        assert!(wrong.is_empty(), "{name} must not depend on {wrong:?}");
    }
}

#[test]
fn an_edit_of_the_data_path_compiles_no_end_to_end_test() {
    let manifest = include_str!("../../../../dev/e2e/Cargo.toml");
    let used: Vec<_> = manifest.lines().filter_map(|line| line.split(['.', ' ']).next()).collect();
    assert!(used.contains(&"testkit"));
    for name in
        ["rhio", "rhio-router", "rhio-messages", "rhio-mirrors", "rhio-objects", "rhio-objects-ops", "rhio-replication"]
    {
        assert!(!used.contains(&name), "dev/e2e must not depend on {name}");
    }
}

#[test]
fn each_library_is_confined_to_its_crates() {
    let all = dependencies();
    for (name, _) in ALLOWED {
        assert!(!all[*name].contains("async-nats"), "{name} has a second NATS client; async-nats is only for tests");
    }
    for (library, allowed) in BEHIND {
        let users: Vec<_> =
            ALLOWED.iter().map(|(name, _)| *name).filter(|name| all[*name].contains(*library)).collect();
        assert!(!users.is_empty(), "nobody uses {library} any more");
        assert!(
            users.iter().all(|user| allowed.contains(user)),
            "{library} is used by {users:?}, not only {allowed:?}"
        );
    }
    for name in ["rhio-core", "rhio-messages-proto", "rhio-objects-proto"] {
        let used: Vec<_> = NOT_IN_CORE.iter().filter(|library| all[name].contains(**library)).collect();
        assert!(used.is_empty(), "{name} must not depend on {used:?}");
    }
}
