//! Orders streams by how NATS copies messages between them. No IO.

use rhio_core::subject::Filter;
use rhio_nats::jetstream::settings::republished;
use rhio_nats::mirror::stream::Config;
use serde_json::Value;

struct Links<'a> {
    name: Option<&'a Value>,
    subjects: Vec<Filter>,
    republished: Option<Filter>,
    sources: Vec<&'a Value>,
}

impl<'a> Links<'a> {
    fn of(config: &'a Config) -> Self {
        let sources = list(config, "sources").map(|source| &source["name"]).collect();
        Self { name: config.get("name"), subjects: subjects(config), republished: republished(config), sources }
    }

    fn feeds(&self, other: &Self) -> bool {
        self.name.is_some_and(|name| other.sources.contains(&name))
            || self.republished.as_ref().is_some_and(|target| other.subjects.iter().any(|it| it.overlaps(target)))
    }
}

fn list<'a>(config: &'a Config, key: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    config.get(key).and_then(Value::as_array).into_iter().flatten()
}

pub fn subjects(config: &Config) -> Vec<Filter> {
    list(config, "subjects").filter_map(|subject| Filter::parse(subject.as_str()?).ok()).collect()
}

/// Groups the items so that a stream comes after all that feed it. The streams of a cycle share a group.
pub fn upstream_first<'a, T>(items: impl Iterator<Item = (T, &'a Config)>) -> Vec<Vec<T>> {
    let mut rest: Vec<(T, Links<'_>)> = items.map(|(item, config)| (item, Links::of(config))).collect();
    let mut groups = Vec::new();
    while !rest.is_empty() {
        let is_fed: Vec<bool> = rest.iter().map(|(_, it)| rest.iter().any(|(_, other)| other.feeds(it))).collect();
        let is_cycle = !is_fed.contains(&false);
        let mut flags = is_fed.into_iter();
        groups.push(rest.extract_if(.., |_| flags.next() == Some(false) || is_cycle).map(|(item, _)| item).collect());
    }
    groups
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stream_comes_after_those_that_feed_it() {
        let configs = [
            json!({"name": "sourced", "sources": [{"name": "target"}]}),
            json!({"name": "target", "subjects": ["t.*"]}),
            json!({"name": "first", "subjects": ["f.*"], "republish": {"dest": "t.{{wildcard(1)}}"}}),
            json!({"name": "x", "sources": [{"name": "y"}]}),
            json!({"name": "y", "sources": [{"name": "x"}]}),
        ];
        let groups = upstream_first(configs.iter().map(|it| (it["name"].as_str().unwrap(), it.as_object().unwrap())));
        assert_eq!(groups, [&["first"][..], &["target"], &["sourced"], &["x", "y"]]);
    }
}
