//! Generates the `config` property of the chart's `values.schema.json`. The rest of that file is written by hand.

use rhio_config::{KeyInfo, WhenEmpty, keys};
use serde_json::{Value, json};

use super::schema;
use crate::support::root;

const PATH: &str = "charts/rhio/values.schema.json";

/// Where the chart differs from the daemon.
fn adjust(key: &KeyInfo, schema: &mut Value) {
    match key.path {
        // The templates refuse these, with a better message than a schema can give.
        "private_key_path" => *schema = json!({"description": "Managed by the chart: see privateKey."}),
        "blobs_dir" => *schema = json!({"description": "Managed by the chart: see blobs."}),
        "tracing.headers" => {
            let description = "Not allowed, because the ConfigMap would expose credentials. \
                               Set RHIO_TRACING__HEADERS from a Secret with extraEnv.";
            *schema = json!({"description": description});
        }
        // A Service needs a fixed port.
        "bind_port" => {
            schema["minimum"] = 1.into();
            schema["description"] = "UDP port for peers.".into();
        }
        // `extraEnv` may supply the endpoint.
        "tracing" => drop(schema.as_object_mut().unwrap().remove("required")),
        // A Secret may supply the credentials.
        "s3_gateway" => drop(schema.as_object_mut().unwrap().remove("required")),
        "import.dirs" => schema["type"] = "array".into(),
        _ if key.when_empty == WhenEmpty::Refused => schema::refuse_null(schema),
        _ => {}
    }
    if let Some(note) = note(key) {
        schema["description"] = format!("{} {note}", schema["description"].as_str().unwrap()).into();
    }
}

/// What the chart adds to a key's description.
fn note(key: &KeyInfo) -> Option<&'static str> {
    let has_file_form = keys().any(|other| other.path.strip_suffix("_file") == Some(key.path));
    match key.path {
        "ha.enabled" => Some("Always true in this chart."),
        "blobs_max_size" => Some("Default: 75% of blobs.sizeLimit, or 10GiB on a claim."),
        "network.addresses" => Some("Default: the Service's."),
        "network.proxy" => Some("Stored in a Secret if it has credentials."),
        "relay" => Some("To deploy a relay with this chart, use the top-level relay value instead."),
        "tracing.headers" => None,
        path if path.ends_with("_file") || path == "network.relay_ca" => Some("Mount it with extraVolumes."),
        path if has_file_form || path == "s3.credentials.security_token" => Some("Stored in a Secret."),
        _ => None,
    }
}

#[test]
fn the_chart_schema_is_current() {
    let mut config = schema::object("", adjust);
    config["$comment"] = "This property is generated from crates/config by `make docs`.".into();
    config["description"] = "rhio's config.yaml.".into();
    let stored = std::fs::read_to_string(root().join(PATH)).unwrap();
    let start = "\n    \"config\": ";
    let (before, rest) = stored.split_once(start).unwrap();
    let (_, after) = rest.split_once("\n    }").unwrap();
    let text = format!("{before}{start}{}{after}", schema::print(&config, 4));
    jsonschema::validator_for(&serde_json::from_str(&text).unwrap()).expect("a schema whose references resolve");
    testkit::check_generated(PATH, &text);
}
