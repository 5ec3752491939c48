//! A large pattern is folded, and shows what it leaves out.

use common::{finish, start};
use testkit::{Cluster, Look};

use super::page::Dashboard;

async fn wait_for_rows(dashboard: &Dashboard, rows: usize) {
    let expression = format!("document.querySelectorAll('#subscriptions tbody:not([hidden])').length === {rows}");
    dashboard.wait_until(&format!("{rows} rows"), &expression).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn a_large_pattern_lists_only_what_needs_attention() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    testkit::link(&mut a, &mut b);
    for index in 0..15 {
        a.create_stream(&format!("S{index}"), &[&format!("s{index}")]).await;
    }
    a.create_stream("RESERVED", &["rhio.reserved"]).await;
    let entry = format!("{{ name: all, public_key: '{}', match: '*' }}", a.rhio.public_key());
    a.rhio.rewrite_config(|config| config.extra = "publish: { streams: [{ match: '*' }] }".to_owned());
    b.rhio.rewrite_config(|config| config.extra = format!("subscribe: {{ streams: [{entry}] }}"));
    b.rhio.allow_event("pattern-refused");
    common::expect_restarts(&mut b);
    start(&mut a, &mut b).await;
    let dashboard = Dashboard::open(&b, Look::DESK).await;
    for text in ["15 matched, 1 refused", "15 active", "RESERVED"] {
        dashboard.wait_for("#patterns", text).await;
    }
    wait_for_rows(&dashboard, 0).await;
    b.rhio.cli_ok(&["pause", "all:S7"]).await;
    dashboard.wait_for("#subscriptions", "all:S7").await;
    dashboard.picture("patterns").await;
    for rows in [15, 1] {
        dashboard.page().click("#subscriptions [data-slot=all]").await;
        wait_for_rows(&dashboard, rows).await;
        for look in [Look::PHONE, Look::DESK] {
            dashboard.page().look(look).await;
            let short =
                "[...document.querySelectorAll('#subscriptions .quiet')].every((row) => row.offsetHeight <= 50)";
            dashboard.wait_until("one line for each healthy entry", short).await;
            dashboard.picture(&format!("patterns-{rows}-{}", look.width)).await;
        }
    }
    dashboard.page().click("#subscriptions [data-slot=filter]").await;
    dashboard.page().type_text("all:S1").await;
    wait_for_rows(&dashboard, 6).await;
    dashboard.page().look(Look::PHONE).await;
    dashboard.picture("patterns-phone").await;
    dashboard.assert_fits().await;
    dashboard.assert_clean();
    finish(a, b).await;
}
