//! Expands the entries of `subscribe.s3_buckets` whose `node` or `remote_bucket` is a pattern.

use super::destinations::{Writers, has_other_author, instantiate, selects, shares_keys};
use super::expansion::Expansion;
use super::facts::{Author, Context, Input};
use super::listing::SourceKind;
use super::report::{Outcome, Reason, Report};
use crate::settings::patterns::{BUCKET_VARIABLE, NODE_VARIABLE, is_bucket_name, is_pattern, matches};
use crate::settings::router::SubscribeBucket;

/// The most buckets that one entry replicates, and the most that it remembers as gone.
const MAX_BUCKETS: usize = 1000;

pub fn expand(cx: &Context, expansion: &mut Expansion) {
    // Also has the subscriptions that wait for their record to be stored.
    let mut accepted = cx.configured.subscribe.s3_buckets.clone();
    let writers = Writers::new(cx);
    for template in &cx.configured.subscribe.bucket_patterns {
        let SubscribeBucket { name, remote_bucket, author, .. } = template;
        let report = Report::new("subscribe.s3_buckets", name.as_deref(), remote_bucket, Some(author));
        let mut planner = Planner { cx, template, report, accepted: &mut accepted, count: 0 };
        if is_pattern(remote_bucket) {
            planner.expand_listed(&writers, expansion);
        } else {
            planner.expand_named(expansion);
        }
        expansion.reports.push(planner.report);
    }
}

struct Planner<'a> {
    cx: &'a Context<'a>,
    template: &'a SubscribeBucket,
    report: Report,
    accepted: &'a mut Vec<SubscribeBucket>,
    count: usize,
}

impl Planner<'_> {
    /// One bucket of each node. That needs no listing, so it works with every release.
    fn expand_named(&mut self, expansion: &mut Expansion) {
        for author in self.cx.authors(&self.template.author) {
            let entry = self.instantiate(author, &self.template.remote_bucket);
            let admitted = self.admit(&entry);
            self.report.add(Some(author), &entry.remote_bucket, admitted.clone().err().unwrap_or(Outcome::Matched));
            expansion.entries.subscribe.s3_buckets.extend(admitted.ok().map(|()| entry));
        }
    }

    fn expand_listed(&mut self, writers: &Writers, expansion: &mut Expansion) {
        let Self { cx, template, .. } = *self;
        self.report.missing.extend(cx.missing_listings(&template.author, SourceKind::Bucket));
        for author in cx.authors(&template.author) {
            expansion.authors.insert(author.key);
            self.report.listings.push((author.key, SourceKind::Bucket));
            let pattern = template.remote_bucket.replace(NODE_VARIABLE, &author.title());
            self.report.missing.extend(cx.missing_access(author, SourceKind::Bucket, &pattern));
            for omission in cx.omissions(author, SourceKind::Bucket).iter().filter(|it| matches(&pattern, &it.name)) {
                self.report.add(Some(author), &omission.name, Outcome::Skipped(Reason::Omitted(omission.cause)));
            }
        }
        // Only a node that publishes by pattern lists its buckets. It must know which of them it creates as copies.
        let unlisted = expansion.unlisted.get(&Input::Buckets).cloned();
        self.report.missing.extend(unlisted.clone());
        let mut gone = 0;
        for (author, mut record) in cx.sources(&template.author, SourceKind::Bucket, |_| true) {
            let id = record.id();
            let stored = cx.facts.records.get(&id);
            if !selects(template, author, &id.name) || stored.is_none() && unlisted.is_some() {
                continue;
            }
            let mut entry = self.instantiate(author, &id.name);
            let local = entry.local_bucket.as_ref();
            let is_missing = local.zip(cx.facts.buckets.as_ref()).is_some_and(|(name, all)| !all.contains(name));
            expansion
                .bucket_origins
                .extend(local.filter(|_| record.is_created).map(|name| (name.clone(), record.origin())));
            if record.is_gone {
                if !is_missing && gone < MAX_BUCKETS {
                    gone += 1;
                    self.report.add(Some(author), &id.name, Outcome::Gone);
                    expansion.retired_buckets.push(entry);
                    expansion.records.insert(id, record);
                }
                continue;
            }
            // Creating a bucket from a copy could bring back a deleted original. Under a new name, it could go on
            // without end between sites that subscribe to each other.
            let is_per_source = template.local_bucket.as_ref().is_some_and(|name| name.contains(BUCKET_VARIABLE));
            let may_loop = is_per_source
                && !cx.configured.publish.bucket_patterns.is_empty()
                && record.source.copy_of.is_some_and(|origin| origin == cx.me || local != Some(&id.name));
            record.is_created |= is_missing && is_per_source;
            entry.create &= !may_loop;
            let is_new = stored.is_none_or(|stored| stored.is_gone);
            let admitted = match &entry.local_bucket {
                _ if may_loop && is_missing => Err(Outcome::Skipped(Reason::Copy)),
                Some(bucket) if writers.displace(cx, &entry, is_new) => {
                    Err(Outcome::Refused(Reason::Conflict(bucket.clone())))
                }
                _ => self.admit(&entry),
            };
            if let Err(outcome) = admitted {
                self.report.add(Some(author), &id.name, outcome);
                continue;
            }
            if stored.is_some() {
                self.report.add(Some(author), &id.name, Outcome::Matched);
                expansion.entries.subscribe.s3_buckets.push(entry);
            } else {
                self.report.missing.insert(Input::Records);
            }
            expansion.records.insert(id, record);
        }
    }

    fn instantiate(&self, author: Author, bucket: &str) -> SubscribeBucket {
        SubscribeBucket {
            name: Some(self.report.label(Some(author), bucket)),
            pattern: Some(self.report.name.clone()),
            ..instantiate(self.template, author, bucket)
        }
    }

    /// Applies the rules that the configuration enforces between listed entries, and the limit.
    fn admit(&mut self, entry: &SubscribeBucket) -> Result<(), Outcome> {
        if let Some(name) = entry.local_bucket.iter().chain([&entry.remote_bucket]).find(|name| !is_bucket_name(name)) {
            return Err(Outcome::Refused(Reason::Invalid(name.clone())));
        }
        for other in self.accepted.iter().filter(|other| shares_keys(entry, other)) {
            if !has_other_author(self.cx, entry, other) && other.remote_bucket == entry.remote_bucket {
                return Err(Outcome::Skipped(Reason::OtherEntry));
            }
            if let Some(bucket) = &entry.local_bucket {
                return Err(Outcome::Refused(Reason::Conflict(bucket.clone())));
            }
        }
        if self.count >= MAX_BUCKETS {
            return Err(Outcome::Refused(Reason::Limit(MAX_BUCKETS, "buckets for one entry")));
        }
        self.count += 1;
        self.accepted.push(entry.clone());
        Ok(())
    }
}
