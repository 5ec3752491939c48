//! Who lists whom, and who subscribes to whom. Site 0 is the author or the hub.

/// How the sites are configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// Site 0 publishes. The others list only it, and it lists their keys. Discovery is on.
    Broadcast,
    /// The hub publishes to every spoke and subscribes to each. Only the spokes dial. Discovery is off.
    Hub,
    /// Every site has every address and subscribes to every other site. Discovery is off.
    Mesh,
    /// Site 0 publishes. Every site lists every key but only the author's address, and discovers the rest.
    Discovery,
}

/// How much of a topology is simulated. Every simulated site costs as much CPU time as its state machines do in a daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Everything.
    Full,
    /// All connections, but only site 0's gossip streams and publication. The sites of a mesh are alike.
    OneSite,
    /// Connections alone.
    Connections,
}

impl Topology {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Broadcast, Self::Hub, Self::Mesh, Self::Discovery];

    /// For reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Broadcast => "one author to all",
            Self::Hub => "hub and spokes",
            Self::Mesh => "everyone to everyone",
            Self::Discovery => "discovery of all",
        }
    }

    /// The most detail that takes less than a minute; `None` where the address books would take gigabytes.
    pub fn detail(self, sites: usize) -> Option<Detail> {
        match (self, sites) {
            (Self::Discovery, 101..) => None,
            (Self::Mesh, 101..) => Some(Detail::Connections),
            (Self::Mesh, 31..) => Some(Detail::OneSite),
            _ => Some(Detail::Full),
        }
    }

    pub(super) fn has_discovery(self) -> bool {
        matches!(self, Self::Broadcast | Self::Discovery)
    }

    pub(super) fn lists(self, site: usize, other: usize) -> bool {
        site != other && (site == 0 || other == 0 || matches!(self, Self::Mesh | Self::Discovery))
    }

    pub(super) fn has_address(self, site: usize, of: usize) -> bool {
        site != of && (of == 0 || self == Self::Mesh)
    }

    pub(super) fn publishes(self, site: usize) -> bool {
        site == 0 || matches!(self, Self::Hub | Self::Mesh)
    }

    pub(super) fn subscribes(self, reader: usize, author: usize) -> bool {
        self.publishes(author) && self.lists(reader, author)
    }
}
