//! The user's volumes, and the paths that the daemon may be given.
//!
//! They are checked here in full, because the API server accepts a StatefulSet whose pods cannot be created or started.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::ByteString;
use kube::core::DynamicObject;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::names::{BLOBS_DIR, CONFIG_DIR, KEY_DIR, STATE_DIR, TMP_DIR};
use super::{Problem, extra, names};
use crate::api::ClusterConfig;

/// Bounds the objects that are polled and cached for a service.
const MAX_VOLUMES: usize = 16;
const OWN_VOLUMES: [&str; 4] = ["configuration", "private-key", "blobs", "tmp"];
/// A mount neither contains one of these nor is inside one. They hold credentials, code, or what Kubernetes mounts.
const RESERVED_PATHS: &[&str] = &[
    CONFIG_DIR,
    KEY_DIR,
    BLOBS_DIR,
    TMP_DIR,
    "/bin",
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/ld.so.cache",
    "/etc/ld.so.preload",
    "/etc/mtab",
    "/etc/nsswitch.conf",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/ssl",
    "/home",
    "/lib",
    "/lib64",
    "/proc",
    "/root",
    "/run",
    "/sbin",
    "/sys",
    "/usr",
    "/var/lock",
    "/var/run",
];

/// The kind of object behind a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceKind {
    /// A claim.
    PersistentVolumeClaim,
    /// A ConfigMap.
    ConfigMap,
}

/// The objects behind the volumes, as far as they exist.
pub type Sources = BTreeMap<(SourceKind, String), DynamicObject>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Volume {
    name: String,
    persistent_volume_claim: Option<Claim>,
    config_map: Option<ConfigMap>,
    empty_dir: Option<EmptyDir>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Claim {
    claim_name: String,
    #[serde(rename = "readOnly")]
    _read_only: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ConfigMap {
    name: String,
    items: Option<Vec<Item>>,
    default_mode: Option<u32>,
    optional: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Item {
    key: String,
    path: PathBuf,
    mode: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EmptyDir {
    medium: Option<String>,
    #[serde(rename = "sizeLimit")]
    _size_limit: Option<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Mount {
    name: String,
    mount_path: PathBuf,
    sub_path: Option<PathBuf>,
    #[serde(rename = "readOnly")]
    _read_only: Option<bool>,
}

/// The valid volumes and mounts of a service.
#[derive(Default)]
pub struct Volumes {
    volumes: Vec<Volume>,
    mounts: Vec<Mount>,
}

impl Volumes {
    pub(super) fn new(config: &ClusterConfig) -> Result<Self, Problem> {
        let mut this = Self::default();
        for (index, value) in config.volumes.iter().flatten().enumerate() {
            let volume = read("volumes", index, value, |it: &Volume| this.check_volume(it))?;
            this.volumes.push(volume);
        }
        for (index, value) in config.volume_mounts.iter().flatten().enumerate() {
            let mount = read("volumeMounts", index, value, |it: &Mount| this.check_mount(it))?;
            this.mounts.push(mount);
        }
        Ok(this)
    }

    /// The objects that the volumes name.
    pub fn references(&self) -> Vec<(SourceKind, String)> {
        self.volumes.iter().filter_map(Volume::reference).collect()
    }

    /// Checks that `replicas` pods could mount every volume.
    pub fn check_sources(&self, sources: &Sources, replicas: i32) -> Result<(), Problem> {
        for volume in &self.volumes {
            let is_optional = volume.config_map.as_ref().is_some_and(|it| it.optional == Some(true));
            let Some(reference) = volume.reference().filter(|_| !is_optional) else { continue };
            let problem = |reason: &str, why: &str| {
                Problem::new(reason, format!("volume \"{}\": {:?} \"{}\" {why}", volume.name, reference.0, reference.1))
            };
            let object = sources.get(&reference).ok_or_else(|| problem("VolumeMissing", "does not exist"))?;
            if let Some(config_map) = &volume.config_map {
                if let Some(item) = config_map.items().iter().find(|item| entry(object, &item.key).is_none()) {
                    return Err(problem("VolumeMissing", &format!("has no entry \"{}\"", item.key)));
                }
            } else if let Some(why) = claim_defect(object, replicas) {
                return Err(problem("InvalidVolume", why));
            }
        }
        Ok(())
    }

    /// The content of the file that `key` names. `path` has to be in a ConfigMap volume.
    pub fn file(&self, key: &str, path: &str, sources: &Sources) -> Result<Vec<u8>, Problem> {
        let field = format!("{}.{key}", extra::FIELD);
        let Some((Volume { config_map: Some(config_map), .. }, mount, rest)) = self.locate(Path::new(path)) else {
            let message = format!("{field}: expected a path in a ConfigMap volume, or {{secretName: NAME}}");
            return Err(Problem::invalid(message));
        };
        let inner: PathBuf = mount.sub_path.iter().flat_map(|it| it.components()).chain(rest.components()).collect();
        let name = match config_map.items() {
            [] => inner.to_str(),
            items => items.iter().find(|item| item.path == inner).map(|item| item.key.as_str()),
        };
        let object = sources.get(&(SourceKind::ConfigMap, config_map.name.clone()));
        object.zip(name).and_then(|(object, name)| entry(object, name)).ok_or_else(|| {
            Problem::new("VolumeMissing", format!("{field}: ConfigMap \"{}\" has no such file", config_map.name))
        })
    }

    /// Checks that the daemon may import from a folder.
    pub(super) fn check_folder(&self, field: &str, path: &Path) -> Result<(), Problem> {
        let why = match self.locate(path) {
            None => "expected a folder in one of spec.clusterConfig.volumeMounts, without '..'",
            // Others write to a claim, and could replace a subfolder with a link to the node's key.
            Some((volume, mount, _)) if volume.persistent_volume_claim.is_some() && mount.mount_path != path => {
                "a folder on a claim must be the mountPath itself; mount a subfolder with subPath"
            }
            Some(_) => return Ok(()),
        };
        Err(Problem::invalid(format!("{field}: {why}")))
    }

    /// Checks the root of folder buckets.
    ///
    /// The daemon follows a bucket's own folder if that is a link, so the root is never on a claim, which others write to.
    pub(super) fn check_bucket_root(&self, path: &Path) -> Result<(), Problem> {
        let is_scratch = [TMP_DIR, STATE_DIR].iter().any(|dir| path.starts_with(dir));
        let has_mounted_buckets = self.mounts.iter().any(|mount| mount.mount_path.parent() == Some(path))
            && !RESERVED_PATHS.iter().any(|reserved| Path::new(reserved).starts_with(path));
        let why = match self.locate(path) {
            Some((volume, ..)) if volume.persistent_volume_claim.is_some() => "the folder of all buckets is on a claim",
            Some(_) => return Ok(()),
            None if is_plain(path) && (is_scratch || has_mounted_buckets) => return Ok(()),
            None => "the folder holds no volume's buckets",
        };
        Err(Problem::invalid(format!(
            "spec.configuration.s3.endpoint: {why}; mount each bucket at /buckets/NAME and use file:///buckets"
        )))
    }

    /// The volume and the mount that contain a path, and the rest of the path.
    fn locate<'p>(&self, path: &'p Path) -> Option<(&Volume, &Mount, &'p Path)> {
        let mount = self.mounts.iter().find(|mount| is_plain(path) && path.starts_with(&mount.mount_path))?;
        Some((self.volume(&mount.name)?, mount, path.strip_prefix(&mount.mount_path).ok()?))
    }

    fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == name)
    }

    fn check_volume(&self, volume: &Volume) -> Result<(), String> {
        let name = volume.name.as_str();
        ensure(self.volumes.len() < MAX_VOLUMES, &format!("expected at most {MAX_VOLUMES} volumes"))?;
        ensure(names::is_label(name), "name must be a DNS label")?;
        ensure(!OWN_VOLUMES.contains(&name), "the operator has a volume of this name; choose another")?;
        ensure(self.volume(name).is_none(), "an earlier volume has this name")?;
        match (&volume.persistent_volume_claim, &volume.config_map, &volume.empty_dir) {
            (Some(claim), None, None) => ensure(names::is_valid(&claim.claim_name), "claimName is not a valid name"),
            (None, Some(config_map), None) => config_map.check(),
            (None, None, Some(dir)) => {
                ensure(matches!(dir.medium.as_deref(), None | Some("" | "Memory")), "medium must be Memory or unset")
            }
            _ => Err("expected exactly one of persistentVolumeClaim, configMap and emptyDir".into()),
        }
    }

    fn check_mount(&self, mount: &Mount) -> Result<(), String> {
        let path = mount.mount_path.as_path();
        ensure(self.volume(&mount.name).is_some(), "spec.clusterConfig.volumes has no volume of this name")?;
        ensure(path.is_absolute() && is_plain(path), "mountPath must be absolute, without '..' or ':'")?;
        ensure(mount.sub_path.as_deref().is_none_or(is_inner), "subPath must be relative, without '..' or ':'")?;
        let earlier = self.mounts.iter().map(|other| other.mount_path.as_path());
        let mut taken = earlier.chain(RESERVED_PATHS.iter().map(Path::new));
        match taken.find(|other| path.starts_with(other) || other.starts_with(path)) {
            Some(other) => Err(format!("mountPath overlaps {}; use a path such as /mnt/NAME", other.display())),
            None => Ok(()),
        }
    }
}

impl Volume {
    fn reference(&self) -> Option<(SourceKind, String)> {
        match &self.persistent_volume_claim {
            Some(claim) => Some((SourceKind::PersistentVolumeClaim, claim.claim_name.clone())),
            None => self.config_map.as_ref().map(|it| (SourceKind::ConfigMap, it.name.clone())),
        }
    }
}

impl ConfigMap {
    fn items(&self) -> &[Item] {
        self.items.as_deref().unwrap_or_default()
    }

    fn check(&self) -> Result<(), String> {
        let is_valid = |item: &Item| !item.key.is_empty() && item.path.file_name().is_some() && is_inner(&item.path);
        let mut modes = self.items().iter().filter_map(|item| item.mode).chain(self.default_mode);
        ensure(names::is_valid(&self.name), "configMap.name is not a valid name")?;
        ensure(modes.all(|mode| mode <= 0o777), "a mode must be at most 0777")?;
        ensure(self.items().iter().all(is_valid), "an item needs a key and a relative path without '..' or ':'")
    }
}

fn read<T: DeserializeOwned>(
    list: &str,
    index: usize,
    value: &Value,
    check: impl FnOnce(&T) -> Result<(), String>,
) -> Result<T, Problem> {
    let invalid = |why: String| Problem::invalid(format!("spec.clusterConfig.{list}[{index}]: {why}"));
    let item = T::deserialize(value).map_err(|error| invalid(error.to_string()))?;
    check(&item).map_err(invalid)?;
    Ok(item)
}

fn ensure(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

/// Whether comparing a path's components shows where it leads.
fn is_plain(path: &Path) -> bool {
    let has_odd_character = path.to_string_lossy().contains(|letter: char| letter.is_control() || letter == ':');
    !has_odd_character && path.components().all(|part| part != Component::ParentDir)
}

/// Whether a path stays in its volume. kubelet reserves the names that start with two dots.
fn is_inner(path: &Path) -> bool {
    path.is_relative() && is_plain(path) && !path.to_string_lossy().starts_with("..")
}

fn entry(config_map: &DynamicObject, name: &str) -> Option<Vec<u8>> {
    let get = |section: &str| config_map.data.get(section)?.get(name);
    match get("data") {
        Some(text) => Some(text.as_str()?.as_bytes().to_vec()),
        None => Some(ByteString::deserialize(get("binaryData")?).ok()?.0),
    }
}

/// An unbound claim with a storage class passes, because it may be waiting for its first pod.
fn claim_defect(claim: &DynamicObject, replicas: i32) -> Option<&'static str> {
    let text = |path: &str| claim.data.pointer(path).and_then(Value::as_str).unwrap_or_default();
    let phase = text("/status/phase");
    let defects = [
        (claim.metadata.deletion_timestamp.is_some(), "is being deleted"),
        (phase == "Lost", "has lost its volume"),
        (phase == "Pending" && text("/spec/storageClassName").is_empty(), "is not bound, and has no storage class"),
        (text("/spec/volumeMode") == "Block", "is a block device"),
        (replicas > 1 && text("/spec/accessModes/0") == "ReadWriteOncePod", "can be mounted by only one pod"),
    ];
    defects.into_iter().find_map(|(applies, why)| applies.then_some(why))
}
