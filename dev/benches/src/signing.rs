//! What an app's own signature costs: signing and verifying on one core, and publishing signed messages beside plain ones.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use bytes::Bytes;
use rhio_client::{Message, Publisher};
use rhio_core::headers;
use rhio_core::signed::{HEADER, MessageRef, sign, verify_block};
use serde_json::json;
use testkit::{NatsOptions, NatsServer, create_stream};

use crate::load::{FILTER, Load, SIZE, Shape};
use crate::options::Side;
use crate::report::Report;
use crate::usage::settle;

const SUBJECT: &str = "bench.p0.signed";
/// Messages per batch. Each has its own acknowledgement.
const TOGETHER: usize = 256;
const MESSAGES: usize = 50_000;

/// Measures it.
pub async fn run(report: &mut Report) -> anyhow::Result<()> {
    let folder = tempfile::tempdir().context("a folder for the key")?;
    let key = rhio_client::key(folder.path().join("key.txt"))?;
    let payload = Bytes::from(vec![b'x'; SIZE]);
    settle().await;
    let (begun, mut head, mut signed) = (Instant::now(), None, Vec::with_capacity(MESSAGES));
    for _ in 0..MESSAGES {
        let content = MessageRef { subject: SUBJECT.as_bytes(), headers: &[], payload: &payload };
        let time = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64);
        let signature = sign(key.signing_key(), &content, head, time)?;
        head = Some(signature.head);
        signed.push(headers::block([(HEADER, &*signature.value)]));
    }
    report.add("sign", Side::Rhio, rate(MESSAGES, begun.elapsed()));
    let begun = Instant::now();
    for block in &signed {
        verify_block(SUBJECT.as_bytes(), block, &payload)?.context("it is signed")?;
    }
    report.add("verify", Side::Rhio, rate(MESSAGES, begun.elapsed()));

    let server = NatsServer::try_start(NatsOptions::new()).await?;
    let client = server.client().await;
    create_stream(&client, "BENCH", &[FILTER], json!({})).await?;
    settle().await;
    let begun = Instant::now();
    Load::new(client.clone(), Shape::default()).publish(MESSAGES as u64).await?;
    report.add("publish_signed", Side::Source, rate(MESSAGES, begun.elapsed()));
    let nats = rhio_client::nats(&server.address()).map_err(anyhow::Error::msg)?;
    let publisher = Publisher::connect(nats, &key, Some(folder.path().join("state"))).await?;
    let messages = vec![Message::new(SUBJECT, payload); TOGETHER];
    settle().await;
    let begun = Instant::now();
    for _ in 0..MESSAGES / TOGETHER {
        for result in publisher.publish_all(&messages).await {
            result?;
        }
    }
    report.add("publish_signed", Side::Rhio, rate(MESSAGES / TOGETHER * TOGETHER, begun.elapsed()));
    Ok(())
}

fn rate(count: usize, took: Duration) -> f64 {
    count as f64 / took.as_secs_f64()
}
