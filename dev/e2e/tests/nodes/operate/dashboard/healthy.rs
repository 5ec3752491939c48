//! The dashboard of healthy nodes.

use testkit::{Chromium, Cluster, Look, eventually};

use super::page::Dashboard;
use common::buckets::{Kind, content, linked, wait_for_object};
use common::{SOON, finish, replicating_pair, start};

const SUBSCRIPTION: &str = "#subscriptions tbody";
const PUBLICATION: &str = "#publications tbody";

/// Two clusters with S3: a subject and a bucket go from `a` to `b`.
async fn busy_pair() -> (Cluster, Cluster) {
    let (mut a, mut b) = linked(Kind::S3, Kind::S3).await;
    // The rate, not the machine, decides how long a transfer is shown.
    a.rhio.rewrite_config(|config| config.extra = "network: { max_rate: 2MB/s }".into());
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish("s.>", "S");
    a.publish_bucket("out");
    b.subscribe("s.>", "S", &a);
    b.subscribe_bucket("out", "inbox", &a);
    start(&mut a, &mut b).await;
    (a, b)
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn both_ends_render_on_desktop_and_phone_in_both_themes() {
    let (a, b) = busy_pair().await;
    a.publisher(&["s.x"]).await.publish(25).await;
    a.s3().bucket("out").put("a/b.txt", "hello").await;
    wait_for_object(&b, "inbox", "a/b.txt", b"hello").await;
    let (author, subscriber) = (a.rhio.public_key(), b.rhio.public_key());
    let (author, subscriber) = (&author[..10], &subscriber[..10]);

    let of_b = Dashboard::open(&b, Look::DESK).await;
    of_b.wait_for("#verdict", "Everything works").await;
    of_b.wait_for("#verdict", "2 of 2 subscriptions active").await;
    of_b.wait_for("h1", subscriber).await;
    of_b.wait_for("#subscriptions", "s.>").await;
    of_b.wait_for("#subscriptions", &format!("messages into stream S, from {author}")).await;
    of_b.wait_for("#subscriptions", &format!("objects into bucket inbox, from {author}")).await;
    of_b.wait_for("#subscriptions", "25 messages").await;
    of_b.wait_for("#subscriptions", "1 object").await;
    of_b.wait_for(&format!("{SUBSCRIPTION} [data-slot=lag]"), "up to date").await;
    for empty in ["#publications", "#transfers", "[data-tile=out]"] {
        of_b.wait_until_hidden(empty).await;
    }
    of_b.wait_for("#peers", "Connected").await;
    of_b.wait_for("#peers", author).await;
    of_b.wait_until("a picture of both", "document.querySelectorAll('#mesh circle').length === 2").await;
    of_b.wait_until("what comes from the author", "document.querySelectorAll('#mesh .flow').length === 1").await;
    of_b.wait_for("#needs", "OK Stream S").await;
    of_b.wait_for("#needs", "OK Bucket inbox").await;
    of_b.wait_for("#node", &b.rhio.public_key()).await;
    assert!(
        of_b.page().evaluate("document.title").await.as_str().is_some_and(|title| title.starts_with("works · rhio"))
    );
    of_b.wait_until("no problems", "document.querySelector('#problems').hidden").await;

    let background = "getComputedStyle(document.body).backgroundColor";
    let by_day = of_b.page().evaluate(background).await;
    of_b.picture("subscriber-desk").await;
    for (name, look) in [
        ("subscriber-desk-dark", Look::DESK.dark()),
        ("subscriber-phone", Look::PHONE),
        ("subscriber-phone-dark", Look::PHONE.dark()),
    ] {
        of_b.page().look(look).await;
        assert_eq!(of_b.page().evaluate(background).await != by_day, look.dark);
        of_b.assert_fits().await;
        of_b.wait_for("#subscriptions", "25 messages").await;
        of_b.picture(name).await;
    }
    of_b.assert_clean();

    let of_a = Dashboard::open(&a, Look::DESK).await;
    of_a.wait_for("#verdict", "2 of 2 publications active").await;
    of_a.wait_for("#publications", "messages of stream S, 1 subscriber").await;
    of_a.wait_for("#publications", "objects of this bucket, 1 subscriber").await;
    of_a.wait_for("#publications", "25 messages").await;
    of_a.wait_for("#peers", subscriber).await;
    of_a.picture("author-desk").await;
    of_a.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn live_updates_keep_the_dom_nodes() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for(SUBSCRIPTION, "nothing new since start").await;
    // A refresh must not reset a text selection or a tooltip.
    dashboard.page().evaluate(&format!("document.querySelector('{SUBSCRIPTION}').kept = true")).await;

    let running = a.publisher(&["s.x", "s.y"]).await.run(100);
    let total = format!("{SUBSCRIPTION} [data-slot=total]");
    dashboard.wait_for(&total, "stored since start").await;
    let line = format!("document.querySelector('{SUBSCRIPTION} .plot.rate .line').getAttribute('d')");
    let mut seen = Vec::new();
    for _ in 0..3 {
        let before = dashboard.number(&total).await;
        eventually!(SOON, "the count to grow", dashboard.number(&total).await > before);
    }
    for _ in 0..3 {
        seen.push(dashboard.page().evaluate(&line).await);
        eventually!(SOON, "the plot to move", dashboard.page().evaluate(&line).await != *seen.last().expect("one"));
    }
    eventually!(
        SOON,
        "the rate",
        (20..=400).contains(&dashboard.number(&format!("{SUBSCRIPTION} [data-slot=rate]")).await)
    );
    dashboard.wait_for("[data-tile=in]", "messages/s").await;
    dashboard.picture("flowing").await;
    let sent = running.stop().await.sent();
    eventually!(SOON, "all of them", dashboard.number(&total).await == sent);
    dashboard.wait_for(&format!("{SUBSCRIPTION} [data-slot=lag]"), "up to date").await;
    dashboard.wait_until("the same row", &format!("document.querySelector('{SUBSCRIPTION}').kept === true")).await;

    // A page that is opened later shows the history.
    let later = Dashboard::open(&b, Look::PHONE).await;
    later.wait_until("a plot of the past", &format!("{line}.length > 20")).await;
    let peak = format!("document.querySelector('{SUBSCRIPTION} .plot.rate svg').getAttribute('aria-label')");
    let label = later.page().evaluate(&peak).await;
    assert!(!label.as_str().expect("a label").contains("at most 0"), "{label}");
    for dashboard in [dashboard, later] {
        dashboard.assert_clean();
    }
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn details_open_with_the_keyboard() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for(SUBSCRIPTION, "Active").await;
    let focused = "document.activeElement.closest('tbody')?.dataset.id?.startsWith('subscription:') ?? false";
    for _ in 0..20 {
        if dashboard.page().evaluate(focused).await == true {
            break;
        }
        dashboard.page().press("Tab").await;
    }
    dashboard.page().press("Enter").await;
    dashboard.wait_for(&format!("{SUBSCRIPTION} .facts"), &format!("Author {}", a.rhio.public_key())).await;
    dashboard.wait_until("the button to say so", "document.activeElement.ariaExpanded === 'true'").await;
    dashboard.picture("details").await;
    dashboard.page().press("Enter").await;
    dashboard
        .wait_until("they are closed", &format!("document.querySelector('{SUBSCRIPTION} .details-row').hidden"))
        .await;
    dashboard.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn a_subscription_shows_its_provider() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    let replica = "ab".repeat(32);
    let script = "const json = Response.prototype.json;
        Response.prototype.json = async function () {
          const answer = await json.call(this);
          for (const entry of answer.subscriptions ?? []) entry.provider = 'REPLICA';
          return answer;
        };";
    let dashboard = Dashboard::open_with(&b, Look::DESK, &script.replace("REPLICA", &replica)).await;
    let author = a.rhio.public_key();
    dashboard
        .wait_for("#subscriptions", &format!("into stream S, from {} through {}", &author[..10], &replica[..10]))
        .await;
    dashboard.page().evaluate(&format!("document.querySelector('{SUBSCRIPTION} .toggle').click()")).await;
    dashboard.wait_for(&format!("{SUBSCRIPTION} .facts"), &format!("Served by {replica}")).await;
    dashboard.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn large_transfers_show_progress() {
    let (a, b) = busy_pair().await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for("#verdict", "Everything works").await;
    // Record the bars in the page: they may disappear between two polls of the test.
    let watch = "window.shares = []; window.words = [];
        new MutationObserver(() => {
          const bar = document.querySelector('#transfers li:not(.over) progress');
          if (bar && window.shares.at(-1) !== bar.value) {
            window.shares.push(bar.value);
            window.words.push(bar.closest('li').innerText);
          }
        }).observe(document.querySelector('#transfers'), { subtree: true, childList: true, attributes: true, characterData: true });";
    dashboard.page().evaluate(watch).await;
    let large = content(1, 20 << 20);
    a.s3().bucket("out").put("large.bin", large).await;
    dashboard.wait_until("a growing bar", "window.shares.length >= 2 && window.shares.at(-1) > window.shares[0]").await;
    dashboard.picture("transfer").await;
    dashboard.wait_for("[data-tile=in]", "1 object in flight").await;
    let words = dashboard.page().evaluate("window.words[0]").await;
    for expected in ["Receiving", "large.bin", "into bucket inbox", &a.rhio.public_key()[..10], "% of 20 MiB", "left"] {
        assert!(words.as_str().expect("words").contains(expected), "{expected} in {words}");
    }
    dashboard.wait_for(&format!("{SUBSCRIPTION}:last-of-type"), "1 object").await;
    dashboard.wait_until_hidden("#transfers").await;
    dashboard.assert_clean();
    finish(a, b).await;
}

/// A cluster without publications or subscriptions, which logs a warning about that.
pub async fn idle() -> Cluster {
    let mut cluster = Cluster::new("idle").await;
    cluster.rhio.allow_event("config_empty");
    cluster
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn an_idle_node_is_shown_as_idle() {
    let mut cluster = idle().await;
    cluster.start().await;
    let dashboard = Dashboard::open(&cluster, Look::PHONE).await;
    dashboard.wait_for("#verdict", "nothing to replicate").await;
    for empty in ["#subscriptions", "#publications", "#transfers", "#peers", "[data-tile=in]", "[data-tile=peers]"] {
        dashboard.wait_until_hidden(empty).await;
    }
    dashboard.assert_fits().await;
    dashboard.picture("idle").await;
    dashboard.assert_clean();
    cluster.rhio.finish().await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn two_open_pages_and_publications_without_subscribers() {
    let mut a = Cluster::new("a").await;
    a.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    a.start().await;
    let first = Dashboard::open(&a, Look::DESK).await;
    let chromium = Chromium::start().await;
    let second = chromium.open(&format!("{}/", a.rhio.http_url()), Look::PHONE).await;
    first.wait_for(PUBLICATION, "no subscribers").await;
    eventually!(SOON, "the second to show the same", {
        second.text(PUBLICATION).await.filter(|text| text.contains("no subscribers"))
    });
    assert_eq!(second.errors(), Vec::<String>::new());
    first.assert_clean();
    a.rhio.finish().await;
}
