//! A collection's configuration, and the definition that follows from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_crdt::{Definition, Resolver, Schema};

/// A node whose deltas count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its label at this site.
    pub name: String,
    /// `None` while the name is unresolved.
    pub key: Option<PublicKey>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spec {
    pub name: String,
    /// This node's label.
    pub node_name: String,
    /// The members. This node is one, whether listed or not.
    pub members: Vec<Member>,
    /// Nodes whose deltas count, but with which nothing is replicated.
    pub former_members: Vec<Member>,
    /// The schema of an entity's properties.
    pub schema: Option<Schema>,
    /// By property. The default is `lww`.
    pub resolvers: BTreeMap<String, Resolver>,
}

impl Spec {
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// A spec whose unresolved names have the keys that they had last. Such a key keeps stored deltas valid, and
/// grants no access.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Resolved {
    pub(crate) spec: Spec,
    /// This node first.
    pub(crate) members: Vec<Member>,
    pub(crate) former_members: Vec<Member>,
    pub(crate) definition: Arc<Definition>,
}

impl Resolved {
    pub(crate) fn new(spec: Spec, node: PublicKey, remembered: &BTreeMap<String, PublicKey>) -> Self {
        let fill = |member: &Member| Member {
            name: member.name.clone(),
            key: member.key.or_else(|| remembered.get(&member.name).copied()),
        };
        let mut members = vec![Member { name: spec.node_name.clone(), key: Some(node) }];
        for member in spec.members.iter().map(fill) {
            if member.key.is_none() || members.iter().all(|listed| listed.key != member.key) {
                members.push(member);
            }
        }
        let former_members: Vec<_> = spec.former_members.iter().map(fill).collect();
        let definition = Arc::new(Definition {
            name: spec.name.clone(),
            members: members.iter().chain(&former_members).filter_map(|member| member.key).collect(),
            schema: spec.schema.clone(),
            resolvers: spec.resolvers.clone(),
        });
        Self { spec, members, former_members, definition }
    }

    /// Members, then former members.
    pub(crate) fn authors(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().chain(&self.former_members)
    }

    /// The keys of the other members, without former ones.
    pub(crate) fn other_keys(&self) -> Vec<PublicKey> {
        self.members.iter().skip(1).filter_map(|member| member.key).collect()
    }

    /// The keys of members whose names no longer resolve, unless the spec lists them in another way.
    pub(crate) fn revoked(&self) -> Vec<PublicKey> {
        let listed = || self.spec.members.iter().chain(&self.spec.former_members);
        self.other_keys().into_iter().filter(|key| listed().all(|member| member.key != Some(*key))).collect()
    }

    /// The other members, without remembered keys.
    pub(crate) fn peers(&self) -> Vec<(String, Option<PublicKey>)> {
        let is_current = |key: &PublicKey| self.spec.members.iter().any(|member| member.key == Some(*key));
        self.members.iter().skip(1).map(|member| (member.name.clone(), member.key.filter(is_current))).collect()
    }

    /// The keys of the other nodes, by name.
    pub(crate) fn names(&self) -> BTreeMap<String, PublicKey> {
        self.authors().skip(1).filter_map(|member| Some((member.name.clone(), member.key?))).collect()
    }
}
