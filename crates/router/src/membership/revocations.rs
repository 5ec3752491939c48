//! Keeps the latest revocations in a local file. NATS acknowledges a write before it syncs it, so a power cut can bring
//! back an earlier [roster](crate::roster), and the state stream can be lost.
//! The file only ever takes access away, so an outdated one admits nobody.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::roster::{Credential, Roster};

/// More than a roster can hold.
const MAX_REVOCATIONS: usize = 2048;
const DISK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocations {
    /// Oldest first.
    revoked: Vec<Revocation>,
    /// The latest version whose revocations no longer fit. Nothing of an earlier roster counts.
    #[serde(default)]
    forgotten_through: u64,
    /// A version from which the roster has [`Roster::needs_allow`], which takes access away from the remaining peer.
    needs_allow_since: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Revocation {
    credential: Credential,
    /// The first version of the roster without it. A later version that has it has admitted it again.
    version: u64,
}

impl Revocations {
    /// Adds what `after` lacks. Returns whether there is any.
    pub fn record(&mut self, before: &[Credential], after: &Roster) -> bool {
        let kept = after.credentials();
        let revoked: Vec<_> = before.iter().filter(|credential| !kept.contains(credential)).collect();
        self.revoked.retain(|earlier| !revoked.contains(&&earlier.credential));
        self.revoked.extend(revoked.iter().map(|it| Revocation { credential: (*it).clone(), version: after.version }));
        for forgotten in self.revoked.drain(..self.revoked.len().saturating_sub(MAX_REVOCATIONS)) {
            self.forgotten_through = forgotten.version;
        }
        !revoked.is_empty()
    }

    /// Repeats the revocations that a roster is too old to have. Returns whether it has changed.
    pub fn apply(&self, roster: &mut Roster) -> bool {
        let before = roster.clone();
        if before.version < self.forgotten_through {
            before.credentials().iter().for_each(|credential| roster.revoke(credential));
        }
        for lost in self.revoked.iter().filter(|revocation| revocation.version > before.version) {
            roster.revoke(&lost.credential);
        }
        *roster != before
    }

    /// Follows the mark of the roster with this version. Returns whether it has changed.
    pub fn record_needs_allow(&mut self, needs_allow: bool, version: u64) -> bool {
        let is_change = needs_allow != self.needs_allow_since.is_some();
        if is_change {
            self.needs_allow_since = needs_allow.then_some(version);
        }
        is_change
    }

    /// Sets the mark in a roster that is too old to have it.
    pub fn apply_needs_allow(&self, roster: &mut Roster) {
        roster.needs_allow |= self.needs_allow_since.is_some_and(|since| since > roster.version);
    }

    /// The next roster must have a higher one, or a peer that joins again would count as revoked.
    pub fn version(&self) -> u64 {
        self.revoked.iter().map(|revocation| revocation.version).chain(self.needs_allow_since).max().unwrap_or_default()
    }

    pub async fn read(path: PathBuf) -> io::Result<Self> {
        match on_disk(move || fs::read(path)).await {
            Ok(json) => Ok(serde_json::from_slice(&json)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Returns once the file would survive a power cut.
    pub async fn write(&self, path: PathBuf) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        on_disk(move || replace(&path, &json)).await
    }
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    timeout(DISK_TIMEOUT, spawn_blocking(work)).await??
}

fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    fs::create_dir_all(folder)?;
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_roster_that_is_older_than_the_kept_revocations_admits_nobody() {
        let mut replayed = Roster::default();
        replayed.invite(&[], "edge", "0".into(), 10).unwrap();
        let mut revocations = Revocations::default();
        let mut current = Roster::default();
        for number in 0..=MAX_REVOCATIONS {
            current.version += 1;
            revocations.record(&[Credential::Invite(number.to_string())], &current);
        }
        assert!(revocations.apply(&mut replayed));
        assert_eq!(replayed.credentials(), []);

        current.invite(&[], "edge", "new".into(), 10).unwrap();
        assert!(!revocations.apply(&mut current));
    }
}
