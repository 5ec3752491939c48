//! Multipart uploads to a directory tree that serves as a bucket. Each upload has a folder in rhio's state directory.
//! Parts are written into one data file, a marker file records each durable part, and completion renames the data file
//! into the bucket. The object's metadata ([`ObjectMetadata`]) is kept in its JSON form, a [`Sidecar`].

use std::fs;
use std::io::{self, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rhio_core::object::ObjectKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncSeekExt as _;

use super::read::{is_absent, millis};
use super::sidecar::Sidecar;
use super::write::{Provenance, allocate, sync_folder, unique_id, write_content};
use super::{BucketDir, MAX_PARTS, MAX_PUT};
use crate::bucket::{BucketError, Condition, Content, Etag, ListedUpload, ObjectMetadata, Part, Upload};

const DATA: &str = "data";
const INFO: &str = "upload.json";

#[derive(Serialize, Deserialize)]
struct UploadInfo {
    key: String,
    begun: u64,
    #[serde(rename = "note")]
    sidecar: Sidecar,
}

#[derive(Serialize, Deserialize)]
struct Marker {
    offset: u64,
    size: u64,
    etag: String,
}

impl BucketDir {
    fn all_uploads(&self) -> PathBuf {
        self.state_path("uploads").join(&self.name)
    }

    /// An upload's folder, which need not exist.
    fn upload(&self, upload: &Upload) -> Result<PathBuf, BucketError> {
        let is_valid =
            !upload.id.is_empty() && upload.id.bytes().all(|b| b.is_ascii_hexdigit()) && upload.id.len() <= 64;
        if is_valid { Ok(self.all_uploads().join(&upload.id)) } else { Err(BucketError::NoUpload) }
    }

    pub(super) fn begin(&self, key: &ObjectKey, metadata: &ObjectMetadata) -> Result<Upload, BucketError> {
        self.check()?;
        let id = unique_id();
        let begun = millis(SystemTime::now());
        let info = UploadInfo { key: key.as_str().to_owned(), begun, sidecar: Sidecar::from(metadata) };
        let write = || {
            let folder = self.create_state_dir("uploads")?.join(&self.name).join(&id);
            fs::create_dir_all(&folder)?;
            fs::File::create_new(folder.join(DATA))?.sync_all()?;
            write_json(&folder, INFO, &info)?;
            folder.ancestors().skip(1).take(2).try_for_each(sync_folder)
        };
        write().map_err(|e| self.error("create a multipart upload", &e))?;
        Ok(Upload { key: key.clone(), id })
    }

    /// Preallocates the data file.
    pub(super) fn reserve(&self, upload: &Upload, size: u64) -> Result<(), BucketError> {
        let data = self.upload(upload)?.join(DATA);
        let Ok(file) = fs::OpenOptions::new().write(true).open(data) else { return Ok(()) };
        allocate(&file, size).map_err(|e| self.error("allocate disk space for the object", &e))
    }

    pub(super) async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        offset: u64,
        content: Content,
    ) -> Result<Part, BucketError> {
        let size = content.len;
        if !(1..=MAX_PARTS).contains(&number) || offset.checked_add(size).is_none_or(|end| end > MAX_PUT) {
            return Err(BucketError::Unsuitable(format!(
                "part {number} ({size} bytes at offset {offset}) is outside the multipart upload limits"
            )));
        }
        let folder = self.upload(upload)?;
        let failed = |e: &io::Error| match is_absent(e) {
            true => BucketError::NoUpload,
            false => self.error("write an upload part", e),
        };
        // Invalidate an earlier upload of this part before overwriting its bytes.
        match tokio::fs::remove_file(folder.join(number.to_string())).await {
            Err(e) if !is_absent(&e) => return Err(failed(&e)),
            _ => {}
        }
        let file = tokio::fs::OpenOptions::new().write(true).open(folder.join(DATA)).await;
        let mut file = file.map_err(|e| failed(&e))?;
        file.seek(SeekFrom::Start(offset)).await.map_err(|e| failed(&e))?;
        let mut hasher = blake3::Hasher::new();
        write_content(self, &mut file, content, |chunk| _ = hasher.update(chunk)).await?;
        let etag = Etag(hasher.finalize().to_hex()[..32].to_owned());
        let marker = Marker { offset, size, etag: etag.0.clone() };
        let written = tokio::task::spawn_blocking(move || write_json(&folder, &number.to_string(), &marker)).await;
        written.map_err(io::Error::other).flatten().map_err(|e| failed(&e))?;
        Ok(Part { number, size, etag })
    }

    pub(super) fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        let parts = self.markers(upload)?.into_iter();
        Ok(parts.map(|(number, marker)| Part { number, size: marker.size, etag: Etag(marker.etag) }).collect())
    }

    /// The markers, sorted by part number.
    fn markers(&self, upload: &Upload) -> Result<Vec<(u32, Marker)>, BucketError> {
        let folder = self.upload(upload)?;
        let read = || {
            // Without a data file, the upload was completed and the process stopped before the cleanup.
            fs::symlink_metadata(folder.join(DATA))?;
            let mut markers = Vec::new();
            for entry in fs::read_dir(&folder)? {
                let entry = entry?;
                let number = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok());
                if let Some(number) = number.filter(|number| (1..=MAX_PARTS).contains(number)) {
                    // A marker that has vanished belongs to a part that is being rewritten.
                    markers.extend(read_json::<Marker>(&entry.path())?.map(|marker| (number, marker)));
                }
            }
            markers.sort_by_key(|(number, _)| *number);
            Ok(markers)
        };
        read().map_err(
            |e: io::Error| if is_absent(&e) { BucketError::NoUpload } else { self.error("list upload parts", &e) },
        )
    }

    /// Checks the parts and syncs the content. Returns the upload's directory and the object's labels.
    pub(super) fn assemble(&self, upload: &Upload, parts: &[Part]) -> Result<(PathBuf, ObjectMetadata), BucketError> {
        let folder = self.upload(upload)?;
        let stored = self.markers(upload)?;
        let mut wanted: Vec<_> = parts.iter().collect();
        wanted.sort_by_key(|part| part.number);
        let mut end = 0;
        for part in wanted {
            let found = stored.iter().find(|(number, _)| *number == part.number);
            let same = found.filter(|(_, m)| m.etag == part.etag.0 && m.size == part.size && m.offset == end);
            if same.is_none() {
                let reason = format!("upload part {} is missing or differs from the uploaded part", part.number);
                return Err(BucketError::NotKept(reason));
            }
            end += part.size;
        }
        let failed = |e: &io::Error| self.error("complete a multipart upload", e);
        let info = read_json::<UploadInfo>(&folder.join(INFO)).map_err(|e| failed(&e))?;
        let info = info.filter(|info| info.key == upload.key.as_str()).ok_or(BucketError::NoUpload)?;
        let data = folder.join(DATA);
        // A rewritten part may have been longer before.
        let truncate = || {
            let file = fs::OpenOptions::new().write(true).open(&data)?;
            if file.metadata()?.len() != end {
                file.set_len(end)?;
            }
            file.sync_all()
        };
        truncate().map_err(|e| failed(&e))?;
        Ok((folder, info.sidecar.into()))
    }

    /// Moves an assembled upload into place.
    pub(super) fn complete(
        &self,
        folder: &Path,
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Etag, BucketError> {
        let etag = self.install(&folder.join(DATA), key, metadata, condition, Provenance::Written)?;
        // A leftover has no data file, and so counts as gone.
        let _ = fs::remove_dir_all(folder);
        Ok(etag)
    }

    pub(super) fn abort(&self, upload: &Upload) -> Result<(), BucketError> {
        let Ok(folder) = self.upload(upload) else { return Ok(()) };
        match fs::remove_dir_all(folder) {
            Err(e) if !is_absent(&e) => Err(self.error("abort a multipart upload", &e)),
            _ => Ok(()),
        }
    }

    pub(super) fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        self.check()?;
        let list = || {
            let mut uploads = Vec::new();
            for entry in fs::read_dir(self.all_uploads())? {
                let entry = entry?;
                let Ok(id) = entry.file_name().into_string() else { continue };
                let Some(info) = read_json::<UploadInfo>(&entry.path().join(INFO))? else { continue };
                if info.key == key.as_str() && entry.path().join(DATA).exists() {
                    uploads.push(ListedUpload { upload: Upload { key: key.clone(), id }, begun: info.begun });
                }
            }
            Ok(uploads)
        };
        match list() {
            Err(e) if is_absent(&e) => Ok(Vec::new()),
            listed => listed.map_err(|e: io::Error| self.error("list multipart uploads", &e)),
        }
    }
}

/// Writes a JSON file atomically and durably.
fn write_json(folder: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    let temporary = folder.join(format!("{name}.new"));
    let mut file = fs::File::create(&temporary)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    file.sync_all()?;
    fs::rename(&temporary, folder.join(name))?;
    sync_folder(folder)
}

/// `None` if the file does not exist.
fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(text) => Ok(Some(serde_json::from_slice(&text)?)),
        Err(e) if is_absent(&e) => Ok(None),
        Err(e) => Err(e),
    }
}
