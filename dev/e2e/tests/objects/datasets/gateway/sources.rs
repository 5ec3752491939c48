//! Published folders with links, with a file that keeps changing, and without their last object.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use common::SOON;
use common::buckets::{Kind, delete, put};
use testkit::eventually;
use testkit::gateway::{Listing, Method};

use super::fixture::{Lake, assert_body, assert_error};

/// Waits until a GET fails with all of these texts, and refers to the author's status.
async fn await_unavailable(lake: &Lake, path: &str, texts: &[&str]) {
    eventually!(SOON, format!("an error with {texts:?}"), {
        let response = lake.request(Method::Get, path, &[]).await;
        let status = response.status();
        let xml = response.text().await.unwrap();
        let is_explained = xml.contains("`rhio status` on node") && texts.iter().all(|text| xml.contains(text));
        if status == 503 && is_explained { Ok(()) } else { Err(format!("{status}: {xml:.800}")) }
    });
}

/// Waits until the author's `rhio status` has all of these texts.
async fn await_status(lake: &Lake, texts: &[&str]) {
    eventually!(SOON, format!("a status with {texts:?}"), {
        let output = lake.author.rhio.cli(&["status"]).await;
        let shown = String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
        if texts.iter().all(|text| shown.contains(text)) { Ok(()) } else { Err(shown) }
    });
}

async fn await_listing(lake: &Lake, query: &[(&str, &str)], expected: &[&str]) {
    eventually!(SOON, format!("a listing of {expected:?}"), {
        let response = lake.request(Method::Get, "lake", query).await;
        let status = response.status();
        let xml = response.text().await.unwrap();
        if status == 200 && Listing::parse(&xml).names() == expected { Ok(()) } else { Err(xml) }
    });
}

#[tokio::test]
async fn a_link_to_a_file_is_left_out_and_a_link_to_a_folder_is_named() {
    let mut lake = Lake::new(Kind::Folder).await;
    lake.author.rhio.allow_event("not-an-object");
    put(&lake.author, "out", "v1/data", "1").await;
    let link = lake.author.folder().join("out/latest");
    let staged = lake.author.folder().join("staged");
    let point_at = |target: &str| symlink(target, &staged).and_then(|()| fs::rename(&staged, &link)).unwrap();
    point_at("v1/data");
    common::start(&mut lake.author, &mut lake.light).await;
    await_listing(&lake, &[], &["v1/data"]).await;
    await_listing(&lake, &[("delimiter", "/")], &["v1/"]).await;
    assert_error(lake.get("latest", &[]).await, 404, "NoSuchKey").await;

    point_at("v1");
    for path in ["lake", "lake/latest/data"] {
        await_unavailable(&lake, path, &["'latest/'", "symbolic link", "'exclude'"]).await;
    }
    await_status(&lake, &["'latest': it is a symbolic link", "'exclude'"]).await;
    await_listing(&lake, &[("prefix", "v1/")], &["v1/data"]).await;

    point_at("v1/../v1/data");
    await_listing(&lake, &[], &["v1/data"]).await;

    // The author does not examine a target outside the bucket.
    fs::write(lake.author.folder().join("outside"), "").unwrap();
    point_at("../outside");
    await_unavailable(&lake, "lake", &["'latest/'"]).await;
    lake.finish().await;
}

#[tokio::test]
async fn a_file_that_is_replaced_faster_than_it_settles_is_explained() {
    let mut lake = Lake::new(Kind::Folder).await;
    lake.author.rhio.allow_event("object-unread");
    lake.author.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().settle = Some("400ms".into()));
    lake.start().await;
    let replace = async {
        loop {
            put(&lake.author, "out", "state", "busy").await;
            // The interval between replacements is the subject of the test.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let check = async {
        await_unavailable(&lake, "lake/state", &["written to all the time", "'s3.settle'"]).await;
        await_status(&lake, &["1 problem", "'state': it is written to all the time", "'s3.settle'"]).await;
        await_listing(&lake, &[], &["state"]).await;
    };
    tokio::select! {
        () = replace => {}
        () = check => {}
    }
    put(&lake.author, "out", "state", "final").await;
    eventually!(SOON, "the last version", lake.get("state", &[]).await.text().await.unwrap() == "final");
    lake.finish().await;
}

#[tokio::test]
async fn a_read_of_an_object_of_a_wiped_bucket_is_explained() {
    let mut lake = Lake::new(Kind::Folder).await;
    lake.author.rhio.allow_event("bucket-lists-empty");
    // The author would serve a smaller object from memory for a few seconds.
    put(&lake.author, "out", "last", vec![0_u8; 25 << 20]).await;
    let others: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    for key in &others {
        put(&lake.author, "out", key, "1").await;
    }
    lake.start().await;
    lake.author.rhio.pause();
    for key in others.iter().map(String::as_str).chain(["last"]) {
        delete(&lake.author, "out", key).await;
    }
    lake.author.rhio.resume();
    await_status(&lake, &["listing is empty", "confirm-deletes"]).await;
    await_unavailable(&lake, "lake/last", &["it was emptied", "confirm-deletes"]).await;

    put(&lake.author, "out", "other", "1").await;
    lake.wait_for_catalog().await;
    assert_error(lake.get("last", &[]).await, 404, "NoSuchKey").await;
    assert_body(lake.get("other", &[]).await, 200, b"1").await;
    lake.finish().await;
}
