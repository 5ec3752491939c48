//! Resources for tests.

use std::sync::Arc;

use rhio_operator::api::{Kind, Resource, ServiceSpec};
use rhio_operator::plan::admission::{Member, Standing, admit};
use serde_json::{Value, json};

pub const PEER: &str = "88b4134c3e90ceb44245e54909e0012824f35cf70e3cf1802491317823222577";

/// A resource that was created `second` seconds into the year.
pub fn resource(kind: Kind, name: &str, second: usize, spec: Value) -> Arc<Resource> {
    let created = format!("2026-01-01T00:{:02}:{:02}Z", second / 60, second % 60);
    let metadata = json!({"name": name, "namespace": "n", "uid": name, "generation": 1, "creationTimestamp": created});
    Arc::new(Resource::new(kind, serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()).unwrap())
}

pub fn stream(name: &str, second: usize, subjects: &[&str]) -> Arc<Resource> {
    resource(Kind::Stream, name, second, json!({"streamName": "S", "subjects": subjects}))
}

/// In the shape of the original rhio's manifests.
pub fn service_spec() -> Value {
    json!({
        "image": {"custom": "ghcr.io/hiro-microdatacenters-bv/rhio:0.3.3", "productVersion": "0.3.3"},
        "clusterConfig": {"gracefulShutdownTimeout": "1m30s", "affinity": null},
        "configuration": {
            "networkId": "test",
            "privateKeySecret": "key",
            "nodes": [{"name": "berlin", "publicKey": PEER, "endpoints": ["berlin.example.org:9102"]}],
            "nats": {"endpoint": "nats://nats:4222", "credentialsSecret": null, "credentials": null},
            "s3": {"endpoint": "http://s3:9000", "region": "custom", "credentialsSecret": "s3"},
            "logLevel": "=INFO",
        },
    })
}

pub fn service() -> ServiceSpec {
    serde_json::from_value(service_spec()).unwrap()
}

pub fn members(resources: &[Arc<Resource>]) -> Vec<Member> {
    admit(&service().configuration, resources.to_vec(), &[], |_| Standing::default())
}
