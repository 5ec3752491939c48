//! `extraConfig` and volumes.

use rhio_config::{Fetch, Files};
use rhio_operator::api::{Kind, ListenerClass, ServiceSpec};
use rhio_operator::plan::admission::{Standing, accepted, admit};
use rhio_operator::plan::credentials::Credentials;
use rhio_operator::plan::extra::{Extra, Source};
use rhio_operator::plan::volumes::{SourceKind, Sources};
use rhio_operator::plan::workload::Workload;
use rhio_operator::plan::{Problem, config};
use serde_json::{Value, from_value, json};
use testkit::login::Certificates;

use crate::support::{members, resource, service, service_spec};

/// A service with a claim at `/data`, a ConfigMap at `/etc/relay` and an `emptyDir` at `/scratch`.
fn site(extra: Value) -> ServiceSpec {
    let mut spec = service_spec();
    spec["configuration"]["extraConfig"] = extra;
    spec["clusterConfig"] = json!({
        "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "relay", "configMap": {"name": "relay", "items": [{"key": "ca.crt", "path": "ca.pem"}]}},
            {"name": "scratch", "emptyDir": {}},
        ],
        "volumeMounts": [
            {"name": "data", "mountPath": "/data", "readOnly": true},
            {"name": "relay", "mountPath": "/etc/relay"},
            {"name": "scratch", "mountPath": "/scratch"},
        ],
    });
    from_value(spec).unwrap()
}

fn plan<T>(spec: &ServiceSpec, step: impl FnOnce(&Workload) -> Result<T, Problem>) -> Result<T, Problem> {
    let resource = resource(Kind::Service, "site", 0, Value::Null);
    step(&Workload::new(&resource, spec, Some("rhio"))?)
}

fn check_with(spec: &ServiceSpec, credentials: &Credentials) -> Result<Option<String>, Problem> {
    plan(spec, |workload| config::check(&spec.configuration, credentials, workload.volumes()))
}

fn check(spec: &ServiceSpec) -> Result<Option<String>, Problem> {
    check_with(spec, &Credentials::default())
}

fn sources(phase: &str, data: Value) -> Sources {
    let claim = json!({"metadata": {}, "status": {"phase": phase}});
    Sources::from([
        ((SourceKind::PersistentVolumeClaim, "data".to_owned()), from_value(claim).unwrap()),
        ((SourceKind::ConfigMap, "relay".to_owned()), from_value(json!({"metadata": {}, "data": data})).unwrap()),
    ])
}

#[test]
fn relays_imports_collections_and_shards_reach_the_daemon() {
    let schema = json!({"properties": {"gone": {"const": null}}});
    let mut spec = site(json!({
        "network": {"relays": ["https://relay.example.org"]},
        "import": {"dirs": ["/data/", "/scratch/in"]},
        "collections": [{"name": "users", "members": ["berlin"], "schema": schema}],
        "nats": {"domain": "hub"},
        "ha": null,
    }));
    spec.configuration.nodes[0].extra_config = Some(json!({"max_rate": "2MB/s"}));
    check(&spec).unwrap();
    let sharded = json!({"shard": {"among": ["berlin", "self"], "copies": 1}, "delta": true, "exclusive": true});
    let buckets = json!([
        {"remoteBucket": "a", "localBucket": "a", "backupPrefix": ".old/", "extraConfig": sharded},
        {"remoteBucket": "b", "extraConfig": {"fetch": "on_demand"}},
    ]);
    let subscription = json!({"node": "berlin", "buckets": buckets, "extraConfig": {"delta": false}});
    let resources = vec![resource(Kind::StoreSubscription, "s", 0, subscription)];
    let members = admit(&spec.configuration, resources, &[], |_| Standing::default());
    let text = config::render(&spec.configuration, accepted(&members), &Credentials::default(), "1").text;

    let loaded = rhio_config::load_detached(&text, Files::new()).unwrap();
    assert!(loaded.ha_enabled && text.contains("nats://nats:4222"));
    assert_eq!((loaded.network.relays.len(), loaded.import.dirs.len()), (1, 2));
    assert_eq!((loaded.nats.domain.as_deref(), loaded.nodes[0].max_rate), (Some("hub"), Some(2_000_000)));
    assert_eq!(loaded.collections[0].schema, Some(schema));
    let buckets = &loaded.subscribe.s3_buckets;
    assert!(matches!(buckets[0].fetch, Fetch::Shard { .. }) && buckets[0].delta && buckets[0].exclusive);
    assert!(buckets[1].local_bucket.is_none() && !buckets[1].delta);
    assert_eq!(buckets[0].backup_prefix.as_deref(), Some(".old/"));
}

#[test]
fn the_gateway_gets_a_port_inside_the_cluster_only() {
    let ports = |spec: &ServiceSpec| {
        let objects = plan(spec, |it| Ok([it.stateful_set("key", None), it.headless_service(), it.service()]));
        let [pods, headless, service] = objects.unwrap();
        let container = &pods["spec"]["template"]["spec"]["containers"][0];
        [(container, "containerPort"), (&headless["spec"], "port"), (&service["spec"], "port")].map(|(owner, field)| {
            owner["ports"].as_array().unwrap().iter().find(|port| port["name"] == "s3")?[field].as_u64()
        })
    };
    assert_eq!(ports(&site(Value::Null)), [None::<u64>; 3]);
    let keys = json!({"access_key_file": {"secretName": "keys"}, "secret_key_file": {"secretName": "keys"}});
    let mut spec = site(json!({"s3_gateway": {"credentials": keys, "buckets": {"lake": "berlin/lake"}}}));
    check(&spec).unwrap();
    assert_eq!(ports(&spec), [Some(9300); 3]);
    for class in [ListenerClass::ExternalUnstable, ListenerClass::ExternalStable] {
        spec.cluster_config.listener_class = class;
        assert_eq!(ports(&spec), [Some(9300), Some(9300), None]);
    }
}

#[test]
fn secrets_owned_keys_and_mistakes_are_refused_without_their_values() {
    for (extra, key) in [
        (json!({"api": {"token": "hidden"}}), "api.token"),
        (json!({"s3": {"credentials": {"security_token": "hidden"}}}), "s3.credentials"),
        (json!({"s3_gateway": {"credentials": {"secret_key": "hidden"}}}), "s3_gateway.credentials.secret_key"),
        (json!({"tracing": {"headers": {"Authorization": "hidden"}}}), "tracing.headers"),
        (json!({"network": {"relays": ["https://me:hidden@relay.example.org"]}}), "network.relays"),
        (json!({"network": {"relays": ["https://relay.example.org?token=hidden"]}}), "network.relays"),
        (json!({"network": {"relay_ca": {"secretName": "../hidden"}}}), "network.relay_ca"),
        (json!({"network": {"proxy": "http://me:hidden@proxy.example.org"}}), "network.proxy"),
        (json!({"network": {"rate_schedule": [{"max_rate": "0"}]}}), "network.rate_schedule[0].max_rate"),
        (json!({"protocol": {"poll_interval_seconds": "hidden"}}), "protocol"),
        (json!({"import.dirs": ["/hidden"]}), "import.dirs"),
        (json!({"network": {"gossip": "perhaps"}}), "network.gossip"),
        (json!({"access": "open"}), "access"),
        (json!({"ha": false}), "ha"),
    ] {
        let message = check(&site(extra)).unwrap_err().message;
        let is_named = message.starts_with(&format!("spec.configuration.extraConfig.{key}: "));
        assert!(is_named && !message.contains("hidden"), "{message}");
    }
}

#[test]
fn every_key_that_the_operator_writes_is_refused() {
    let text = config::render(&service().configuration, [].into_iter(), &Credentials::default(), "1").text;
    let written: Value = serde_json::from_str(&text).unwrap();
    for key in rhio_config::keys() {
        if let Some(value) = written.pointer(&format!("/{}", key.path.replace('.', "/"))) {
            let extra = key.path.rsplit('.').fold(value.clone(), |inner, name| json!({name: inner}));
            assert!(check(&site(extra)).is_err(), "{}", key.path);
        }
    }
}

#[test]
fn no_folder_leads_to_the_key_or_the_credentials() {
    let buckets_in = |path: &str| {
        let mut spec = site(Value::Null);
        let bucket = json!({"name": "data", "mountPath": "/buckets/photos", "subPath": "photos"});
        spec.cluster_config.volume_mounts.as_mut().unwrap().push(bucket);
        spec.configuration.s3.as_mut().unwrap().endpoint = format!(" file://{path}");
        check(&spec)
    };
    let outside = ["/", "/etc", "/etc/rhio-key", "/proc/self/root", "/var/run", ".", "~", "/database"];
    for path in outside.into_iter().chain(["/scratch/../etc", "/tmp/../etc", "/data/may-be-a-link"]) {
        assert!(check(&site(json!({"import": {"dirs": [path]}}))).is_err(), "{path}");
        assert!(buckets_in(path).is_err(), "{path}");
    }
    assert!(buckets_in("/data").is_err(), "whoever writes to the claim could link a bucket to the key");
    for path in ["/buckets", "/scratch", "/tmp"] {
        assert_eq!(buckets_in(path), Ok(None), "{path}");
    }
}

#[test]
fn a_resource_sets_only_further_keys_of_its_own_entries() {
    let refusal = |extra: Value| {
        let spec = json!({"streamName": "S", "subjects": ["s"], "extraConfig": extra});
        members(&[resource(Kind::Stream, "a", 0, spec)]).remove(0).refusal.map(|problem| problem.message)
    };
    assert_eq!(refusal(json!({"signatures": "require"})), None);
    for (extra, start) in [
        (json!({"allow": ["berlin"]}), "spec.extraConfig.allow: "),
        (json!({"stream": "OTHER"}), "spec.extraConfig.stream: "),
        (json!({"max_direct": 0}), "spec.subjects[0], extraConfig.max_direct: "),
        (json!({"import": {"dirs": ["/"]}}), "spec.subjects[0], extraConfig.import: "),
    ] {
        let message = refusal(extra).unwrap();
        assert!(message.starts_with(start), "{message}");
    }
}

#[test]
fn only_keys_that_need_a_restart_replace_the_pods() {
    let digest = |network: Value| check(&site(json!({"network": network}))).unwrap();
    assert_eq!(digest(json!({"max_rate": "1MB/s", "compression": "auto"})), None);
    let relayed = digest(json!({"relays": ["https://a.example.org"]}));
    assert_eq!(relayed, digest(json!({"relays": ["https://a.example.org"], "gossip": false})));
    assert_ne!(relayed, digest(json!({"relays": ["https://b.example.org"]})));

    let [first, renewed] = [Certificates::new(), Certificates::new()].map(|certificates| {
        let mut credentials = Credentials::default();
        credentials.add_from_volume("network.relay_ca", &std::fs::read(certificates.file("ca.pem")).unwrap()).unwrap();
        check_with(&site(json!({"network": {"relay_ca": "/etc/relay/ca.pem"}})), &credentials).unwrap()
    });
    assert_ne!(first, renewed);

    assert_eq!(digest(json!({"rate_schedule": [{"time_zone": "Europe/Berlin", "max_rate": "1MB/s"}]})), None);
    assert_ne!(digest(json!({"metered": true})), None);
    assert_ne!(digest(json!({"proxy": "none"})), None);
}

#[test]
fn a_proxy_password_comes_from_a_secret_and_stays_out_of_the_pod_template() {
    let key = "network.proxy_file";
    let spec = site(json!({"network": {"proxy_file": {"secretName": "proxy"}}}));
    assert_eq!(Extra::of(&spec.configuration).files[0].source, Source::Secret("proxy".into()));
    let digest = |url: &str| {
        let mut credentials = Credentials::default();
        credentials.add_from_secret(key, "proxy", &[(key.into(), url.into())].into()).unwrap();
        let text = config::render(&spec.configuration, [].into_iter(), &credentials, "1").text;
        assert!(text.contains(key) && !text.contains("hidden"), "{text}");
        check_with(&spec, &credentials)
    };
    let inline = check(&site(json!({"network": {"proxy": "http://a.example.org:3128"}}))).unwrap();
    assert_eq!(digest("http://me:hidden@a.example.org:3128\n").unwrap(), inline);
    assert_ne!(digest("http://me:hidden@b.example.org:3128").unwrap(), inline);
    let message = digest("me:hidden@a.example.org").unwrap_err().message;
    assert!(message.contains(key) && !message.contains("hidden"), "{message}");
}

#[test]
fn a_file_comes_from_a_config_map_or_from_the_secret_entry_for_its_key() {
    let key = "tracing.headers_file";
    let spec = site(json!({"tracing": {"otlp_endpoint": "http://otel:4318", "headers_file": {"secretName": "otel"}}}));
    assert_eq!(Extra::of(&spec.configuration).files[0].source, Source::Secret("otel".into()));
    let from_secret = |entry: &str, content: &str| {
        let mut credentials = Credentials::default();
        let added = credentials.add_from_secret(key, "otel", &[(entry.into(), content.into())].into());
        added.and_then(|()| check_with(&spec, &credentials))
    };
    assert_eq!(from_secret(key, "Authorization: hidden\n"), Ok(None));
    assert_eq!(from_secret("secretKey", "Authorization: hidden").unwrap_err().reason, "InvalidSecret");
    let message = from_secret(key, "hidden").unwrap_err().message;
    assert!(message.contains(key) && !message.contains("hidden"), "{message}");

    let sources = sources("Bound", json!({"ca.crt": "text"}));
    let file = |path: &str| plan(&spec, |workload| workload.volumes().file(key, path, &sources));
    assert_eq!(file("/etc/relay/ca.pem").unwrap(), b"text");
    assert_eq!(file("/etc/relay/ca.crt").unwrap_err().reason, "VolumeMissing");
    for path in ["/etc/rhio-key/private-key", "/etc/relay/../rhio/api.token_file", "api.token_file", "/data/file"] {
        assert_eq!(file(path).unwrap_err().reason, "InvalidSpec", "{path}");
    }
}

#[test]
fn volumes_and_mounts_are_limited() {
    for volume in [
        json!({"name": "v", "hostPath": {"path": "/"}}),
        json!({"name": "v", "emptyDir": {}, "secret": {"secretName": "key"}}),
        json!({"name": "v", "emptyDir": {}, "configMap": {"name": "c"}}),
        json!({"name": "v", "configMap": {"name": "../secrets/key"}}),
        json!({"name": "private-key", "emptyDir": {}}),
        json!({"name": "data", "emptyDir": {}}),
    ] {
        let mut spec = site(Value::Null);
        spec.cluster_config.volumes.as_mut().unwrap().push(volume);
        assert!(check(&spec).unwrap_err().message.starts_with("spec.clusterConfig.volumes[3]: "));
    }
    let paths =
        ["/", "/etc", "//etc/./rhio/x", "/mnt/../etc", "/usr/local/bin", "/etc/ld.so.preload", "/var", "/data/in"];
    let others = [
        json!({"name": "private-key", "mountPath": "/mnt"}),
        json!({"name": "data", "mountPath": "/mnt", "subPath": "../x"}),
        json!({"name": "data", "mountPath": "/mnt", "mountPropagation": "Bidirectional"}),
    ];
    for mount in paths.into_iter().map(|path| json!({"name": "data", "mountPath": path})).chain(others) {
        let mut spec = site(Value::Null);
        spec.cluster_config.volume_mounts.as_mut().unwrap().push(mount);
        assert!(check(&spec).unwrap_err().message.starts_with("spec.clusterConfig.volumeMounts[3]: "));
    }
}

#[test]
fn a_volume_that_no_pod_could_mount_is_refused() {
    let mount = |sources: Sources| plan(&site(Value::Null), |workload| workload.volumes().check_sources(&sources, 1));
    mount(sources("Bound", json!({"ca.crt": ""}))).unwrap();
    assert_eq!(mount(Sources::new()).unwrap_err().reason, "VolumeMissing");
    assert_eq!(mount(sources("Bound", json!({}))).unwrap_err().reason, "VolumeMissing");
    assert_eq!(mount(sources("Pending", json!({"ca.crt": ""}))).unwrap_err().reason, "InvalidVolume");
}
