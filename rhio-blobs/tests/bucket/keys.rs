//! Keys of many kinds.

use rhio_blobs::bucket::{BucketError, Condition, Labels};

use crate::setup::{Place, content, get, key, keys, on_folder, put};
use crate::{on_all, on_servers};

mod plain {
    use super::*;

    on_all!(keys_stay_what_they_are);
}

async fn keys_stay_what_they_are(place: &Place) {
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
        let written = place.bucket.put(&key(name), content, &Labels::default(), &Condition::Absent).await;
        written.unwrap_or_else(|e| panic!("{name:?}: {e}"));
    }
    for name in &names {
        assert_eq!(get(&*place.bucket, name).await.as_deref(), Some(name.as_bytes()), "{name:?}");
    }
    names.sort_unstable();
    assert_eq!(keys(&*place.bucket).await, names);
    for name in &names {
        place.bucket.delete(&key(name)).await.unwrap();
    }
    assert_eq!(keys(&*place.bucket).await, Vec::<String>::new());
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
async fn a_folder_takes_every_key() {
    let place = on_folder().await;
    let long = "é".repeat(512);
    let deep = "d/".repeat(511) + "d";
    let dots = ["..", "./outside", "a/./b", "a/../b", "b/../..", "a/..."];
    let mut names: Vec<&str> = AWKWARD.into_iter().chain(dots).chain([long.as_str(), deep.as_str()]).collect();
    for name in &names {
        let content = content(name.as_bytes().to_vec());
        let written = place.bucket.put(&key(name), content, &Labels::default(), &Condition::Absent).await;
        written.unwrap_or_else(|e| panic!("{name:?}: {e}"));
    }
    for name in &names {
        assert_eq!(get(&*place.bucket, name).await.as_deref(), Some(name.as_bytes()), "{name:?}");
    }
    names.sort_unstable();
    assert_eq!(keys(&*place.bucket).await, names);
}

on_servers!(
    awkward_keys_are_stored_or_refused,
    marks_of_folders_harm_nothing,
    an_object_beside_its_folder_is_told_apart
);

/// A server may refuse awkward keys, but what it says that it stored is there, under this key and no other.
async fn awkward_keys_are_stored_or_refused(place: &Place) {
    let mut stored = vec!["back/slash", "leading", "double/slash", "trailing"];
    for name in &stored {
        put(&*place.bucket, name, "untouched").await;
    }
    for name in AWKWARD {
        let content = content(name.as_bytes().to_vec());
        let written = place.bucket.put(&key(name), content, &Labels::default(), &Condition::None).await;
        let upload = place.bucket.begin(&key(name), &Labels::default()).await;
        match written {
            Ok(_) => {
                match upload {
                    Ok(upload) => place.bucket.abort(&upload).await.unwrap(),
                    // MinIO takes some whole and refuses them in parts.
                    Err(error) => assert!(matches!(error, BucketError::Unsuitable(_)), "{name:?} {error:?}"),
                }
                assert_eq!(get(&*place.bucket, name).await.as_deref(), Some(name.as_bytes()), "{name:?}");
                stored.push(name);
            }
            Err(error) => {
                // Some have no word for a zero byte.
                let is_zero = name.contains('\0');
                assert!(is_zero || matches!(error, BucketError::Unsuitable(_)), "{name:?} {error:?}");
                assert!(is_zero || matches!(upload, Err(BucketError::Unsuitable(_))), "{name:?} {upload:?}");
            }
        }
    }
    for name in &stored[..4] {
        assert_eq!(get(&*place.bucket, name).await.unwrap(), b"untouched", "{name:?}");
    }
    // Nothing of what it took to find that out is left.
    stored.sort_unstable();
    assert_eq!(keys(&*place.bucket).await, stored);
    for name in [".", "..", "../outside", "a/./b", "a/../b", "./.", "a/.."] {
        let written = place.bucket.put(&key(name), content("x"), &Labels::default(), &Condition::None).await;
        assert!(matches!(written, Err(BucketError::Unsuitable(_))), "{name:?} {written:?}");
        assert!(matches!(place.bucket.head(&key(name)).await, Err(BucketError::Unsuitable(_))), "{name:?}");
    }
}

/// What shows a folder in other tools.
async fn marks_of_folders_harm_nothing(place: &Place) {
    let mark = |name: &'static str| async move {
        let written = place.bucket.put(&key(name), content(""), &Labels::default(), &Condition::None).await;
        written.unwrap_or_else(|error| panic!("{name}: {error:?}"));
        assert_eq!(place.bucket.head(&key(name)).await.unwrap().unwrap().size, 0);
    };
    mark("before/").await;
    for name in ["before/1", "after/1"] {
        put(&*place.bucket, name, name).await;
    }
    mark("after/").await;
    for name in ["before/", "after/"] {
        place.bucket.delete(&key(name)).await.unwrap();
        assert_eq!(place.bucket.head(&key(name)).await.unwrap(), None, "there is a folder, and no object");
    }
    assert_eq!(keys(&*place.bucket).await, ["after/1", "before/1"]);
    for name in ["before/1", "after/1"] {
        assert_eq!(get(&*place.bucket, name).await.as_deref(), Some(name.as_bytes()));
    }
}

/// On a server that keeps objects as files only one of them can be there.
async fn an_object_beside_its_folder_is_told_apart(place: &Place) {
    for (first, second) in [("a", "a/b"), ("c/d", "c")] {
        put(&*place.bucket, first, first).await;
        let written = match place.bucket.check_nested(&key(second)).await {
            Ok(()) => place.bucket.put(&key(second), content(second), &Labels::default(), &Condition::None).await,
            Err(error) => Err(error),
        };
        let listed = keys(&*place.bucket).await;
        assert!(listed.contains(&first.to_owned()), "{listed:?}");
        assert_eq!(listed.contains(&second.to_owned()), written.is_ok(), "{listed:?}");
        match written {
            Ok(_) => assert_eq!(get(&*place.bucket, second).await.as_deref(), Some(second.as_bytes())),
            Err(error) => assert!(matches!(error, BucketError::Unsuitable(_)), "{second} {error:?}"),
        }
        assert_eq!(get(&*place.bucket, first).await.as_deref(), Some(first.as_bytes()));
    }
}
