//! A site's one bucket, and backups of it.

use std::collections::BTreeMap;
use std::fs;

use common::buckets::{self, Kind, copy_files, get, keys};
use serde_json::Value;
use tempfile::TempDir;
use testkit::{Cluster, ObjectServer};

pub const FILES: &str = "files";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    Folder,
    Weed,
    Minio,
    Garage,
}

impl Storage {
    pub async fn site(self, name: &str) -> Cluster {
        let site = match self {
            Self::Folder => buckets::cluster(name, Kind::Folder).await,
            Self::Weed => buckets::cluster(name, Kind::S3).await,
            Self::Minio => buckets::cluster(name, Kind::Minio).await,
            Self::Garage => Cluster::with_other(name, ObjectServer::garage().await).await,
        };
        site.create_bucket(FILES).await;
        site
    }

    /// Adds `exclusive` to an entry where rhio waits for it. The applications of these tests write a key only while it
    /// is at rest.
    pub fn entry(self, mut entry: Value) -> Value {
        if matches!(self, Self::Minio | Self::Garage) {
            entry["exclusive"] = true.into();
        }
        entry
    }
}

/// The content of every key.
pub async fn contents(site: &Cluster, bucket: &str) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for key in keys(site, bucket).await {
        found.extend(get(site, bucket, &key).await.map(|content| (key, content)));
    }
    found
}

pub struct Object {
    key: String,
    headers: Vec<(String, String)>,
    content: Vec<u8>,
}

/// The site's node must be stopped while it is taken or restored.
pub enum Backup {
    Files(TempDir),
    Objects(Vec<Object>),
}

impl Backup {
    pub async fn take(site: &Cluster) -> Self {
        let Some(bucket) = site.bucket(FILES) else {
            let copy = tempfile::tempdir().unwrap();
            copy_files("-a", site.folder(), copy.path());
            return Self::Files(copy);
        };
        let mut objects = Vec::new();
        for key in bucket.keys().await {
            let (headers, _) = bucket.head(&key).await.unwrap();
            let headers =
                headers.into_iter().filter(|(name, _)| name == "content-type" || name.starts_with("x-amz-meta-"));
            objects.push(Object { content: bucket.get(&key).await.unwrap(), headers: headers.collect(), key });
        }
        Self::Objects(objects)
    }

    pub async fn restore(&self, site: &Cluster) {
        match self {
            Self::Files(copy) => {
                fs::remove_dir_all(site.folder()).unwrap();
                copy_files("-a", copy.path(), site.folder());
            }
            Self::Objects(objects) => {
                let bucket = site.bucket(FILES).unwrap();
                for key in bucket.keys().await {
                    bucket.delete(&key).await;
                }
                for Object { key, headers, content } in objects {
                    let headers: Vec<_> = headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
                    bucket.put_with(key, content.clone(), &headers).await;
                }
            }
        }
    }
}
