//! Batches of JSON Lines, over HTTP and NATS.

use common::SOON;
use serde_json::{Value, json};
use testkit::eventually;

use crate::collections::sites::{finish, sharing};

fn lines(numbers: std::ops::Range<u32>, round: u32) -> String {
    numbers
        .map(|number| {
            json!({"id": format!("e{number}"), "properties": {format!("round{round}"): number}}).to_string() + "\n"
        })
        .collect()
}

#[tokio::test]
async fn bad_lines_are_numbered_and_a_repetition_changes_nothing() {
    let schema = json!({"properties": {"age": {"type": "integer"}}});
    let [a, b] = sharing(["a", "b"], json!({"name": "c", "schema": schema})).await;
    let too_long = json!({"id": "long", "properties": {"text": "x".repeat(70_000)}}).to_string();
    let body = [
        "\u{feff}{\"id\": \"ada\", \"properties\": {\"age\": 36}}",
        "",
        r#"{"id": "bob", "properties": {"age": "old"}}"#,
        r#"{"id": "eve""#,
        r#"{"properties": {}}"#,
        r#"{"id": "sim", "properties": {"sim": 89490200001234567891}}"#,
        &too_long,
        r#"{"id": "ann", "properties": {}, "version": "ignored"}"#,
    ]
    .join("\r\n");
    let result = a.batch("c", body.clone()).await.json();
    let errors = result["errors"].as_array().unwrap().iter();
    let errors: Vec<_> = errors.map(|error| json!([error["line"], error["status"], error["path"]])).collect();
    let expected = json!([
        [3, 422, "/properties/age"],
        [4, 400, null],
        [5, 400, "/id"],
        [6, 422, "/properties/sim"],
        [7, 413, null]
    ]);
    assert_eq!((json!(errors), &result["written"], &result["failed"]), (expected, &json!(2), &json!(5)));
    b.wait_for("/collections/c/ids", |page| page["ids"] == json!(["ada", "ann"])).await;

    let reply = b.client().await.request("rhio.collections.c.batch", body.into()).await.unwrap();
    let repeated: Value = serde_json::from_slice(&reply.payload).unwrap();
    assert_eq!((&repeated["written"], &repeated["unchanged"]), (&json!(0), &json!(2)));
    assert_eq!(repeated["errors"], result["errors"]);
    assert_eq!(b.get("/collections/c/deltas/count").await["count"], 2);
    assert_eq!(a.batch("missing", String::new()).await.status, 404);
    finish([a, b]).await;
}

/// More entities than the cache holds, so that writes depend on the knowledge of which ones are new.
#[tokio::test]
async fn existing_entities_are_found_among_new_ones_also_after_a_restart() {
    let [mut a] = sharing(["a"], json!({"name": "c"})).await;
    let write = async |site: &crate::collections::sites::Site, numbers: std::ops::Range<u32>, round| {
        let mut written = 0;
        for first in numbers.clone().step_by(1000) {
            let result = site.batch("c", lines(first..numbers.end.min(first + 1000), round)).await;
            written += result.json()["written"].as_u64().unwrap_or_else(|| panic!("{}", result.body));
        }
        written
    };
    assert_eq!(write(&a, 0..8000, 1).await, 8000);
    assert_eq!(write(&a, 0..1000, 1).await, 0);
    a.rhio.kill();
    a.start().await;
    assert_eq!(write(&a, 8000..11_000, 1).await, 3000);
    assert_eq!(write(&a, 1000..2000, 1).await, 0);
    assert_eq!(write(&a, 2000..2001, 2).await, 1);
    assert_eq!(a.get("/collections/c/entities/e2000").await["properties"], json!({"round2": 2000}));
    eventually!(SOON, "the history to be measured", {
        let status = a.status().await["collections"][0].clone();
        if status["entities"] == 11_000 && status["history_subjects"] == 11_000 { Ok(()) } else { Err(status) }
    });
    finish([a]).await;
}
