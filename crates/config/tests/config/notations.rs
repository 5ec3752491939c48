//! Configuration as people type it: each notation is accepted, or rejected with its cause, and no secret is printed.

use std::time::Duration;

use rhio_config::{ConfigError, Credentials, Environment, Loaded, Overrides, Secret};

use crate::support::{load, load_with};

fn load_file(name: &str, bytes: &[u8]) -> Result<Loaded, ConfigError> {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join(name), bytes).unwrap();
    rhio_config::load_from(
        &Overrides { config: Some(name.into()), ..Overrides::default() },
        &Environment::new(),
        folder.path(),
    )
}

#[track_caller]
fn refused(text: &str, cause: &str) {
    let error = load_with(text, &[]).expect_err(text).to_string();
    assert!(error.contains(cause) && !error.contains("sesame"), "{text}: expected {cause:?} in {error}");
}

fn token(value: &str) -> String {
    format!("nats:\n  credentials:\n    token: {value}\nbind_port: 1\n")
}

#[track_caller]
fn assert_token(loaded: Result<Loaded, ConfigError>, token: &str, warning: Option<&str>) {
    let loaded = loaded.unwrap();
    assert_eq!(loaded.config.nats.credentials, Some(Credentials::Token(Secret::new(token))), "{token:?}");
    let said = loaded.warnings.concat();
    assert!(
        warning.map_or(said.is_empty(), |cause| said.contains(cause)) && !said.contains("sesame"),
        "{token:?}: {said}"
    );
}

#[test]
fn sizes_mean_what_they_mean_to_nats_and_kubernetes() {
    let size = |text: &str| format!("nats: {{state: {{max_bytes: {text}}}}}");
    for (texts, bytes) in [
        (&["1Gi", "1GiB", "1GB", "1gb", "1 GB", "1024Mi", "1048576KB", "'1073741824'", "1.073741824e+09"][..], 1 << 30),
        (&["1G", "1g", "1000M", "1000000k", "1e9", "1E9", "1_000_000_000", "0.001T"], 1_000_000_000),
        (&["1.5Gi"], 3 << 29),
    ] {
        for text in texts {
            assert_eq!(load(&size(text)).nats.state.max_bytes, Some(bytes), "{text}");
        }
    }
    for (text, cause) in [("1KB", "at least 1MiB"), ("-1", "omit the key"), ("1Gbit", "unknown unit"), ("9Ei", "range")]
    {
        refused(&size(text), cause);
    }
}

#[test]
fn durations_are_read_as_in_go() {
    for (text, micros) in [
        ("1m30s", 90_000_000),
        ("1m 30s", 90_000_000),
        ("0.5h", 1_800_000_000),
        ("1h0m0s", 3_600_000_000),
        ("500ms", 500_000),
        ("100us", 100),
        ("100µs", 100),
        ("90", 90_000_000),
        ("1.5", 1_500_000),
        ("0", 0),
    ] {
        assert_eq!(
            load(&format!("s3: {{settle: {text}}}")).s3.unwrap().settle,
            Some(Duration::from_micros(micros)),
            "{text}"
        );
    }
    assert_eq!(load("forwarding: {valid_for: 1w1d}").forwarding.valid_for, Duration::from_secs(8 * 86_400));
    for (text, cause) in
        [("1m30", "without a unit"), ("1M", "unknown unit"), ("100us", "from 100ms"), ("-5s", "not a duration")]
    {
        refused(&format!("s3: {{poll_interval: {text}}}"), cause);
    }
}

#[test]
fn rates_distinguish_bits_from_bytes() {
    let rate = |text: &str| format!("network: {{max_rate: {text}}}");
    for (texts, bytes) in [
        (
            &["100Mbit/s", "100Mbps", "100Mb/s", "100mbit", "0.1Gbit/s", "12.5MB/s", "12.5MBps", "12500 kB/s"][..],
            12_500_000,
        ),
        (&["10MiB/s", "80Mibit/s", "10240KiB/s"], 10 << 20),
        (&["64kbps", "8KB/s", "8000B/s"], 8000),
    ] {
        for text in texts {
            assert_eq!(load(&rate(text)).network.max_rate, Some(bytes), "{text}");
        }
    }
    for text in ["10M", "10Mi", "1000000", "10mbps", "10mb/s", "10MBPS"] {
        refused(&rate(text), "bits or bytes");
    }
    for (text, cause) in
        [("10MB", "append /s"), ("63kbit/s", "out of range"), ("-1MB/s", "omit the key"), ("1MB/h", "unit")]
    {
        refused(&rate(text), cause);
    }
}

#[test]
fn numbers_and_booleans_may_be_quoted_or_padded() {
    for text in ["\"9103\"", "'9103'", "9103.0", "!!str 9103", "9103\u{a0}", "\u{200b}9103"] {
        assert_eq!(load(&format!("bind_port: {text}")).bind_port, 9103, "{text}");
    }
    for text in ["9103\n", " 9103\r", "\"9103\""] {
        assert_eq!(load_with("", &[("RHIO_BIND_PORT", text)]).unwrap().config.bind_port, 9103, "{text}");
    }
    for (yes, no) in [("Yes", "No"), ("on", "OFF"), ("y", "n"), ("'true'", "\"False\""), ("1", "0")] {
        let network = load(&format!("network: {{mdns: {yes}, gossip: {no}}}")).network;
        assert!(network.mdns && !network.gossip, "{yes} {no}");
    }
}

fn in_utf16(text: &str) -> [Vec<u8>; 2] {
    [u16::to_le_bytes, u16::to_be_bytes].map(|bytes| text.encode_utf16().flat_map(bytes).collect())
}

#[test]
fn the_file_may_have_a_byte_order_mark_crlf_or_utf_16() {
    let text = "bind_port: 1\r\nnetwork_id: grün\r\n";
    let marked = format!("\u{feff}{text}");
    for bytes in in_utf16(&marked).into_iter().chain([text.into(), marked.into_bytes()]) {
        let loaded = load_file("config.yaml", &bytes).unwrap();
        assert_eq!((loaded.config.bind_port, loaded.config.network_id.as_str()), (1, "grün"));
        assert_eq!(loaded.digest, Some(blake3::hash(&bytes)), "the file watcher hashes the bytes");
    }
    let error = load_file("config.yaml", b"bind_port: 1\n# gr\xfcn\n").unwrap_err().to_string();
    assert!(error.contains("config.yaml:2: is not UTF-8"), "{error}");
}

#[test]
fn utf_16_without_a_byte_order_mark_is_refused_with_its_cause() {
    for bytes in in_utf16("bind_port: 1\r\n") {
        let error = load_file("config.yaml", &bytes).unwrap_err().to_string();
        assert!(error.contains("config.yaml:1: is not UTF-8, or UTF-16 with a byte order mark"), "{error}");
    }
}

#[test]
fn incomplete_api_security_is_refused() {
    refused("api: {require_token: true}", "api.require_token: needs api.token or api.token_file");
    refused("api: {tls: {cert: a}}", "key");
}

#[test]
fn an_unknown_key_beside_a_secret_is_named_unless_it_could_be_one() {
    refused("api: {require_tls: true}", "api.require_tls: is not a key");
    refused("api: {cert: a}", "api.cert: is not a key");
    refused("s3: {credentials: {region: a}}", "s3.credentials.region: is not a key");
    refused("api: {token_sesame: true}", "api.[redacted]: is not a key");
}

#[test]
fn a_broken_file_is_refused_with_a_line_and_without_its_secrets() {
    for (text, cause) in [
        ("bind_port:\u{a0}1\n", "config.yaml:1: "),
        ("access: open\nbind_port:\u{a0}1\nlog_format: json\n", "is not valid YAML"),
        ("nats:\n  credentials:\n    token:\u{a0}sesame\n", "config.yaml:3: "),
        ("nats:\n\u{a0}\u{a0}endpoint: a\n", "config.yaml:2: "),
        ("bind_port\u{200b}: 1\n", "did you mean \"bind_port\"?"),
        ("nats:\n\tendpoint: a\n", "config.yaml:2: is not valid YAML"),
        ("“bind_port”: 1\n", "did you mean \"bind_port\"?"),
        ("network.max_rate: 1MB/s", "is not a key"),
        ("nats {\n  token = \"sesame\"\n}\n", "config.yaml:1: "),
        ("RHIO_NATS__CREDENTIALS__TOKEN=sesame\n", "config.yaml:1: "),
    ] {
        refused(text, cause);
    }
    let error = load_with(&token("@sesame"), &[]).unwrap_err().to_string();
    assert!(error.contains("config.yaml:3: is not valid YAML") && !error.contains('@'), "{error}");
}

#[test]
fn odd_characters_in_a_value_are_named() {
    for (text, cause) in [("network_id: “a”\n", "typographic quotes"), ("bind_port: ${PORT}\n", "does not expand")]
    {
        refused(text, cause);
    }
    let loaded = load_with("network_id: a\u{200b}b # a\u{a0}comment\n", &[]).unwrap();
    assert!(loaded.config.network_id == "a\u{200b}b" && loaded.warnings[0].contains("U+200B"), "{loaded:?}");
}

#[test]
fn a_secret_is_never_altered_silently() {
    for start in ["!", "!!", "!open ", "!a!", "&", "*", "#", "@", "%", "`", "|", ">"] {
        refused(&token(&format!("{start}sesame")), "single quotes");
        assert_token(load_with(&token(&format!("'{start}sesame'")), &[]), &format!("{start}sesame"), None);
    }
    refused(&token("[sesame]"), "single quotes");
    refused(&token("‘sesame’"), "typographic quotes");
    for text in ["0123", "1e5", "0x1F", "1.10", "yes", "open#sesame"] {
        assert_token(load_with(&token(&format!("{text} # a comment")), &[]), text, None);
    }
    for (text, read, cause) in [
        ("open #sesame", "open", "as a comment"),
        ("&open sesame", "sesame", "as an anchor"),
        ("|\n      sesame", "sesame", "newline"),
        ("${TOKEN}", "${TOKEN}", "does not expand"),
    ] {
        assert_token(load_with(&token(text), &[]), read, Some(cause));
    }
    assert_token(load_with(&(token("&shared sesame") + "network_id: *shared\n"), &[]), "sesame", None);
    assert_eq!(load(&token("# none")).nats.credentials, None);
    for (text, read, cause) in
        [("sesame\n", "sesame", "newline"), ("sesame\r\n", "sesame", "newline"), ("sesame ", "sesame ", "white space")]
    {
        assert_token(load_with("", &[("RHIO_NATS__CREDENTIALS__TOKEN", text)]), read, Some(cause));
    }
}

#[test]
fn a_tcp_url_is_a_service_link_only_in_a_port_variable() {
    let variables = [("RHIO_NATS__ENDPOINT", "tcp://nats:4223"), ("RHIO_NATS_PORT", "tcp://10.0.0.1:4222")];
    let loaded = load_with("", &variables).unwrap();
    assert_eq!((loaded.config.nats.endpoint[0].url().as_str(), loaded.warnings.len()), ("nats://nats:4223", 0));
    for name in ["RHIO_S3__ENDPOINT", "RHIO_RELAY__BIND_PORT", "RHIO_NATS_ENDPOINT"] {
        assert!(load_with("", &[(name, "tcp://host:1")]).unwrap_err().to_string().starts_with(name), "{name}");
    }
}

#[test]
fn other_formats_are_named() {
    for text in
        ["# rhio\nbind_port = 9102\n", "[nats]\nendpoint = \"a:4222\"\n", "[[nodes]]\n", "token = \"open: sesame\"\n"]
    {
        let error = load_file("config.toml", text.as_bytes()).unwrap_err().to_string();
        assert!(["TOML", "YAML", "docs/guides/migration.md"].iter().all(|part| error.contains(part)), "{error}");
    }
    assert_eq!(load_file("config.json", b"{\n  \"bind_port\": 1\n}\n").unwrap().config.bind_port, 1);
    for (name, fix) in [("config.toml", "migration.md"), ("config.yml", "--config")] {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(name), "").unwrap();
        let said = rhio_config::load_from(&Overrides::default(), &Environment::new(), folder.path())
            .unwrap()
            .warnings
            .concat();
        assert!(said.contains(&format!("{name}: is ignored")) && said.contains(fix), "{said}");
    }
}

#[test]
fn a_damaged_file_causes_no_panic_and_only_one_line_errors() {
    let original =
        "bind_port: 1\nnats:\n  credentials: {token: &t 'x'}\ns3:\n  settle: 1m30s # wait\nimport:\n  dirs:\n    - a\n";
    let parts =
        ["\u{a0}", "\u{feff}", "“", "\t", "\r", "\n", "!", "&", "*t", "#", "=", ": ", "{", "[", "\"", "\0", "${"];
    let folder = tempfile::tempdir().unwrap();
    let (mut random, mut loaded) = (fastrand::Rng::with_seed(3), 0);
    for _ in 0..2000 {
        let mut bytes = original.as_bytes().to_vec();
        for _ in 0..random.usize(1..4) {
            let at = random.usize(..bytes.len());
            bytes.splice(at..at + random.usize(..2), parts[random.usize(..parts.len())].bytes());
        }
        std::fs::write(folder.path().join("config.yaml"), &bytes).unwrap();
        match rhio_config::load_from(&Overrides::default(), &Environment::new(), folder.path()) {
            Ok(_) => loaded += 1,
            Err(error) => assert_eq!(error.to_string().lines().count(), error.problems().len(), "{bytes:?}: {error}"),
        }
    }
    assert!((1..2000).contains(&loaded), "{loaded}");
}
