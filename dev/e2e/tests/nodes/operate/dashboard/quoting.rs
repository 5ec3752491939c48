//! The page quotes suggested commands as the daemon does.

use rhio_core::shell::operand;
use serde_json::json;
use testkit::Look;

use super::healthy::idle;
use super::page::Dashboard;
use crate::operate::quoting::VALUES;

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn the_page_and_the_daemon_quote_alike() {
    let mut cluster = idle().await;
    cluster.start().await;
    let dashboard = Dashboard::open(&cluster, Look::DESK).await;
    let quoted = dashboard.page().evaluate(&format!("{}.map(shellOperand)", json!(VALUES))).await;
    assert_eq!(quoted, json!(VALUES.iter().map(operand).collect::<Vec<_>>()));
    dashboard.assert_clean();
    cluster.rhio.finish().await;
}
