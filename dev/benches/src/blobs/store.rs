//! A SeaweedFS or MinIO server.

use std::path::PathBuf;

use testkit::wan::Site;
use testkit::{Bucket, ObjectServer, WeedServer};

use crate::options::Make;

/// A server that runs until it is dropped.
pub enum Store {
    Seaweed(Box<WeedServer>),
    Minio(Box<ObjectServer>),
}

impl Store {
    /// Starts a server on loopback or at a site. MinIO stays outside the site, behind a forwarded port.
    pub async fn start(make: Make, site: Option<&Site>) -> anyhow::Result<Self> {
        Ok(match (make, site) {
            (Make::Seaweedfs, None) => Self::Seaweed(Box::new(WeedServer::try_start_with_tls().await?)),
            (Make::Seaweedfs, Some(site)) => Self::Seaweed(Box::new(WeedServer::try_start_at(site).await?)),
            (Make::Minio, _) => {
                let server = ObjectServer::minio().await;
                site.map_or(Ok(()), |site| site.open_window(server.port()))?;
                Self::Minio(Box::new(server))
            }
        })
    }

    /// `http://127.0.0.1:<port>`.
    pub fn endpoint(&self) -> String {
        match self {
            Self::Seaweed(server) => server.endpoint(),
            Self::Minio(server) => server.endpoint(),
        }
    }

    /// A second endpoint with TLS, and the file of its CA. MinIO serves only one scheme at a time.
    pub fn tls_endpoint(&self) -> Option<(String, PathBuf)> {
        match self {
            Self::Seaweed(server) => server.tls_endpoint().zip(server.ca_file()),
            Self::Minio(_) => None,
        }
    }

    pub fn process_id(&self) -> u32 {
        match self {
            Self::Seaweed(server) => server.process_id(),
            Self::Minio(server) => server.process_id(),
        }
    }

    /// rclone's provider name for it.
    pub fn provider(&self) -> &'static str {
        match self {
            Self::Seaweed(_) => "SeaweedFS",
            Self::Minio(_) => "Minio",
        }
    }

    /// A client for one of its buckets.
    pub fn bucket(&self, name: &str) -> Bucket {
        Bucket::new(&self.endpoint(), name)
    }

    /// Creates a bucket and returns a client for it.
    pub async fn create_bucket(&self, name: &str) -> Bucket {
        let bucket = self.bucket(name);
        bucket.create().await;
        bucket
    }
}
