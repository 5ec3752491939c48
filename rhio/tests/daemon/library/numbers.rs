//! The page formats numbers as `rhio status` does.

use common::SOON;
use rhio::cli::render::numbers;
use serde_json::json;
use testkit::{Chromium, Cluster, Look, eventually};

/// Values at and around each unit and rounding boundary, exact ties included.
fn values() -> Vec<f64> {
    let mantissas = [0.0, 0.04, 0.25, 0.35, 0.75, 1.0, 1.25, 2.5, 9.94, 9.95, 10.5, 11.5, 23.99, 59.9, 999.5, 1023.5];
    let binary = (1..=4).map(|power| 1024_f64.powi(power));
    let scales = [0.001, 1.0, 60.0, 1000.0, 3600.0, 86_400.0, 1e6].into_iter().chain(binary);
    let products = scales.flat_map(|scale| mantissas.map(|mantissa| mantissa * scale));
    products.flat_map(|value| [value, value + 1.0, (value - 1.0).max(0.0)]).collect()
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn the_page_and_the_command_line_format_numbers_alike() {
    let mut cluster = Cluster::new("idle").await;
    cluster.rhio.allow_event("config_empty");
    cluster.start().await;
    let chromium = Chromium::start().await;
    let page = chromium.open_with(&format!("{}/", cluster.rhio.http_url()), Look::DESK, "").await;
    eventually!(SOON, "the page to be live", page.text("#live").await.is_some_and(|text| text.trim() == "live"));
    let compare = async |function: &str, of_cli: fn(f64) -> String| {
        let of_page = page.evaluate(&format!("{}.map((n) => {function})", json!(values()))).await;
        for (index, value) in values().into_iter().enumerate() {
            assert_eq!(of_page[index], of_cli(value), "{function} of {value}");
        }
    };
    compare("count(Math.floor(n))", |n| numbers::count(n as u64)).await;
    compare("many(Math.floor(n), 'message', 'messages')", |n| numbers::counted(n as u64, "message")).await;
    compare("bytes(Math.floor(n))", |n| numbers::bytes(n as u64)).await;
    compare("duration(n)", numbers::duration).await;
    compare("roundTrip(n)", numbers::round_trip).await;
    compare("perSecond(n)", numbers::rate).await;
    assert_eq!(page.errors(), Vec::<String>::new());
    cluster.rhio.finish().await;
}
