//! Keys with unusual characters and shapes, on every kind of bucket.

use rhio_blobs::bucket::{BucketError, Condition, ObjectMetadata};

use crate::bucket::setup::{Fixture, content, get, key, keys, on_folder, put};
use crate::{on_all, on_servers};

mod plain {
    use super::*;

    on_all!(keys_round_trip);
}

async fn keys_round_trip(fixture: &Fixture) {
    let mut names = vec![
        "plain",
        "with space",
        " ",
        "plus+plus",
        "percent%20",
        "%",
        "a%2Fb",
        "a&b=c?d#e",
        "colon:",
        "ünïcödé/日本語/🦀",
        "quote\"'<>",
        "semi;comma,",
        "tilde~",
        "...",
        "a/.../b",
        ".hidden",
        "a.",
        "star*",
        "[x]{y}|^`",
        "@!$()",
        "Upper",
        "upper",
    ];
    for name in &names {
        let content = content(name.as_bytes().to_vec());
        let written = fixture.bucket.put(&key(name), content, &ObjectMetadata::default(), &Condition::Absent).await;
        written.unwrap_or_else(|e| panic!("{name:?}: {e}"));
    }
    for name in &names {
        assert_eq!(get(&*fixture.bucket, name).await.as_deref(), Some(name.as_bytes()), "{name:?}");
    }
    names.sort_unstable();
    assert_eq!(keys(&*fixture.bucket).await, names);
    for name in &names {
        fixture.bucket.delete(&key(name)).await.unwrap();
    }
    assert_eq!(keys(&*fixture.bucket).await, Vec::<String>::new());
}

const AWKWARD: [&str; 13] = [
    "back\\slash",
    "/leading",
    "trailing/",
    "double//slash",
    "///",
    "line\nfeed",
    "\u{1}\u{1f}\u{7f}",
    "zero\0",
    "tab\tkey",
    ".rhio~",
    ".rhio/x",
    "\u{2028}",
    "cr\rlf",
];

/// Each of these keys can be stored in one bucket at the same time, and each is its own object.
#[tokio::test]
async fn a_folder_accepts_every_key() {
    let fixture = on_folder().await;
    let long = "é".repeat(512);
    let deep = "d/".repeat(511) + "d";
    let dots = ["..", "./outside", "a/./b", "a/../b", "b/../..", "a/..."];
    let mut names: Vec<&str> = AWKWARD.into_iter().chain(dots).chain([long.as_str(), deep.as_str()]).collect();
    for name in &names {
        let content = content(name.as_bytes().to_vec());
        let written = fixture.bucket.put(&key(name), content, &ObjectMetadata::default(), &Condition::Absent).await;
        written.unwrap_or_else(|e| panic!("{name:?}: {e}"));
    }
    for name in &names {
        assert_eq!(get(&*fixture.bucket, name).await.as_deref(), Some(name.as_bytes()), "{name:?}");
    }
    names.sort_unstable();
    assert_eq!(keys(&*fixture.bucket).await, names);
}

on_servers!(
    awkward_keys_are_stored_or_refused,
    folder_markers_do_not_affect_their_contents,
    nested_keys_are_both_listed_or_the_second_is_rejected
);

/// A server may reject an awkward key, but an accepted one must be stored under exactly that key.
async fn awkward_keys_are_stored_or_refused(fixture: &Fixture) {
    let mut stored = vec!["back/slash", "leading", "double/slash", "trailing"];
    for name in &stored {
        put(&*fixture.bucket, name, "untouched").await;
    }
    for name in AWKWARD {
        let content = content(name.as_bytes().to_vec());
        let written = fixture.bucket.put(&key(name), content, &ObjectMetadata::default(), &Condition::None).await;
        let upload = fixture.bucket.begin(&key(name), &ObjectMetadata::default()).await;
        match written {
            Ok(_) => {
                match upload {
                    Ok(upload) => fixture.bucket.abort(&upload).await.unwrap(),
                    // MinIO accepts some keys in a PUT and rejects them in a multipart upload.
                    Err(error) => assert!(matches!(error, BucketError::Unsuitable(_)), "{name:?} {error:?}"),
                }
                assert_eq!(get(&*fixture.bucket, name).await.as_deref(), Some(name.as_bytes()), "{name:?}");
                stored.push(name);
            }
            Err(error) => {
                // Some servers have no specific error code for a NUL.
                let is_zero = name.contains('\0');
                assert!(is_zero || matches!(error, BucketError::Unsuitable(_)), "{name:?} {error:?}");
                assert!(is_zero || matches!(upload, Err(BucketError::Unsuitable(_))), "{name:?} {upload:?}");
            }
        }
    }
    for name in &stored[..4] {
        assert_eq!(get(&*fixture.bucket, name).await.unwrap(), b"untouched", "{name:?}");
    }
    // No probe object is left.
    stored.sort_unstable();
    assert_eq!(keys(&*fixture.bucket).await, stored);
    for name in [".", "..", "../outside", "a/./b", "a/../b", "./.", "a/.."] {
        let written = fixture.bucket.put(&key(name), content("x"), &ObjectMetadata::default(), &Condition::None).await;
        assert!(matches!(written, Err(BucketError::Unsuitable(_))), "{name:?} {written:?}");
        assert!(matches!(fixture.bucket.head(&key(name)).await, Err(BucketError::Unsuitable(_))), "{name:?}");
    }
}

/// Empty objects with a trailing slash, which other tools create for folders.
async fn folder_markers_do_not_affect_their_contents(fixture: &Fixture) {
    let put_marker = |name: &'static str| async move {
        let written = fixture.bucket.put(&key(name), content(""), &ObjectMetadata::default(), &Condition::None).await;
        written.unwrap_or_else(|error| panic!("{name}: {error:?}"));
        assert_eq!(fixture.bucket.head(&key(name)).await.unwrap().unwrap().size, 0);
    };
    put_marker("before/").await;
    for name in ["before/1", "after/1"] {
        put(&*fixture.bucket, name, name).await;
    }
    put_marker("after/").await;
    for name in ["before/", "after/"] {
        fixture.bucket.delete(&key(name)).await.unwrap();
        assert_eq!(fixture.bucket.head(&key(name)).await.unwrap(), None, "there is a folder, and no object");
    }
    assert_eq!(keys(&*fixture.bucket).await, ["after/1", "before/1"]);
    for name in ["before/1", "after/1"] {
        assert_eq!(get(&*fixture.bucket, name).await.as_deref(), Some(name.as_bytes()));
    }
}

/// A server backed by a file system can store only one of the two.
async fn nested_keys_are_both_listed_or_the_second_is_rejected(fixture: &Fixture) {
    for (first, second) in [("a", "a/b"), ("c/d", "c")] {
        put(&*fixture.bucket, first, first).await;
        let written = match fixture.bucket.check_nested(&key(second)).await {
            Ok(()) => {
                fixture.bucket.put(&key(second), content(second), &ObjectMetadata::default(), &Condition::None).await
            }
            Err(error) => Err(error),
        };
        let listed = keys(&*fixture.bucket).await;
        assert!(listed.contains(&first.to_owned()), "{listed:?}");
        assert_eq!(listed.contains(&second.to_owned()), written.is_ok(), "{listed:?}");
        match written {
            Ok(_) => assert_eq!(get(&*fixture.bucket, second).await.as_deref(), Some(second.as_bytes())),
            Err(error) => assert!(matches!(error, BucketError::Unsuitable(_)), "{second} {error:?}"),
        }
        assert_eq!(get(&*fixture.bucket, first).await.as_deref(), Some(first.as_bytes()));
    }
}
