//! The verdict claims no more than the page knows.

use common::{expect_departures, finish, replicating_pair, start};
use testkit::Look;

use super::page::Dashboard;

fn set_hidden(is_hidden: bool) -> String {
    format!(
        "Object.defineProperty(document, 'hidden', {{value: {is_hidden}, configurable: true}}) && \
         document.dispatchEvent(new Event('visibilitychange'))"
    )
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn neither_a_hidden_tab_nor_a_paused_subscription_is_shown_as_working() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    dashboard.wait_for("#verdict", "Everything works").await;

    dashboard.page().evaluate(&set_hidden(true)).await;
    dashboard.wait_until("a neutral title", "document.title.startsWith('not updating')").await;
    dashboard.page().evaluate(&set_hidden(false)).await;
    dashboard.wait_until("the verdict in the title", "document.title.startsWith('works')").await;

    b.rhio.cli_ok(&["pause", "S"]).await;
    dashboard.wait_for("#verdict", "not everything replicates").await;
    dashboard.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn an_author_shows_a_subscriber_that_is_down_and_behind() {
    let (mut a, mut b) = replicating_pair().await;
    expect_departures(&mut a);
    let mut publisher = a.publisher(&["s.x"]).await;
    publisher.publish(2).await;
    start(&mut a, &mut b).await;
    a.rhio.cli_ok(&["wait", "S", "--node", &b.rhio.public_key()]).await;
    let dashboard = Dashboard::open(&a, Look::DESK).await;
    dashboard.wait_for("#subscribers", "Up to date").await;
    dashboard.wait_for("#publications [data-slot=lag]", "up to date").await;

    b.rhio.terminate().await;
    publisher.publish(7).await;
    dashboard.wait_for("#verdict", "Running, with 1 subscriber behind").await;
    dashboard.wait_for("#subscribers [data-slot=lag]", "7 messages").await;
    dashboard.wait_for("#subscribers [data-slot=contact]", "s ago").await;
    dashboard.wait_for("#publications [data-slot=lag]", "7 messages").await;
    assert!(!dashboard.text("body").await.to_lowercase().contains("up to date"));
    dashboard.page().look(Look::PHONE).await;
    dashboard.assert_fits().await;
    dashboard.picture("subscriber-behind-phone").await;

    b.start().await;
    dashboard.wait_for("#verdict", "Everything works").await;
    dashboard.assert_clean();
    finish(a, b).await;
}
