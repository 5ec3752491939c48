//! A private key, of a node or of an app, and the file that holds it. The `tls` feature adds certificate pinning.

#![forbid(unsafe_code)]

pub mod encoding;
pub mod home;
pub mod memory;
pub mod redact;
#[cfg(feature = "tls")]
pub mod trust;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_core::secret::Secret;
use rhio_core::shell::operand;
use thiserror::Error;

/// The most bytes of a key file that are read: the digits and some white space.
const MAX_FILE: u64 = 1024;

/// A private key that cannot be used. Never shows the key.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// No such file.
    #[error("no private key file at {}", .0.display())]
    Missing(PathBuf),
    /// The path exists already, and a key is never overwritten.
    #[error(
        "refusing to overwrite {}: the file already exists, and a lost private key cannot be recovered; choose \
         another path",
        .0.display()
    )]
    Exists(PathBuf),
    /// The file does not hold a key.
    #[error("{} contains no private key: expected 64 hex digits, {found}", .path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// A description of the contents.
        found: String,
    },
    /// The file cannot be read.
    #[error("cannot read private key {}: {source}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file cannot be written.
    #[error("cannot write private key {}: {source}", .path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// A key pair. Debug shows the public key only.
#[derive(Clone)]
pub struct Identity {
    key: SigningKey,
    /// Where it was read from or written to.
    pub path: PathBuf,
    /// Whether the file was just generated.
    pub generated: bool,
    /// A warning for the log, if other users can access the file.
    pub warning: Option<String>,
}

impl Identity {
    /// The private key.
    pub fn signing_key(&self) -> &SigningKey {
        &self.key
    }

    /// The public key, which identifies the node or application.
    pub fn public_key(&self) -> PublicKey {
        self.key.verifying_key().into()
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("public_key", &self.public_key()).field("path", &self.path).finish()
    }
}

/// Reads a key file.
pub fn load(path: &Path) -> Result<Identity, IdentityError> {
    check_path(path).map_err(|source| IdentityError::Read { path: redact::REDACTED.into(), source })?;
    let read = |source: io::Error| match source.kind() {
        io::ErrorKind::NotFound => IdentityError::Missing(path.into()),
        _ => IdentityError::Read { path: path.into(), source },
    };
    let file = File::open(path).map_err(read)?;
    let warning = others_can_read(&file, path).map_err(read)?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE + 1).read_to_end(&mut bytes).map_err(read)?;
    let key = parse(&bytes).map_err(|found| IdentityError::Content { path: path.into(), found })?;
    Ok(Identity { key, path: path.into(), generated: false, warning })
}

/// Reads a key file, or generates it if it does not exist.
pub fn load_or_generate(path: &Path) -> Result<Identity, IdentityError> {
    match load(path) {
        Err(IdentityError::Missing(_)) => match generate(path) {
            // Another process created the key first: use that one.
            Err(IdentityError::Exists(_)) => load(path),
            generated => generated,
        },
        loaded => loaded,
    }
}

/// Generates a key and writes it to a new file that only its owner can read. The file appears atomically.
pub fn generate(path: &Path) -> Result<Identity, IdentityError> {
    check_path(path).map_err(|source| IdentityError::Write { path: redact::REDACTED.into(), source })?;
    let key = SigningKey::generate();
    write_new(path, format!("{}\n", key.to_hex()).as_bytes()).map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => IdentityError::Exists(path.into()),
        _ => IdentityError::Write { path: path.into(), source },
    })?;
    Ok(Identity { key, path: path.into(), generated: true, warning: None })
}

fn check_path(path: &Path) -> io::Result<()> {
    redact::check_path(path).map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, format!("the path {why}")))
}

/// The bearer token that opens a node's status, and nothing else, to the holders of its key. Unlike the API token, it
/// may be sent to a server that has not proved who it is.
pub fn status_token(key: &SigningKey) -> Secret {
    Secret::new(hex::encode(blake3::derive_key("rhio status token v1", key.as_bytes())))
}

fn parse(bytes: &[u8]) -> Result<SigningKey, String> {
    let decoded = encoding::decode(bytes);
    let text = decoded.as_ref().map_or(bytes.trim_ascii(), |text| text.trim().as_bytes());
    let mut key = [0; 32];
    match hex::decode_to_slice(text, &mut key) {
        Ok(()) => Ok(SigningKey::from_bytes(&key)),
        _ if text.is_empty() => Err("found an empty file".into()),
        _ if bytes.len() as u64 > MAX_FILE => Err(format!("found more than {MAX_FILE} bytes")),
        _ if decoded.is_err() => Err(format!("found a file that is not {}", encoding::EXPECTED)),
        _ if text.len() != 64 => Err(format!("found {} characters", text.len())),
        _ => Err("found non-hex characters".into()),
    }
}

fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let name =
        path.file_name().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"))?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::create_dir_all(folder)?;
    let mut temporary_name = name.to_owned();
    temporary_name.push(format!(".{}.tmp", std::process::id()));
    let temporary = folder.join(temporary_name);
    let written = write_private(&temporary, content).and_then(|()| publish(&temporary, path));
    // After a rename it is gone already.
    let _ = fs::remove_file(&temporary);
    written?;
    // The new name is durable only once the folder is synced. Some file systems cannot sync a folder.
    let _ = File::open(folder).and_then(|folder| folder.sync_all());
    Ok(())
}

fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    // Left over from a process with the same id that was killed right here.
    let _ = fs::remove_file(path);
    let mut file = options.open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// A hard link, unlike a rename, never replaces a file that another process has created meanwhile. A rename is the
/// fallback for file systems without links.
fn publish(temporary: &Path, path: &Path) -> io::Result<()> {
    match fs::hard_link(temporary, path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => fs::rename(temporary, path),
        linked => linked,
    }
}

#[cfg(unix)]
fn others_can_read(file: &File, path: &Path) -> io::Result<Option<String>> {
    use std::os::unix::fs::MetadataExt;
    let metadata = file.metadata()?;
    let mode = metadata.mode() & 0o777;
    // The owner of `/proc/self` is the user that this process runs as.
    let own = std::fs::metadata("/proc/self").is_ok_and(|me| me.uid() == metadata.uid());
    let warning = || {
        let path = path.display();
        format!("private key {path} is accessible to other users (mode {mode:04o}); run chmod 600 {}", operand(&path))
    };
    Ok(is_too_permissive(mode, own).then(warning))
}

/// Whether other users can access a file with this mode. In Kubernetes, root owns a mounted Secret and the pod reads it
/// through its group, so group read access is accepted for a file of another owner.
fn is_too_permissive(mode: u32, own: bool) -> bool {
    let others = if own { 0o077 } else { 0o037 };
    mode & others != 0
}

#[cfg(not(unix))]
fn others_can_read(_: &File, _: &Path) -> io::Result<Option<String>> {
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_reads_back_and_is_private() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("deep/er/key.txt");
        let made = load_or_generate(&path).unwrap();
        assert!(made.generated);
        let read = load_or_generate(&path).unwrap();
        assert!(!read.generated && read.warning.is_none());
        assert_eq!(read.public_key(), made.public_key());
        let names: Vec<_> = fs::read_dir(path.parent().unwrap()).unwrap().map(|e| e.unwrap().file_name()).collect();
        assert_eq!(names, ["key.txt"], "nothing is left over");
        #[cfg(unix)]
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&fs::metadata(&path).unwrap()) & 0o777, 0o600);
    }

    #[test]
    fn an_existing_file_is_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.txt");
        fs::write(&path, "precious").unwrap();
        assert!(matches!(generate(&path), Err(IdentityError::Exists(_))));
        assert!(matches!(load_or_generate(&path), Err(IdentityError::Content { .. })));
        assert_eq!(fs::read(&path).unwrap(), b"precious");
    }

    #[test]
    fn an_invalid_key_is_reported_without_its_contents() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.txt");
        let too_long = "a".repeat(5000);
        let odd = format!("{}g", "a".repeat(63));
        for (content, reason) in
            [("", "empty"), ("abc123", "6 characters"), (&*too_long, "more than"), (&*odd, "non-hex characters")]
        {
            fs::write(&path, content).unwrap();
            let error = load(&path).unwrap_err().to_string();
            assert!(error.contains("64 hex digits") && error.contains(reason), "{error}");
            assert!(content.is_empty() || !error.contains(content), "{error}");
        }
    }

    #[test]
    fn a_secret_that_only_the_group_may_read_is_closed_when_it_is_somebody_elses() {
        assert!(
            !is_too_permissive(0o600, true)
                && !is_too_permissive(0o400, true)
                && !is_too_permissive(0o440, false)
                && !is_too_permissive(0o640, false)
        );
        assert!(is_too_permissive(0o640, true) && is_too_permissive(0o444, false) && is_too_permissive(0o660, false));
    }

    #[test]
    fn white_space_around_the_digits_is_fine_and_loose_modes_are_warned_about() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.txt");
        fs::write(&path, format!("{}\r\n", "1F".repeat(32))).unwrap();
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
            assert!(load(&path).unwrap().warning.unwrap().contains("0640"));
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        }
        assert_eq!(load(&path).unwrap().warning, None);
        assert_eq!(load(&path).unwrap().signing_key().as_bytes(), &[0x1f; 32]);
    }

    #[test]
    fn a_key_in_place_of_a_path_is_refused_without_showing_it() {
        let key = "1f".repeat(32);
        for open in [load, generate, load_or_generate] {
            let error = open(Path::new(&key)).unwrap_err();
            assert!(error.to_string().contains("looks like a key") && !format!("{error:?}").contains(&key), "{error}");
        }
        assert!(!Path::new(&key).exists());
    }

    #[test]
    fn a_missing_file_is_told_from_others() {
        let error = load(Path::new("/nowhere/key.txt")).unwrap_err();
        assert!(matches!(error, IdentityError::Missing(_)));
        assert!(error.to_string().contains("/nowhere/key.txt"));
    }
}
