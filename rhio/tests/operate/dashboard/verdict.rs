//! The verdict claims no more than the page knows.

use common::{finish, replicating_pair, start};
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
