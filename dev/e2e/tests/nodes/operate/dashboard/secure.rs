//! The dashboard over TLS, with `api.require_token`.

use testkit::login::Certificates;
use testkit::{Look, eventually};

use super::commands::enter_token;
use super::page::Dashboard;
use crate::operate::cli::out;
use crate::operate::secure::{TOKEN, https_url, secured, set_token};
use common::SOON;
use common::buckets::put;

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn it_signs_in_over_tls_and_again_after_a_rotation() {
    let certificates = Certificates::new();
    let mut a = secured(Some(&certificates)).await;
    put(&a, "payroll", "march.csv", "1,2").await;
    a.start().await;
    eventually!(SOON, "the catalog", out(&a.rhio.cli(&["ls", "self/payroll"]).await).contains("march.csv"));

    let dashboard = Dashboard::load(&https_url(&a.rhio), Look::DESK, "").await;
    dashboard.wait_for("#verdict", "requires its API token").await;
    enter_token(&dashboard, "wrong").await;
    dashboard.wait_for("#token-error", "refused").await;
    assert!(!dashboard.text("body").await.contains("payroll"));
    enter_token(&dashboard, TOKEN).await;
    dashboard.wait_for("#live", "live").await;
    dashboard.page().click("#objects [data-slot=start]").await;
    dashboard.wait_for("#objects", "/payroll").await;
    dashboard.page().click("#objects [data-slot=open]").await;
    dashboard.wait_for("#objects", "march.csv").await;

    dashboard.page().reload().await;
    dashboard.wait_for("#live", "live").await;
    set_token(&a, "next");
    enter_token(&dashboard, "next").await;
    dashboard.wait_for("#live", "live").await;
    assert!(dashboard.page().requests().iter().all(|url| !url.contains(TOKEN)));
    dashboard.assert_clean_but_for("401");
    a.rhio.finish().await;
}
