//! The operation table, error kinds and times are consistent, and the checked-in OpenAPI document is current.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use rhio_api::ErrorKind;
use rhio_api::operations::{AccessRule, Method, Operation, Route, Verb};
use rhio_api::times::rfc3339;

mod reference {
    #[test]
    fn the_openapi_document_is_current() {
        let generated = serde_json::to_string_pretty(&rhio_api::openapi::document()).unwrap() + "\n";
        testkit::check_generated("docs/openapi.json", &generated);
    }
}

#[test]
fn routes_and_subjects_are_unique() {
    let mut routes = BTreeSet::new();
    for route in Operation::all().flat_map(Operation::routes) {
        assert!(routes.insert(route), "{route:?}");
    }
    let mut subjects = BTreeSet::new();
    for subject in Operation::all().filter_map(Operation::subject).flat_map(|subject| subject.expand("KEY", "C")) {
        assert!(subjects.insert(subject.clone()), "{subject}");
    }
}

#[test]
fn only_reads_are_public() {
    for operation in Operation::all().filter(|operation| operation.access() != AccessRule::Protected) {
        assert!(operation.routes().iter().all(|route| route.method == Method::Get), "{operation:?}");
    }
}

#[test]
fn only_probes_metrics_and_static_files_stay_open() {
    let open = Operation::all().filter(|operation| !operation.access().needs_token(true));
    let paths: Vec<_> = open.map(|operation| operation.route().map(|route| route.path)).collect();
    assert_eq!(
        paths,
        ["/", "/favicon.ico", "/livez", "/readyz", "/health", "/metrics", "/api/v1/openapi.json"].map(Some)
    );
}

/// A further one would break the service under existing NATS permissions.
#[test]
fn only_the_subjects_of_the_first_release_are_required() {
    let required = Operation::all().filter_map(Operation::subject).filter(|subject| subject.is_required);
    assert_eq!(required.map(|subject| subject.name).collect::<Vec<_>>(), ["import", "status", "resync", "deletes"]);
}

#[test]
fn a_named_command_has_its_name_in_the_path() {
    for verb in Verb::all() {
        assert_eq!(verb.spec().route.template().contains("{name}"), verb.takes_name(), "{verb:?}");
    }
    assert_eq!(Verb::Pin.spec().route.path_with("name", "a/b c"), "/api/v1/pins/a%2Fb%20c");
}

#[test]
fn a_static_path_does_not_shadow_a_name() {
    let added: Vec<_> = Operation::all().flat_map(|operation| operation.routes().into_iter().skip(1)).collect();
    assert_eq!(added, [Route { method: Method::Delete, path: "/api/v1/peers/count" }]);
    assert_eq!(Verb::RemovePeer.name_in("/api/v1/peers/count"), Some("count"));
    assert_eq!(Verb::RemovePeer.name_in("/api/v1/peers/{name}"), None);
}

#[test]
fn a_time_has_milliseconds_and_is_utc() {
    let at = SystemTime::UNIX_EPOCH + Duration::from_micros(1_700_000_000_123_456);
    assert_eq!(rfc3339(at), "2023-11-14T22:13:20.123Z");
    assert_eq!(rfc3339(SystemTime::UNIX_EPOCH), "1970-01-01T00:00:00.000Z");
    assert_eq!(rfc3339(SystemTime::UNIX_EPOCH + Duration::from_millis(u64::MAX)), "9999-12-31T23:59:59.999Z");
}

#[test]
fn statuses_round_trip() {
    for status in 0..600 {
        assert!(ErrorKind::from_status(status).is_none_or(|kind| kind.status() == status), "{status}");
    }
}
