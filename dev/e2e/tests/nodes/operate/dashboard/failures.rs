//! The dashboard during failures.

use testkit::Look;

use super::commands::named_pair;
use super::page::Dashboard;
use common::{expect_departures, expect_nats_outage, finish, replicating_pair, start};

const SUBSCRIPTION: &str = "#subscriptions tbody";
/// Whether no row has a warning of its own.
const NO_NOTES: &str =
    "![...document.querySelectorAll('.note[data-level=warn]')].some((note) => note.checkVisibility())";

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn a_nats_outage_is_shown_and_clears() {
    let (mut a, mut b) = replicating_pair().await;
    expect_departures(&mut a);
    expect_nats_outage(&mut b);
    start(&mut a, &mut b).await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for("#verdict", "Everything works").await;

    b.nats.kill();
    dashboard.wait_for("#verdict", "This node cannot replicate").await;
    dashboard.wait_for("#problems", "NATS").await;
    dashboard.wait_for("#problems", "What to do: rhio reconnects automatically").await;
    dashboard.wait_for("#problems", "The readiness check fails because of this").await;
    dashboard.wait_for("#needs", "Failing NATS server").await;
    assert!(dashboard.text("#problems").await.contains(&b.nats.address()));
    dashboard.wait_until("no other report of it", NO_NOTES).await;
    assert!(dashboard.page().evaluate("document.title").await.as_str().is_some_and(|title| title.starts_with("error")));
    // The node reports the outage; the page itself is live.
    assert_eq!(dashboard.text("#live").await, "live");
    for (name, look) in [("nats-away", Look::DESK), ("nats-away-phone", Look::PHONE.dark())] {
        dashboard.page().look(look).await;
        dashboard.assert_fits().await;
        dashboard.picture(name).await;
    }

    b.nats.restart().await;
    dashboard.wait_for("#verdict", "Everything works").await;
    dashboard.wait_for(SUBSCRIPTION, "Active").await;
    dashboard.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn an_unknown_lag_is_not_zero_and_a_missing_author_is_named() {
    let (a, mut b) = replicating_pair().await;
    expect_departures(&mut b);
    b.start().await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for("#verdict", "One problem needs attention").await;
    dashboard.wait_for("#problems", &format!("node {}", &a.rhio.public_key()[..10])).await;
    dashboard.wait_for("#problems", "What to do:").await;
    dashboard.wait_for("#peers", "Not connected").await;
    dashboard.wait_for(SUBSCRIPTION, "Waiting").await;
    assert_eq!(dashboard.text(&format!("{SUBSCRIPTION} [data-slot=lag]")).await, "unknown");
    let label = format!("document.querySelector('{SUBSCRIPTION} .plot.lag svg').getAttribute('aria-label')");
    let label = dashboard.page().evaluate(&label).await;
    assert!(label.as_str().is_some_and(|label| label.ends_with("unknown")), "{label}");
    dashboard.wait_for("[data-tile=behind]", "unknown").await;
    dashboard.picture("author-away").await;
    dashboard.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn an_unreachable_peer_is_one_fault_with_its_name_and_address() {
    let (mut a, mut b) = named_pair("").await;
    b.start().await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for("#problems", "Affects: meters, reports").await;
    dashboard.wait_for("#verdict", "One problem needs attention").await;
    let fault = dashboard.text("#problems").await;
    assert!(fault.contains("hamburg") && fault.matches(&a.rhio.endpoint()).count() == 1, "{fault}");
    assert_eq!(dashboard.page().evaluate(NO_NOTES).await, true);
    let page = dashboard.text("body").await;
    assert!(page.matches("What to do:").count() == 1 && !page.contains(&a.rhio.public_key()[..10]), "{page}");
    for (name, look) in [("peer-away-phone", Look::PHONE), ("peer-away", Look::DESK)] {
        dashboard.page().look(look).await;
        dashboard.assert_fits().await;
        dashboard.picture(name).await;
    }
    // Without a token in the configuration there is a hint instead of buttons.
    dashboard.wait_until_hidden("#subscriptions .actions").await;
    assert!(page.contains("set api.token_file or api.token"), "{page}");

    a.start().await;
    dashboard.wait_for("#verdict", "2 of 2 subscriptions active").await;
    dashboard.wait_for("#verdict", "Everything works").await;
    assert!(!dashboard.text("#subscriptions").await.contains("not connected"));
    dashboard.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn a_node_outage_is_shown_and_clears() {
    let (mut a, mut b) = replicating_pair().await;
    expect_departures(&mut a);
    expect_departures(&mut b);
    start(&mut a, &mut b).await;
    a.publisher(&["s.x"]).await.publish(10).await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for(SUBSCRIPTION, "10 messages").await;

    b.rhio.kill();
    dashboard.wait_for("#verdict", "No response from this node since").await;
    dashboard.wait_for("#live", "not connected").await;
    // The last values stay, marked as stale.
    dashboard.wait_for(SUBSCRIPTION, "10 messages").await;
    dashboard.wait_until("it looks old", "Number(getComputedStyle(document.querySelector('.data')).opacity) < 1").await;
    dashboard.picture("gone").await;

    b.start().await;
    dashboard.page().evaluate("document.querySelector('#retry').click()").await;
    dashboard.wait_for("#verdict", "Everything works").await;
    dashboard.wait_for("#live", "live").await;
    // A new process counts from 0.
    dashboard.wait_for(SUBSCRIPTION, "nothing new since start").await;
    a.publisher(&["s.x"]).await.publish(5).await;
    dashboard.wait_for(SUBSCRIPTION, "5 messages").await;
    dashboard.assert_clean_but_for_silence();
    finish(a, b).await;
}
