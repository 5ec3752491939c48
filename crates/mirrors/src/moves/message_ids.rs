//! Tells whether a promoted stream would store a producer's retry again.
//!
//! NATS has no request that gives a stream a `Nats-Msg-Id` without using up a sequence. Waiting for the duplicate window
//! to pass would not help: the retry is then stored all the same.

use rhio_core::headers;
use rhio_nats::mirror::contents;
use rhio_nats::mirror::stream::Description;
use rhio_replication::runtime::clock::now_nanos;

use crate::context::Context;
use crate::error::Error;

/// How many of a stream's last sequences show whether its producers set ids.
const SAMPLE: u64 = 256;

pub async fn note(cx: &Context, source: &Description, local: &Description) -> Result<Option<String>, Error> {
    let Some(window) = source.limit("duplicate_window") else { return Ok(None) };
    let Some(lost) = untracked(source, local) else { return Ok(None) };
    let name = local.text("name");
    let newest = contents::last_up_to(&cx.client, name, local.state.last).await?;
    let Some(newest) = newest.filter(|it| it.time.saturating_add(window) > now_nanos()) else { return Ok(None) };
    let has_id = |block: &[u8]| headers::get(block, "Nats-Msg-Id").is_some();
    let found = contents::find_by_headers(&cx.client, name, newest.seq.0.saturating_sub(SAMPLE), has_id).await?;
    Ok(found.map(|_| format!("NATS may store a producer's retry of {lost} again")))
}

/// The messages whose ids the mirror may lack. A cluster removes the duplicate window from every mirror.
fn untracked(source: &Description, local: &Description) -> Option<&'static str> {
    match local.limit("duplicate_window") {
        None => Some("a message from before the move"),
        Some(_) => (source.text("retention") != "limits").then_some("a finished job"),
    }
}
