//! Decides which subscription a local bucket belongs to when a pattern in `remote_bucket` reaches it too.
//!
//! Such a pattern gains matches by itself, so it gives way to every other author's subscription, whatever their order in
//! the configuration. A bucket that a pattern with `mirror` leaves to one without it is *collected*.

use super::expansion::Expansion;
use super::facts::{Author, Context, Record};
use super::listing::SourceKind;
use super::publish::BUCKETS;
use super::report::{Outcome, Reason};
use crate::settings::patterns::{BUCKET_VARIABLE, NODE_VARIABLE, is_pattern, matches, overlap};
use crate::settings::router::{PeerRef, SubscribeBucket};

/// The subscriptions that patterns have expanded to, as far as that needs no listing.
pub struct Writers {
    /// Those of the entries with an exact `remote_bucket`.
    named: Vec<SubscribeBucket>,
    /// Those that have a stored record.
    recorded: Vec<SubscribeBucket>,
}

impl Writers {
    pub fn new(cx: &Context) -> Self {
        let mut writers = Self { named: Vec::new(), recorded: Vec::new() };
        for template in &cx.configured.subscribe.bucket_patterns {
            for author in cx.authors(&template.author) {
                if !is_pattern(&template.remote_bucket) {
                    writers.named.push(instantiate(template, author, &template.remote_bucket));
                    continue;
                }
                let is_running = |record: &&Record| {
                    record.kind == SourceKind::Bucket
                        && record.author == author.key
                        && !record.is_gone
                        && selects(template, author, &record.source.name)
                };
                let running = cx.facts.records.values().filter(is_running);
                writers.recorded.extend(running.map(|record| instantiate(template, author, &record.source.name)));
            }
        }
        writers
    }

    /// Whether a match of a pattern in `remote_bucket` has to leave its keys to another author's subscription.
    pub fn displace(&self, cx: &Context, entry: &SubscribeBucket, is_new: bool) -> bool {
        let conflicts = |other: &SubscribeBucket| shares_keys(entry, other) && has_other_author(cx, entry, other);
        is_reserved(cx, entry) || self.named.iter().any(conflicts) || is_new && self.recorded.iter().any(conflicts)
    }
}

/// Takes the collected buckets out of the publishing patterns. The other site would mirror them without the collected
/// objects, and take that for a complete standby.
pub fn withhold_collected(cx: &Context, expansion: &mut Expansion) {
    let subscribed = &expansion.entries.subscribe.s3_buckets;
    let reports = expansion.reports.iter_mut().filter(|report| report.section == BUCKETS);
    for found in reports.flat_map(|report| &mut report.matches) {
        let published = &mut expansion.entries.publish.s3_buckets;
        let has_own_entry = cx.configured.publish.s3_buckets.iter().any(|entry| entry.bucket == found.source);
        if !has_own_entry && is_collected(cx, subscribed, &found.source) {
            published.retain(|entry| entry.bucket != found.source);
            found.outcome = Outcome::Skipped(Reason::Collected);
        }
    }
}

fn is_collected(cx: &Context, subscribed: &[SubscribeBucket], bucket: &str) -> bool {
    let writers: Vec<_> = subscribed.iter().filter(|entry| entry.local_bucket.as_deref() == Some(bucket)).collect();
    if writers.iter().any(|entry| entry.mirror) {
        return false;
    }
    let gives_way = |template: &SubscribeBucket, author: Author| {
        let mut entry = instantiate(template, author, &template.remote_bucket);
        let reaches = entry.local_bucket.replace(bucket.to_owned()).is_some_and(|pattern| matches(&pattern, bucket));
        let conflicts = |other: &&SubscribeBucket| shares_keys(&entry, other) && has_other_author(cx, &entry, other);
        reaches && (is_reserved(cx, &entry) || writers.iter().any(conflicts))
    };
    let mut mirrors =
        cx.configured.subscribe.bucket_patterns.iter().filter(|it| it.mirror && is_pattern(&it.remote_bucket));
    mirrors.any(|template| cx.authors(&template.author).into_iter().any(|author| gives_way(template, author)))
}

/// Whether a subscription with `mirror` would get keys into which an entry collects from nodes that have yet to join, or
/// have left. It would publish their copies as this node's own.
fn is_reserved(cx: &Context, entry: &SubscribeBucket) -> bool {
    let Some((bucket, scope)) = entry.destination().filter(|_| entry.mirror) else { return false };
    let mut collectors = cx.configured.subscribe.bucket_patterns.iter().filter(|template| !template.mirror);
    collectors.any(|template| {
        // Otherwise its buckets are known only once it has matches.
        let names_buckets = |local: &String| !local.contains(BUCKET_VARIABLE);
        let Some((local, keys)) = template.destination().filter(|(local, _)| names_buckets(local)) else {
            return false;
        };
        let nodes = template.author.to_string();
        let widen = |text: &str| text.replace(BUCKET_VARIABLE, "*").replace(NODE_VARIABLE, &nodes);
        let local = widen(&local);
        local != "*"
            && matches(&local, &bucket)
            && overlap(&format!("{}*", widen(&keys)), &format!("{scope}*"))
            && has_other_author(cx, entry, template)
    })
}

pub fn has_other_author(cx: &Context, one: &SubscribeBucket, other: &SubscribeBucket) -> bool {
    one.author.resolve(cx.nodes) != other.author.resolve(cx.nodes)
}

pub fn selects(template: &SubscribeBucket, author: Author, bucket: &str) -> bool {
    matches(&template.remote_bucket.replace(NODE_VARIABLE, &author.title()), bucket)
}

/// The template's subscription to one bucket of one author. It still has the template's name.
pub fn instantiate(template: &SubscribeBucket, author: Author, bucket: &str) -> SubscribeBucket {
    // A variable without its pattern is literal text.
    let node = if is_pattern(&template.author.to_string()) { author.title() } else { NODE_VARIABLE.to_owned() };
    let remote_bucket = bucket.replace(NODE_VARIABLE, &node);
    let matched = if is_pattern(&template.remote_bucket) { remote_bucket.as_str() } else { BUCKET_VARIABLE };
    let replace = |text: &String| text.replace(NODE_VARIABLE, &node).replace(BUCKET_VARIABLE, matched);
    SubscribeBucket {
        local_bucket: template.local_bucket.as_ref().map(replace),
        prefix: replace(&template.prefix),
        local_prefix: replace(&template.local_prefix),
        backup_prefix: template.backup_prefix.as_ref().map(replace),
        remote_bucket,
        author: PeerRef::Key(author.key),
        ..template.clone()
    }
}

/// Whether the keys of one subscription overlap the keys or backups of the other.
pub fn shares_keys(one: &SubscribeBucket, other: &SubscribeBucket) -> bool {
    let scope = |entry: &SubscribeBucket| format!("{}{}", entry.local_prefix, entry.prefix);
    let reaches = |entry: &SubscribeBucket, keys: String| {
        let overlaps = |prefix: &String| prefix.starts_with(&keys) || keys.starts_with(prefix);
        overlaps(&scope(entry)) || entry.backup_prefix.as_ref().is_some_and(overlaps)
    };
    one.local_bucket == other.local_bucket && (reaches(one, scope(other)) || reaches(other, scope(one)))
}
