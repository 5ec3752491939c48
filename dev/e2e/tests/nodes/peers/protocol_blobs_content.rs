//! An author that sends content other than it signed is named in the log. Nothing becomes visible or is left behind,
//! other objects keep replicating, and the correct content is accepted later.

use std::path::Path;
use std::sync::Arc;

use common::SOON;
use common::bad_author::{LOCAL, REMOTE, Scene, files};
use common::blob_peer::{Author, Blob, CatalogLog, Manner, Then};
use common::buckets::{content, keys, put, wait_for_keys, wait_for_object};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;
use rhio_core::wire::CloseCode;
use rhio_net::stream;
use testkit::{LogLine, eventually};

/// Flips a bit of the byte at this offset of the content.
fn flip(data: &[u8], offset: usize) -> Manner {
    let near: Vec<u8> = data[offset..offset + 32].to_vec();
    Box::new(move |range, response| {
        if range.contains(&(offset as u64)) {
            // Hashes only move it further back. Searching a whole part can outlast the stall timeout on a busy machine.
            let rest = &mut response[offset - range.start as usize..];
            let at = rest.windows(near.len()).position(|window| window == near).expect("the content");
            rest[at] ^= 1;
        }
        Then::End
    })
}

/// Corrupts the responses for the first part, including those that resume it.
fn first(then: Then, spoil: impl Fn(&mut Vec<u8>) + Send + Sync + 'static) -> Manner {
    Box::new(move |range, response| {
        if range.start >= 8 << 20 {
            return Then::End;
        }
        spoil(response);
        then
    })
}

/// A kind of corruption: whether it violates the protocol, and the expected error text.
fn manner(way: &str, data: &[u8]) -> (bool, &'static str, Manner) {
    let half = |response: &mut Vec<u8>| response.truncate(response.len() / 2);
    match way {
        "begin" => (true, "hash mismatch at byte offset 0", flip(data, 0)),
        "middle" => (true, "hash mismatch at byte offset", flip(data, data.len() / 2)),
        "end" => (true, "hash mismatch at byte offset", flip(data, data.len() - 32)),
        "tree" => (true, "hash mismatch at byte offset 0", first(Then::End, |response| response[8] ^= 1)),
        "size" => (true, "it reports a blob size of", first(Then::End, |response| response[0] ^= 1)),
        "excess" => (true, "more bytes than requested", first(Then::End, |response| response.push(0))),
        "cut" => (false, "response is truncated", first(Then::End, |response| response.truncate(response.len() - 1))),
        "nothing" => (false, "response is truncated", first(Then::End, Vec::clear)),
        "reset" => (false, "reset the QUIC stream (code 77)", first(Then::Reset(77), half)),
        "silent" => (false, "no object data received for 2 s", first(Then::Silence, half)),
        "dumb" => (false, "no object data received for 2 s", first(Then::Silence, Vec::clear)),
        other => panic!("{other}"),
    }
}

/// Corrupts one object in each of these ways, concurrently. None becomes visible, each is logged, and each is stored
/// once the author behaves. Use few: the log names only some of many.
async fn corrupt_content(len: usize, ways: &[&str]) {
    let Scene { a, b, mut bad } = Scene::new().await;
    let mut log = CatalogLog::of(&bad.key, REMOTE);
    let (mut blobs, mut cases, mut entries) = (Vec::new(), Vec::new(), Vec::new());
    for (number, way) in ways.iter().enumerate() {
        let blob = Blob::new(content(number as u64, len + number)).await;
        let (violation, reason, manner) = manner(way, &blob.data);
        entries.push(blob.put(way));
        cases.push((*way, violation, reason, blob.hash, blob.data.clone()));
        blobs.push((blob, manner));
    }
    let fine = Blob::new(content(77, 40_000)).await;
    let fine_data = fine.data.clone();
    entries.extend([fine.put("fine"), CatalogEntry::Complete]);
    blobs.push((fine, Box::new(|_, _| Then::End)));
    log.add(entries);
    let author = Author::new(log.answers(), blobs);
    let public_key = bad.public_key();
    let connection = bad.accept().await;
    tokio::spawn(Arc::clone(&author).serve(connection));

    for (key, violation, reason, ..) in &cases {
        let said = |line: &&LogLine| {
            let field = |name: &str, value: &str| line.field(name).and_then(|field| field.as_str()) == Some(value);
            let named = match violation {
                true => line.code() == "peer_content_rejected" && field("key", key) && field("peer", &public_key),
                false => line.message.contains(&format!("failed to replicate '{key}': ")),
            };
            line.level == "WARN" && named && (line.message.contains(reason) || line.error().contains(reason))
        };
        eventually!(SOON, format!("'{key}' to be named"), b.rhio.logs().iter().any(|line| said(&line)));
    }
    // The object that is fine is not held up by the others, and neither is another author.
    wait_for_object(&b, LOCAL, "fine", &fine_data).await;
    assert_eq!(keys(&b, LOCAL).await, ["fine"], "nothing of the others is visible");
    put(&a, "out", "good", "fine").await;
    wait_for_object(&b, "inbox", "good", b"fine").await;

    author.reform();
    for (key, _, _, hash, data) in &cases {
        wait_for_object(&b, LOCAL, key, data).await;
        let again: u64 = author.asked_for(*hash).iter().map(|range| range.end - range.start).sum();
        if *key == "end" && len >= LARGE {
            assert!(again < data.len() as u64, "the parts that were right before are fetched again: {again}");
        }
    }
    Scene { a, b, bad }.finish().await;
}

/// One request, and a tree of several levels.
const SMALL: usize = 100_000;
/// Four full parts, the most that are in flight at once, and a short one. The last starts only after one of them is
/// stored, however fast the link is.
const LARGE: usize = (32 << 20) + 50_000;

#[tokio::test]
async fn wrong_bytes_in_small_content() {
    corrupt_content(SMALL, &["begin", "middle", "end", "tree"]).await;
}

#[tokio::test]
async fn wrong_bytes_in_content_of_several_parts() {
    corrupt_content(LARGE, &["begin", "middle", "end", "tree"]).await;
}

#[tokio::test]
async fn truncated_small_content() {
    corrupt_content(SMALL, &["cut", "nothing", "reset"]).await;
}

#[tokio::test]
async fn truncated_multipart_content() {
    corrupt_content(LARGE, &["cut", "nothing", "reset"]).await;
}

#[tokio::test]
async fn wrong_sizes_in_small_content() {
    corrupt_content(SMALL, &["size", "excess"]).await;
}

#[tokio::test]
async fn wrong_sizes_in_multipart_content() {
    corrupt_content(LARGE, &["size", "excess"]).await;
}

/// Traffic on the connection extends the stall timeout tenfold, so no retries of other corruptions run beside these.
const STALLS: &[&str] = &["silent", "dumb"];

#[tokio::test]
async fn stalls_in_small_content() {
    corrupt_content(SMALL, STALLS).await;
}

#[tokio::test]
async fn stalls_in_multipart_content() {
    corrupt_content(LARGE, STALLS).await;
}

#[tokio::test]
async fn corrupt_content_of_one_chunk_group() {
    corrupt_content(2000, &["begin", "end", "size", "cut"]).await;
}

#[tokio::test]
async fn a_stalled_upload_is_aborted_when_the_catalog_changes() {
    let mut scene = Scene::new().await;
    let large = Blob::new(content(1, (16 << 20) + 5)).await;
    let spoil = flip(&large.data, (16 << 20) - 50);
    let small = Blob::new(b"instead".to_vec()).await;
    let mut log = scene.log();
    log.add(vec![large.put("replaced"), large.put("deleted")]);
    let before = log.clone();
    log.add(vec![small.put("replaced"), CatalogEntry::Delete(ObjectKey::new("deleted").expect("a key"))]);
    let honest: Manner = Box::new(|_, _| Then::End);
    let author = Author::new(before.answers(), vec![(large, spoil), (small, honest)]);
    let connection = scene.bad.accept().await;
    let served = tokio::spawn(Arc::clone(&author).serve(connection.clone()));
    scene.b.rhio.wait_for_text("hash mismatch at byte offset", SOON).await;
    let uploads = scene.b.folder().join(".rhio/uploads/wares");
    assert!(!files(&uploads).is_empty(), "the good parts are kept");
    author.set_answer(log.answers());
    stream::close(&connection, CloseCode::Done);
    served.await.expect("it ends");
    let connection = scene.bad.accept().await;
    tokio::spawn(Arc::clone(&author).serve(connection));
    wait_for_object(&scene.b, LOCAL, "replaced", b"instead").await;
    wait_for_keys(&scene.b, LOCAL, &["replaced"]).await;
    scene.finish().await;
}

#[tokio::test]
async fn path_traversal_keys_stay_in_their_bucket() {
    let mut scene = Scene::new().await;
    let blob = Blob::new(b"anywhere".to_vec()).await;
    let hostile = [
        "../evil",
        "../../evil",
        "a/..",
        ".",
        "/etc/evil",
        "b/../../inbox/evil",
        "../.rhio/tmp/evil",
        ".rhio/notes/evil",
        "//evil",
        "..\\evil",
        "line\nbreak",
    ];
    let mut log = scene.log();
    log.add(hostile.iter().map(|key| blob.put(key)).chain([CatalogEntry::Complete]).collect());
    let author = Author::new(log.answers(), vec![(blob, Box::new(|_, _| Then::End))]);
    let connection = scene.bad.accept().await;
    tokio::spawn(author.serve(connection));
    scene.others_go_on("good").await;
    let root = scene.b.folder().to_owned();
    eventually!(SOON, "all of them", files(&root.join(LOCAL)).len() == hostile.len());
    let mut folders: Vec<_> = std::fs::read_dir(&root).expect("a folder").flatten().map(|e| e.file_name()).collect();
    folders.sort();
    assert_eq!(folders, [".rhio", "inbox", LOCAL]);
    assert_eq!(keys(&scene.b, "inbox").await, ["good"]);
    assert!(!root.with_file_name("evil").exists() && !Path::new("/etc/evil").exists());
    scene.finish().await;
}

#[tokio::test]
async fn many_corrupt_objects_do_not_flood_the_log() {
    let mut scene = Scene::new().await;
    let mut log = scene.log();
    let (mut blobs, mut entries) = (Vec::<(Blob, Manner)>::new(), Vec::new());
    for number in 0..100 {
        let blob = Blob::new(content(number, 1000)).await;
        entries.push(blob.put(&format!("k{number:03}")));
        let spoil = flip(&blob.data, 500);
        blobs.push((blob, spoil));
    }
    entries.push(CatalogEntry::Complete);
    log.add(entries);
    let hashes: Vec<BlobHash> = blobs.iter().map(|(blob, _)| blob.hash).collect();
    let author = Author::new(log.answers(), blobs);
    let connection = scene.bad.accept().await;
    tokio::spawn(Arc::clone(&author).serve(connection));
    eventually!(SOON, "everything to be tried twice", hashes.iter().all(|hash| author.asked_for(*hash).len() >= 2));
    let loud = scene.b.rhio.logs().iter().filter(|line| line.is_loud()).count();
    assert!((1..=20).contains(&loud), "{loud} lines for 100 objects");
    scene.others_go_on("good").await;
    author.reform();
    eventually!(SOON, "all of them", keys(&scene.b, LOCAL).await.len() == 100);
    scene.finish().await;
}
