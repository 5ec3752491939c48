//! Filters that would publish what they were meant to hide.

use common::buckets::{Kind, bucket_pair, keys, put, wait_for_object};
use common::{SOON, finish, start};

#[tokio::test]
async fn an_exclude_that_cannot_work_as_meant_is_refused() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.rhio.allow_event("config_reload_failed");
    a.rhio.rewrite_config(|config| {
        config.access = None;
        config.publish_bucket_options = vec![(0, "exclude: ['*.key', '/private/']".to_owned())];
    });
    for key in ["a.key", "private/a"] {
        put(&a, "out", key, "secret").await;
    }
    start(&mut a, &mut b).await;
    for filter in [
        "exclude: ['./private/']",
        "exclude: ['*.{key,pem}']",
        "exclude: ['*.key, private/']",
        r#"exclude: ["*.key\nprivate/\n"]"#,
        "prefix: private/, exclude: ['/a']",
    ] {
        let mark = a.rhio.log_mark();
        a.rhio.rewrite_config(|config| config.publish_bucket_options = vec![(0, filter.to_owned())]);
        let check = a.rhio.cli(&["check", "--offline"]).await;
        assert_eq!(check.status.code(), Some(2), "{filter}: {check:?}");
        a.rhio.reload();
        a.rhio.wait_for_event_after(mark, "config_reload_failed", SOON).await;
    }
    put(&a, "out", "public", "open").await;
    wait_for_object(&b, "inbox", "public", b"open").await;
    assert_eq!(keys(&b, "inbox").await, ["public"]);
    finish(a, b).await;
}
