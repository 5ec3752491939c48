//! `network.compression: auto` on a slow link.

use common::buckets::{put, wait_for_object};
use testkit::sensors::{Format, readings};
use testkit::wan::{Line, Wan};

use super::pair_with_buckets;

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn objects_are_compressed_from_the_first_transfer_on() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair_with_buckets(&wan).await;
    wan.set_all(Line::new(25, 100_000_000));
    let first = readings(Format::Csv, 1, 200_000);
    put(&a, "out", "first", first.clone()).await;
    common::start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "first", &first).await;
    let saved = b.rhio.get("/api/v1/peers").await.json()[0]["saved_bytes"]["compression"].as_u64();
    assert!(saved > Some(150_000), "{saved:?}");

    let (csv, before) = (readings(Format::Csv, 2, 18 << 20), wan.carried(0, 1).bytes);
    put(&a, "out", "csv", csv.clone()).await;
    wait_for_object(&b, "inbox", "csv", &csv).await;
    let share = (wan.carried(0, 1).bytes - before) as f64 / csv.len() as f64;
    println!("{share:.3} of the size on the wire");
    assert!(share <= 0.35, "{share}");
    common::finish(a, b).await;
}
