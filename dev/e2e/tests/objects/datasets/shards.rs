//! A group of subscribers keeps `copies` of each object between them, and hands copies over when it changes.

use common::SOON;
use common::buckets::{Heard, Kind, cluster, delete, get, keys, put, wait_for_object};
use common::peer::Peer;
use common::s3_proxy::{Asked, Fate, Response, S3Proxy};
use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use rhio_net::protocol::shard;
use rhio_net::stream::{self, StreamError};
use rhio_objects_proto::shard::Shard;
use serde_json::{Value, json};
use testkit::{Cluster, Node, eventually};

const TOKEN: &str = "sesame-0123456789";

fn key_of(node: &Cluster) -> PublicKey {
    node.rhio.public_key().parse().unwrap()
}

fn text(key: &str) -> String {
    format!("the content of {key}\n").repeat(2_000)
}

/// The first keys with this prefix that meet a condition. Node keys differ between runs.
fn keys_where(prefix: &str, count: usize, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    (0..).map(|number| format!("{prefix}{number:03}")).filter(|key| is_wanted(key)).take(count).collect()
}

/// The first node publishes `out`. The others subscribe to it, and all know each other.
async fn group<const N: usize>(nodes: [(&str, Kind); N]) -> [Cluster; N] {
    let mut nodes = futures_util::future::join_all(nodes.map(|(name, kind)| cluster(name, kind))).await;
    for first in 1..N {
        let (before, rest) = nodes.split_at_mut(first);
        rest.iter_mut().for_each(|other| testkit::link(&mut before[first - 1], other));
    }
    let (author, members) = nodes.split_first_mut().unwrap();
    author.create_bucket("out").await;
    author.publish_bucket("out");
    for member in members {
        member.create_bucket("inbox").await;
        member.subscribe_bucket("out", "inbox", author);
        member.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\n"));
        common::expect_departures(member);
        // The members that it fetches from are down or reloading at times.
        member.rhio.allow_events(["held-by-nobody", "peer-unavailable"]);
    }
    nodes.try_into().ok().unwrap()
}

/// Takes effect at once if the member is running.
fn configure(member: &mut Cluster, shard: &Shard) {
    let option = format!("shard: {}", json!({"among": shard.members(), "copies": shard.copies()}));
    member.rhio.rewrite_config(|config| config.subscribe_bucket_options = vec![(0, option)]);
    if member.rhio.is_running() {
        member.rhio.reload();
    }
}

async fn handover(member: &Cluster) -> Value {
    member.rhio.get("/api/v1/subscriptions").await.json()[0]["handover"].clone()
}

/// Waits until this many copies await their handover, some for this reason.
async fn waits_with(member: &Cluster, pending: usize, code: &str) {
    eventually!(SOON, format!("{pending} copies to wait with {code} at {}", member.rhio.name()), {
        let handover = handover(member).await;
        let has_code = handover["reasons"].as_array().is_some_and(|all| all.iter().any(|one| one["code"] == code));
        if has_code && handover["pending"] == pending { Ok(()) } else { Err(handover) }
    });
}

fn share(member: &Cluster, shard: &Shard, objects: &[String]) -> Vec<String> {
    objects.iter().filter(|key| shard.owns(&key_of(member), key)).cloned().collect()
}

/// Waits until a member stores exactly its share and `others`, and has nothing to hand over.
async fn stores(member: &Cluster, shard: &Shard, objects: &[String], others: &[&String]) {
    let mut expected = share(member, shard, objects);
    expected.extend(others.iter().copied().cloned());
    expected.sort();
    expected.dedup();
    eventually!(SOON, format!("the share of {}", member.rhio.name()), {
        let (found, handover) = (keys(member, "inbox").await, handover(member).await);
        let is_done = found == expected && handover["pending"] == 0;
        if is_done { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}; {handover}")) }
    });
}

#[tokio::test]
async fn members_keep_two_copies_and_hand_them_over_without_the_author() {
    let [mut a, mut b, mut c, mut d] = group(["a", "b", "c", "d"].map(|name| (name, Kind::Folder))).await;
    let (of_b, of_c, of_d) = (key_of(&b), key_of(&c), key_of(&d));
    let (three, two) = (Shard::new([of_b, of_c, of_d], 2), Shard::new([of_b, of_c], 2));
    let without = |prefix, count, member| keys_where(prefix, count, |key| !three.owns(&member, key));
    let (not_b, not_c, not_d) = (without("one/", 4, of_b), without("two/", 4, of_c), without("three/", 4, of_d));
    let [adopted, modified, deleted] = &without("special/", 3, of_c)[..] else { panic!() };
    let own = &"own".to_owned();
    let objects = [&not_b[..], &not_c, &not_d, &[adopted.clone(), modified.clone()]].concat();
    for key in objects.iter().chain([deleted]) {
        put(&a, "out", key, text(key)).await;
    }
    put(&d, "inbox", adopted, text(adopted)).await;
    put(&d, "inbox", own, "an application's").await;
    [&mut b, &mut c, &mut d].into_iter().for_each(|member| configure(member, &three));
    b.rhio.set_env("RHIO_TEST_TRACKED_COPIES", "2");
    tokio::join!(a.start(), b.start(), c.start(), d.start());
    stores(&b, &three, &objects, &[deleted]).await;
    stores(&c, &three, &objects, &[]).await;
    stores(&d, &three, &objects, &[deleted, own]).await;

    put(&d, "inbox", modified, "an application's version").await;
    delete(&a, "out", deleted).await;
    for member in [&b, &c, &d] {
        eventually!(SOON, "the delete to reach the catalog", {
            let page = member.rhio.get("/api/v1/catalog").await.json();
            if page["objects"].as_array().map(Vec::len) == Some(objects.len()) { Ok(()) } else { Err(page) }
        });
    }
    a.rhio.terminate().await;
    for member in [&b, &c, &d] {
        for key in objects.iter().filter(|key| *key != modified) {
            let path = format!("/api/v1/content/{}/out/{key}", a.rhio.public_key());
            let response = member.rhio.request("GET", &path, Some(TOKEN), "").await;
            assert!(response.body == text(key), "{key} at {}: {:.200}", member.rhio.name(), response.body);
        }
    }

    // `d` leaves. The others do not know that yet, and then one of them is down.
    delete(&d, "inbox", deleted).await;
    let (stored, surplus) = (keys(&d, "inbox").await, not_b.len() + not_c.len() + [adopted].len());
    configure(&mut d, &two);
    waits_with(&d, surplus, "shard-config-differs").await;
    c.rhio.terminate().await;
    configure(&mut b, &two);
    d.rhio.kill();
    d.start().await;
    waits_with(&d, surplus, "shard-member-unreachable").await;
    assert!(String::from_utf8_lossy(&d.rhio.cli(&["status"]).await.stdout).contains("is unreachable"));
    d.rhio.cli_ok(&["pause", "inbox"]).await;
    configure(&mut c, &two);
    c.start().await;
    stores(&b, &two, &objects, &[deleted]).await;
    stores(&c, &two, &objects, &[]).await;
    eventually!(SOON, "only the pause to be left", handover(&d).await["reasons"][0]["count"] == surplus);
    waits_with(&d, surplus, "shard-handover-paused").await;
    assert_eq!(keys(&d, "inbox").await, stored);
    d.rhio.cli_ok(&["resume", "inbox"]).await;
    stores(&d, &two, &objects, &[adopted, modified, own]).await;
    assert_eq!(get(&d, "inbox", modified).await.unwrap(), b"an application's version");

    // It joins again, and fetches what it has deleted. `b` tracks fewer copies than it has to hand over, and one is outdated.
    delete(&d, "inbox", modified).await;
    d.rhio.terminate().await;
    configure(&mut b, &three);
    waits_with(&b, not_b.len(), "shard-member-unreachable").await;
    put(&a, "out", &not_b[0], "a new version").await;
    [&mut c, &mut d].into_iter().for_each(|member| configure(member, &three));
    a.start().await;
    wait_for_object(&c, "inbox", &not_b[0], b"a new version").await;
    d.start().await;
    stores(&d, &three, &objects, &[own]).await;
    stores(&b, &three, &objects, &[deleted]).await;
    stores(&c, &three, &objects, &[]).await;
    for member in [&b, &c, &d] {
        for key in share(member, &three, &objects) {
            let content = if key == not_b[0] { "a new version".to_owned() } else { text(&key) };
            assert!(get(member, "inbox", &key).await.unwrap() == content.as_bytes(), "{key}");
        }
    }
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish(), d.rhio.finish());
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_copy_stays_until_a_new_member_has_it_intact_and_deletes_are_allowed() {
    let [mut a, mut b, mut c] = group([("a", Kind::Folder), ("b", Kind::Versity), ("c", Kind::Folder)]).await;
    let outsider = Peer::beside(&b).await;
    let of_b = key_of(&b);
    let of_c = key_of(&c);
    let (alone, both) = (Shard::new([of_b], 1), Shard::new([of_b, of_c], 1));
    let moving = keys_where("moves/", 3, |key| both.owns(&of_c, key));
    let objects = [moving.clone(), keys_where("stays/", 3, |key| both.owns(&of_b, key))].concat();
    for key in &objects {
        put(&a, "out", key, text(key)).await;
    }
    let known = Node { endpoints: Vec::new(), ..outsider.as_node() };
    b.rhio.rewrite_config(|config| config.nodes.push(known));
    let endpoint = b.rhio.config.s3.as_ref().unwrap().endpoint.clone();
    let proxy = S3Proxy::between(&mut b, &endpoint).await;
    // Its deletes go through the journal.
    b.rhio.config.extra.push_str("ha: { enabled: true }\n");
    configure(&mut b, &alone);
    tokio::join!(a.start(), b.start());
    stores(&b, &alone, &objects, &[]).await;
    let grant = || async { b.rhio.get("/api/v1/subscriptions").await.json()[0]["forwardable_until"].is_string() };
    eventually!(SOON, "the author's grant", grant().await);
    a.rhio.terminate().await;

    // `b` knows this peer, but the author does not. To the peer, existing and missing buckets look the same.
    let connection = outsider.dial(&b).await;
    for bucket in ["out", "other"] {
        let version = json!({"key": objects[0], "hash": blake3::hash(text(&objects[0]).as_bytes()).to_string()});
        let request = json!({"author": key_of(&a), "bucket": bucket, "prefix": "", "verify": true, "needs_probe": false, "objects": [version]});
        let (mut writer, mut reader) = stream::open(&connection).await.unwrap();
        writer.send_extension(shard::REQUEST, request.to_string().as_bytes()).await.unwrap();
        let response = tokio::time::timeout(SOON, reader.next_extension(shard::RESPONSE, 1024)).await.unwrap();
        assert!(matches!(response, Err(StreamError::Closed(CloseCode::Refused))), "{response:?}");
    }
    configure(&mut b, &Shard::new([outsider.public_key().parse().unwrap()], 1));
    waits_with(&b, objects.len(), "shard-access-denied").await;
    connection.close(CloseCode::Done);
    b.rhio.config.nodes.truncate(2);

    // `c` has never met the author.
    proxy.set(|asked| match asked.method == "DELETE" && asked.path.contains("moves/") {
        true => Fate::refusal(403, "AccessDenied"),
        false => Fate::Pass,
    });
    [&mut b, &mut c].into_iter().for_each(|member| configure(member, &both));
    c.start().await;
    stores(&c, &both, &objects, &[]).await;
    waits_with(&b, moving.len(), "shard-delete-denied").await;
    b.rhio.cli_ok(&["pause", "inbox"]).await;
    put(&c, "inbox", &moving[0], text(&moving[0]).replace("the", "THE")).await;
    waits_with(&b, moving.len(), "shard-handover-paused").await;
    proxy.heal();
    b.rhio.cli_ok(&["resume", "inbox"]).await;
    waits_with(&b, 1, "shard-copy-lost").await;
    assert!(get(&b, "inbox", &moving[0]).await.is_some());
    delete(&c, "inbox", &moving[0]).await;
    c.rhio.cli_ok(&["resync", "inbox"]).await;
    stores(&b, &both, &objects, &[]).await;
    eventually!(SOON, "the catalog to show the copies as remote", {
        let page = b.rhio.get("/api/v1/catalog?prefix=moves/").await.json();
        page["objects"].as_array().is_some_and(|all| all.len() == 3 && all.iter().all(|one| one["local"] == false))
    });
    assert!(get(&c, "inbox", &moving[0]).await.unwrap() == text(&moving[0]).as_bytes());
    let listings = proxy.count(|asked| asked.is_listing() && asked.param("max-keys").as_deref() == Some("1000"));
    assert_eq!(listings, 3, "one for each configuration");
    tokio::join!(b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn a_copy_that_no_checkpoint_has_is_handed_over_without_the_author() {
    let [mut a, mut b, mut c] = group(["a", "b", "c"].map(|name| (name, Kind::Folder))).await;
    let (alone, both) = (Shard::new([key_of(&b)], 1), Shard::new([key_of(&b), key_of(&c)], 1));
    let objects = keys_where("moves/", 1, |key| both.owns(&key_of(&c), key));
    configure(&mut b, &alone);
    b.rhio.set_env("RHIO_FAILPOINTS", "object-landed:1");
    tokio::join!(a.start(), b.start());
    let grant = || async { b.rhio.get("/api/v1/subscriptions").await.json()[0]["forwardable_until"].is_string() };
    eventually!(SOON, "the author's grant", grant().await);
    put(&a, "out", &objects[0], text(&objects[0])).await;
    b.rhio.wait_exit(SOON).await.expect("the crash");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    a.rhio.terminate().await;

    [&mut b, &mut c].into_iter().for_each(|member| configure(member, &both));
    tokio::join!(b.start(), c.start());
    stores(&c, &both, &objects, &[]).await;
    stores(&b, &both, &objects, &[]).await;
    tokio::join!(b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn members_that_write_to_one_bucket_delete_nothing() {
    let [mut a, mut b, mut c] = group(["a", "b", "c"].map(|name| (name, Kind::Folder))).await;
    b.rhio.set_env("RHIO_TEST_HANDOVER_SECONDS", "0");
    b.rhio.allow_events(["shard-same-bucket", "shard-member-unreachable", "shard-access-denied"]);
    c.rhio.config.s3 = b.rhio.config.s3.clone();
    hand_over(&mut a, &mut b, &mut c).await;
    waits_with(&b, 1, "shard-same-bucket").await;
    assert!(get(&b, "inbox", "key").await.is_some());
    let health = b.rhio.get("/api/v1/status").await.body;
    assert!(health.contains("Degraded"), "{health}");
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

/// Routes a member's S3 requests to `server`, through a proxy that rejects its probes as a full bucket would.
async fn full_bucket(member: &mut Cluster, server: &str) -> S3Proxy {
    let proxy = S3Proxy::between(member, server).await;
    proxy.set(|asked| match asked.is_write() && asked.path.contains(".rhio-probe-shard-") {
        true => Fate::refusal(507, "XMinioStorageFull"),
        false => Fate::Pass,
    });
    proxy
}

/// `b` stores the only object, "key", and then hands it over to `c`.
async fn hand_over(a: &mut Cluster, b: &mut Cluster, c: &mut Cluster) {
    let alone = Shard::new([key_of(b)], 1);
    let successor = Shard::new([key_of(c)], 1);
    put(a, "out", "key", "content").await;
    configure(b, &alone);
    tokio::join!(a.start(), b.start());
    stores(b, &alone, &["key".to_owned()], &[]).await;
    configure(c, &successor);
    c.start().await;
    configure(b, &successor);
}

#[tokio::test]
async fn a_copy_that_is_overwritten_during_its_handover_does_not_count_as_deleted() {
    overwrite_during_a_handover(false).await;
}

#[tokio::test]
async fn a_delete_that_no_head_confirms_does_not_count() {
    overwrite_during_a_handover(true).await;
}

async fn overwrite_during_a_handover(does_head_fail: bool) {
    let [mut a, mut b, mut c] = group([("a", Kind::Folder), ("b", Kind::S3), ("c", Kind::Folder)]).await;
    let proxy = S3Proxy::of(&mut b).await;
    let is_delete = |asked: &Asked| asked.method == "DELETE" && asked.path == "/inbox/key";
    proxy.set(move |asked| if is_delete(asked) { Fate::Hold } else { Fate::Pass });
    let objects = ["key", "other"].map(str::to_owned);
    for key in &objects {
        put(&a, "out", key, text(key)).await;
    }
    let alone = Shard::new([key_of(&b)], 1);
    configure(&mut b, &alone);
    tokio::join!(a.start(), b.start());
    stores(&b, &alone, &objects, &[]).await;
    let successor = Shard::new([key_of(&c)], 1);
    configure(&mut c, &successor);
    c.start().await;
    configure(&mut b, &successor);
    eventually!(SOON, "the delete", proxy.count(is_delete) > 0);
    put(&b, "inbox", "key", "an application's").await;
    // Not every server enforces `If-Match` on a DELETE, so the proxy diverts the request and rejects it.
    let rejected = Fate::edit(
        |asked| asked.path.push_str("-absent"),
        |response| *response = Response::error(412, "PreconditionFailed"),
    );
    let is_head = |asked: &Asked| asked.method == "HEAD" && asked.path == "/inbox/key";
    let heads = proxy.count(is_head);
    proxy.set(move |asked| match asked {
        _ if is_delete(asked) => rejected.clone(),
        _ if does_head_fail && is_head(asked) => Fate::refusal(400, "InvalidRequest"),
        _ => Fate::Pass,
    });
    eventually!(SOON, "the HEAD after the delete", proxy.count(is_head) > heads && proxy.unanswered() == 0);
    proxy.heal();
    let complete = b.rhio.wait_for_event("shard_handover_complete", SOON).await;
    assert_eq!(complete.field("deleted"), Some(&json!(1)));
    assert_eq!(keys(&b, "inbox").await, ["key"]);
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn a_copy_that_is_gone_is_forgotten_although_its_check_fails_at_first() {
    let [mut a, mut b, c] = group([("a", Kind::Folder), ("b", Kind::S3), ("c", Kind::Folder)]).await;
    let proxy = S3Proxy::of(&mut b).await;
    let alone = Shard::new([key_of(&b)], 1);
    put(&a, "out", "key", "content").await;
    configure(&mut b, &alone);
    tokio::join!(a.start(), b.start());
    stores(&b, &alone, &["key".to_owned()], &[]).await;
    let is_local =
        async |member: &Cluster| member.rhio.get("/api/v1/catalog").await.json()["objects"][0]["local"].clone();
    eventually!(SOON, "the catalog to show the copy", is_local(&b).await == true);

    delete(&b, "inbox", "key").await;
    let is_head = |asked: &Asked| asked.method == "HEAD" && asked.path == "/inbox/key";
    // A GET follows a refused HEAD, so it must fail too.
    proxy.set(|asked| if asked.path == "/inbox/key" { Fate::refusal(400, "InvalidRequest") } else { Fate::Pass });
    let heads = proxy.count(is_head);
    configure(&mut b, &Shard::new([key_of(&c)], 1));
    eventually!(SOON, "the HEAD and its retries", proxy.count(is_head) > heads + 2);
    assert_eq!(is_local(&b).await, true);
    proxy.heal();
    eventually!(SOON, "the catalog to show the copy as remote", is_local(&b).await == false);
    tokio::join!(a.rhio.finish(), b.rhio.finish());
}

#[tokio::test]
async fn a_full_member_hands_over_although_another_owner_is_full_too() {
    let kinds = [("a", Kind::Folder), ("b", Kind::S3), ("c", Kind::S3), ("d", Kind::Folder)];
    let [mut a, mut b, mut c, mut d] = group(kinds).await;
    let [of_b, of_c] = [&b, &c].map(|member| member.s3().endpoint());
    let _proxies = tokio::join!(full_bucket(&mut b, &of_b), full_bucket(&mut c, &of_c));
    let before = Shard::new([key_of(&b), key_of(&c)], 2);
    let after = Shard::new([key_of(&c), key_of(&d)], 2);
    let objects = ["key".to_owned()];
    put(&a, "out", "key", "content").await;
    [&mut b, &mut c, &mut d].into_iter().for_each(|member| configure(member, &before));
    tokio::join!(a.start(), b.start(), c.start(), d.start());
    stores(&b, &before, &objects, &[]).await;
    [&mut d, &mut c, &mut b].into_iter().for_each(|member| configure(member, &after));
    for member in [&b, &c, &d] {
        stores(member, &after, &objects, &[]).await;
    }
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish(), d.rhio.finish());
}

#[tokio::test]
async fn members_with_different_prefixes_in_one_bucket_delete_nothing() {
    let [mut a, mut b, mut c] = group(["a", "b", "c"].map(|name| (name, Kind::Folder))).await;
    c.rhio.config.s3 = b.rhio.config.s3.clone();
    let successor = Shard::new([key_of(&c)], 1);
    put(&a, "out", "folder/key", "content").await;
    let alone = Shard::new([key_of(&b)], 1);
    configure(&mut b, &alone);
    tokio::join!(a.start(), b.start());
    stores(&b, &alone, &["folder/key".to_owned()], &[]).await;
    configure(&mut c, &successor);
    c.rhio.rewrite_config(|config| config.subscribe_bucket_options.push((0, "prefix: folder/".to_owned())));
    c.start().await;
    configure(&mut b, &successor);
    waits_with(&b, 1, "shard-same-bucket").await;
    assert!(get(&b, "inbox", "folder/key").await.is_some());
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn members_that_write_to_one_full_bucket_delete_nothing() {
    let [mut a, mut b, mut c] = group([("a", Kind::Folder), ("b", Kind::S3), ("c", Kind::Folder)]).await;
    c.rhio.config.s3 = b.rhio.config.s3.clone();
    let server = b.s3().endpoint();
    let (_proxy, owners_proxy) = tokio::join!(full_bucket(&mut b, &server), full_bucket(&mut c, &server));
    hand_over(&mut a, &mut b, &mut c).await;
    waits_with(&b, 1, "bucket-full").await;
    owners_proxy.heal();
    waits_with(&b, 1, "shard-same-bucket").await;
    assert!(get(&b, "inbox", "key").await.is_some());
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn an_object_that_was_adopted_before_the_shard_stays() {
    let kinds = [("a", Kind::Versity), ("b", Kind::Versity), ("c", Kind::Folder), ("d", Kind::Folder)];
    let [mut a, mut b, mut c, mut d] = group(kinds).await;
    let objects = ["adopted", "fetched", "relabelled", "replaced"].map(String::from);
    let [adopted, fetched, relabelled, replaced] = &objects;
    for key in &objects {
        put(&a, "out", key, text(key)).await;
    }
    for key in [adopted, relabelled, replaced] {
        tokio::join!(put(&b, "inbox", key, text(key)), put(&c, "inbox", key, text(key)));
    }
    let arrivals = [Heard::at(&b).await, Heard::at(&c).await];
    let successor = Shard::new([key_of(&d)], 1);
    configure(&mut d, &successor);
    b.rhio.config.subscribe_bucket_options.push((0, "exclusive: true".to_owned()));
    tokio::join!(a.start(), b.start(), c.start(), d.start());
    eventually!(
        SOON,
        "all objects",
        arrivals.iter().all(|events| objects.iter().all(|key| events.keys().contains(key)))
    );
    a.bucket("out").unwrap().put_with(relabelled, text(relabelled), &[("x-amz-meta-team", "a")]).await;
    put(&a, "out", replaced, "a new version").await;
    for (member, events) in [&mut b, &mut c].into_iter().zip(&arrivals) {
        eventually!(SOON, "the new metadata", events.keys().iter().filter(|key| *key == relabelled).count() > 1);
        wait_for_object(member, "inbox", replaced, b"a new version").await;
        // The mark does not depend on the state stream.
        member.rhio.terminate().await;
        common::delete_stream(member, "RHIO").await;
        configure(member, &successor);
        member.start().await;
        stores(member, &successor, &objects, &[adopted, relabelled]).await;
    }
    assert!(get(&d, "inbox", fetched).await.is_some());
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish(), d.rhio.finish());
}

#[tokio::test]
async fn a_leaving_member_counts_and_names_the_copies_that_the_author_has_deleted() {
    let [mut a, mut b, mut c] = group(["a", "b", "c"].map(|name| (name, Kind::Folder))).await;
    let (both, rest) = (Shard::new([key_of(&b), key_of(&c)], 1), Shard::new([key_of(&c)], 1));
    let objects = keys_where("key-", 4, |key| both.owns(&key_of(&b), key));
    let [adopted, early, late, live] = &objects[..] else { panic!() };
    let own = &"own".to_owned();
    for key in &objects {
        put(&a, "out", key, text(key)).await;
    }
    put(&b, "inbox", adopted, text(adopted)).await;
    put(&b, "inbox", own, "an application's").await;
    b.rhio.set_env("RHIO_TEST_HANDOVER_SECONDS", "0");
    b.rhio.allow_events(["shard-copy-unlisted", "shard-member-unreachable", "shard-access-denied"]);
    configure(&mut b, &both);
    tokio::join!(a.start(), b.start());
    stores(&b, &both, &objects, &[own]).await;
    b.rhio.wait_for_event("object_adopted", SOON).await;
    delete(&a, "out", adopted).await;
    delete(&a, "out", early).await;
    configure(&mut b, &rest);
    waits_with(&b, 4, "shard-copy-unlisted").await;
    delete(&a, "out", late).await;
    eventually!(
        SOON,
        "the deletes to be logged",
        a.rhio.get("/api/v1/catalog").await.json()["objects"].as_array().map(Vec::len) == Some(1)
    );
    configure(&mut c, &rest);
    c.start().await;
    waits_with(&b, 3, "shard-copy-unlisted").await;
    eventually!(SOON, "all to be named", {
        let status = String::from_utf8(b.rhio.cli(&["status"]).await.stdout).unwrap();
        if [adopted, early, late].iter().all(|key| status.contains(*key)) { Ok(()) } else { Err(status) }
    });
    assert!(b.rhio.get("/api/v1/status").await.body.contains("Degraded"));
    assert!(get(&c, "inbox", live).await.is_some());
    for key in [adopted, early, late] {
        delete(&b, "inbox", key).await;
    }
    stores(&b, &rest, &objects, &[own]).await;
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}
