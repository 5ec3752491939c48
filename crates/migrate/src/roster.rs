//! Signs the joined peers that a release before 0.7 has stored.
//!
//! Any NATS user may be able to write such a record, and to purge whatever else the state stream has. So the evidence that
//! the node has been migrated is a file, the *mark*. It holds the digest of the record that was signed, if there was one.
//! That record alone is signed again, because a power cut can bring it back.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_core::peers::stored_roster::StoredRoster;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tokio::fs::{self, File};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use tracing::{info, warn};

const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the oldest stored version is signed. Earlier releases purge all versions but their own. It takes one request.
pub async fn is_signed(state: &StateStore) -> Result<bool, StateError> {
    let oldest = state.oldest_under("peers").await?;
    let oldest = oldest.and_then(|message| StoredRoster::decode(&message.payload));
    Ok(oldest.is_some_and(|roster| roster.is_signed_by(state.node())))
}

/// Signs the record unless the node has been migrated, and leaves the mark in `folder`. `was_signed` is an earlier result of
/// [`is_signed`]. It may be called again after an error or a cancellation.
pub async fn sign_once(
    state: &StateStore,
    key: &SigningKey,
    folder: &Path,
    was_signed: bool,
) -> Result<(), StateError> {
    let file = MarkFile(folder.join(format!("signed-peers-{}", state.node())));
    let mark = file.read().await;
    let may_sign = !was_signed && mark.as_ref().is_none_or(|digest| !digest.is_empty());
    let signed = if may_sign { sign(state, key, mark.as_deref()).await? } else { None };
    if mark.is_none() {
        file.write(signed.as_ref().map_or(&[], |digest| digest.as_slice())).await;
    }
    Ok(())
}

/// Returns the digest of the record that it has signed. The router reports a record that stays invalid.
async fn sign(state: &StateStore, key: &SigningKey, only: Option<&[u8]>) -> Result<Option<[u8; 32]>, StateError> {
    let (handle, roster) = match state.record::<StoredRoster>(&StateSubject::Peers).await {
        Ok((handle, Some(roster))) => (handle, roster),
        Ok((_, None)) | Err(StateError::Corrupt { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let digest = roster.digest();
    if roster.has_signature() || only.is_some_and(|only| only != digest) || is_signed(state).await? {
        return Ok(None);
    }
    if let Err(error) = state.write_record(handle, &roster.sign(key)).await {
        // If storage is full, the next attempt needs the room.
        state.release_reserve().await;
        return Err(error);
    }
    info!(
        code = "peers_signed",
        "signed the joined peers that an earlier release has stored; check them in `rhio peers`"
    );
    Ok(Some(digest))
}

struct MarkFile(PathBuf);

impl MarkFile {
    /// `None` if it does not exist. One that cannot be read counts as empty, which allows nothing.
    async fn read(&self) -> Option<Vec<u8>> {
        match timeout(DISK_TIMEOUT, fs::read(&self.0)).await {
            Ok(Ok(digest)) => Some(digest),
            Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => None,
            _ => Some(Vec::new()),
        }
    }

    /// A node must start on a full disk, so a failure is only logged. The next start tries again.
    async fn write(&self, digest: &[u8]) {
        // After the timeout, the file exists and only its sync is late.
        if let Ok(Err(error)) = timeout(DISK_TIMEOUT, self.create(digest)).await {
            warn!(
                code = "peers_mark_unsaved",
                file = %self.0.display(),
                %error,
                "failed to record that the joined peers are signed, so the next start may accept unsigned ones; make \
                 blobs_dir writable"
            );
        }
    }

    async fn create(&self, digest: &[u8]) -> io::Result<()> {
        let folder = self.0.parent().ok_or(io::ErrorKind::InvalidInput)?;
        fs::create_dir_all(folder).await?;
        let mut file = File::create(&self.0).await?;
        file.write_all(digest).await?;
        file.flush().await?;
        file.sync_all().await?;
        File::open(folder).await?.sync_all().await
    }
}
