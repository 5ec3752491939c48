//! Derives the settings of a forced promotion: the source's, without those that cannot move or would lose messages.

use std::sync::atomic::{AtomicBool, Ordering};

use rhio_core::mirrors::content::upstream_position;
use rhio_nats::mirror::contents;
use rhio_nats::mirror::stream::{Config, Description};

use super::rules::{self, UnsupportedSetting};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::settings::{self, Overrides};
use crate::subscriber::local;

/// How many of a stream's last sequences are searched first for a sourced message, and the factor by which that grows.
const FIRST_WINDOW: u64 = 256;
const WINDOW_GROWTH: u64 = 16;
const AHEAD: UnsupportedSetting = UnsupportedSetting {
    setting: "sources",
    reason: "it is ahead of an upstream stream here, so NATS would skip that stream's next messages",
};

/// Also returns a note on each setting that differs from the source's.
pub async fn config(
    cx: &Context,
    mirror: Option<&Mirror>,
    source: &Description,
    local: &Description,
) -> Result<(Config, Vec<String>), Error> {
    let mut unsupported_settings = rules::unsupported_settings(source, cx.client.inbox_prefix());
    if source.can_resume_sources() && is_ahead_of_upstream(cx, source, local).await? {
        unsupported_settings.push(AHEAD);
    }
    let mut notes: Vec<_> =
        unsupported_settings.iter().map(|it| format!("it has no '{}' here: {}", it.setting, it.reason)).collect();
    let overrides = mirror.map_or_else(Overrides::new, |mirror| mirror.overrides.clone());
    let mut config = rules::promoted(source, local, &overrides, &unsupported_settings);
    if mirror.is_some_and(|mirror| mirror.has_stored_hold.load(Ordering::Relaxed)) {
        settings::keep_limits(&mut config, local);
        notes.push("it has messages that the source had removed, and keeps the mirror's limits".to_owned());
    }
    if source.text("retention") == "interest" && local.state.messages > 0 && !mirror.is_some_and(has_every_consumer) {
        config.insert("retention".to_owned(), "limits".into());
        notes.push("it has 'limits' retention, because a consumer that is not here may need its messages".to_owned());
    }
    if config.get("allow_msg_schedules").is_some_and(|is_allowed| *is_allowed == true) {
        notes.push("its schedules may not fire until they are published again".to_owned());
    }
    Ok((config, notes))
}

/// Whether each of the source's durable consumers is known to have a copy.
fn has_every_consumer(mirror: &Mirror) -> bool {
    let followed = mirror.followed_consumers();
    let is_selected = mirror.last_report().is_some_and(|report| report.consumers.left_out(&mirror.consumers) == 0);
    is_selected && !followed.is_empty() && followed.iter().all(|consumer| consumer.next_sequence.is_some())
}

/// Whether a mirror has a message from one of its `sources` that the mirror of that has not got. Each is fed by itself.
async fn is_ahead_of_upstream(cx: &Context, source: &Description, local: &Description) -> Result<bool, Error> {
    for name in source.list("sources").iter().filter_map(|upstream| upstream["name"].as_str()) {
        let end = local::find(cx, name).await?.map_or(0, |upstream| upstream.state.last);
        let has_seen = AtomicBool::new(false);
        let is_ahead = |block: &[u8]| {
            let position = upstream_position(block).filter(|(upstream, _)| *upstream == name);
            has_seen.fetch_or(position.is_some(), Ordering::Relaxed);
            position.is_some_and(|(_, seq)| seq > end)
        };
        let mut window = FIRST_WINDOW;
        loop {
            let from = local.state.last.saturating_sub(window).max(1);
            if contents::find_by_headers(&cx.client, local.text("name"), from, &is_ahead).await?.is_some() {
                return Ok(true);
            }
            if has_seen.load(Ordering::Relaxed) || from <= local.state.first.max(1) {
                break;
            }
            window = window.saturating_mul(WINDOW_GROWTH);
        }
    }
    Ok(false)
}
