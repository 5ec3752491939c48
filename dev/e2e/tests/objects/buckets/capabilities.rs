//! What `rhio check` shows about a destination bucket's server.

use common::buckets::{Kind, pair_of, put, wait_for_object};
use common::s3_proxy::{Asked, S3Proxy};
use common::{SOON, finish, start};
use testkit::{Cluster, eventually};

/// The output without its line wrapping.
async fn check(cluster: &Cluster) -> String {
    let output = cluster.rhio.cli(&["check", "--verbose"]).await;
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn check_writes_nothing_and_shows_what_the_daemon_has_detected() {
    const UNKNOWN: &str = "(writes: HEAD before each PUT, multipart above 8 MiB, local copy up to 5 GiB; \
                           unknown until the first write: conditional PUT, matching ETags)";
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    start(&mut a, &mut b).await;
    let text = check(&b).await;
    assert!(text.contains(UNKNOWN), "{text}");
    assert_eq!(proxy.count(Asked::is_write), 0);

    put(&a, "out", "first", "1").await;
    eventually!(SOON, "the detected capabilities", {
        let text = check(&b).await;
        let is_shown = text.contains("(writes: PUT without HEAD,") && text.contains("conditional PUT, matching ETags)");
        if is_shown && !text.contains("unknown until") { Ok(()) } else { Err(text) }
    });
    put(&a, "out", "second", "2").await;
    wait_for_object(&b, "inbox", "second", b"2").await;
    let methods = |method: &str| proxy.count(|request| request.method == method && request.path.ends_with("/second"));
    assert_eq!((methods("HEAD"), methods("PUT")), (0, 1), "the strategy that is shown is the one in use");

    // Without a daemon nothing is known. The tests' daemons have a lower multipart threshold.
    b.rhio.kill();
    let text = check(&b).await;
    assert!(text.contains(&UNKNOWN.replace("8 MiB", "32 MiB")), "{text}");
    b.start().await;
    finish(a, b).await;
}
