//! Reads a collection's health, so that `export` and `erase` can warn that their result is incomplete.

use serde::Deserialize;

use crate::collections::{Client, Error};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Health {
    /// Entities that the schema hides.
    pub hidden: u64,
    code: Option<String>,
    error: Option<String>,
    members: Vec<Member>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Member {
    name: String,
    state: String,
    differs: Vec<String>,
}

impl Health {
    pub async fn of(client: &Client, collection: &str) -> Result<Self, Error> {
        let info = client.collections().await?.into_iter().find(|info| info.name == collection);
        let info = info.ok_or_else(|| Error::NotFound(format!("no collection is named '{collection}'")))?;
        serde_json::from_value(info.details.into()).map_err(Error::protocol)
    }

    /// The collection's problem, if it has this error code.
    pub fn problem(&self, code: &str) -> Option<&str> {
        self.error.as_deref().filter(|_| self.code.as_deref() == Some(code))
    }

    /// The members whose writes the node may lack, each with its state.
    pub fn unsynced(&self) -> Option<String> {
        self.list(|member| member.state != "synced")
    }

    /// The nodes that list other members than this one does, each with its state.
    pub fn with_other_members(&self) -> Option<String> {
        self.list(|member| member.differs.iter().any(|part| part == "members"))
    }

    fn list(&self, is_listed: fn(&Member) -> bool) -> Option<String> {
        let members = self.members.iter().filter(|member| is_listed(member));
        let members: Vec<_> = members.map(|member| format!("{} ({})", member.name, member.state)).collect();
        (!members.is_empty()).then(|| members.join(", "))
    }
}
