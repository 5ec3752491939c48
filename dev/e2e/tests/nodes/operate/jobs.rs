//! Jobs over HTTP, NATS and the CLI.

use common::buckets::ask;
use common::{finish, publish, replicating_pair, start, wait_for_records};

use crate::operate::cli::{err, out};

const TOKEN: &str = "sesame-0123456789";

#[tokio::test]
async fn jobs_run_over_every_transport_and_reject_bad_options() {
    let (mut a, mut b) = replicating_pair().await;
    b.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\n"));
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "1").await;
    wait_for_records(&b, "S", 1).await;

    let started =
        b.rhio.request("POST", "/api/v1/subscriptions/S/verify?wait=0", Some(TOKEN), r#"{"deep": true}"#).await.json();
    let id = started["id"].as_str().unwrap();
    let path = format!("/api/v1/jobs/{id}?wait=15");
    assert_eq!(b.rhio.get(&path).await.status, 401);
    let job = b.rhio.request("GET", &path, Some(TOKEN), "").await.json();
    assert_eq!(job["state"], "succeeded", "{job}");
    assert_eq!(job["verifications"][0]["deep"], true);
    assert_eq!(b.rhio.request("GET", "/api/v1/jobs/0", Some(TOKEN), "").await.status, 404);

    assert!(b.rhio.cli_ok(&["verify", "S"]).await.contains("equal (1 compared)"));
    assert!(ask(&b, "rhio.job", id).await.unwrap().contains("equal (1 compared)"));
    publish(&b, "s.stray", &[], "2").await;
    let different = b.rhio.cli(&["verify", "S", "--url", &b.rhio.http_url()]).await;
    assert!(different.status.code() == Some(1) && out(&different).contains("extra  s.stray"), "{different:?}");
    let refused = b.rhio.cli(&["promote", "--all"]).await;
    assert!(refused.status.code() == Some(1) && err(&refused).contains("'consumers'"), "{refused:?}");
    for line in [&["promote"][..], &["demote", "S", "--all"], &["demote", "S", "--consumer", "billing*"]] {
        assert_eq!(b.rhio.cli(line).await.status.code(), Some(2), "{line:?}");
    }

    for (path, body, status) in [
        ("nothing/verify", "", 404),
        ("S/promote?dry_run=true&timeout=5m", "", 409),
        ("S/promote?dry-run=true", "", 400),
        ("S/promote?force=", "", 400),
        ("S/promote?dry_run=true", r#"{"dry_run": false}"#, 400),
        ("S/promote", "{", 400),
        ("S/promote", r#"{"timeout": 18446744073709551615}"#, 400),
        ("S/demote?dry_run=true", "", 400),
        ("S/demote?consumer=billing", "", 409),
        ("S/demote?consumer=", "", 400),
        ("S/resync?prune=true", "", 400),
        ("S/resync?ignored=1", "{", 200),
    ] {
        let answer = b.rhio.request("POST", &format!("/api/v1/subscriptions/{path}"), Some(TOKEN), body).await;
        assert_eq!(answer.status, status, "{path} {body}: {}", answer.body);
    }
    finish(a, b).await;
}
