//! A SeaweedFS or MinIO server.

use testkit::{Bucket, ObjectServer, WeedServer};

use crate::options::Make;

/// A server that runs until it is dropped.
pub enum Store {
    Seaweed(Box<WeedServer>),
    Minio(Box<ObjectServer>),
}

impl Store {
    pub async fn start(make: Make) -> anyhow::Result<Self> {
        Ok(match make {
            Make::Seaweedfs => Self::Seaweed(Box::new(WeedServer::try_start_with_tls().await?)),
            Make::Minio => Self::Minio(Box::new(ObjectServer::minio().await)),
        })
    }

    /// `http://127.0.0.1:<port>`.
    pub fn endpoint(&self) -> String {
        match self {
            Self::Seaweed(server) => server.endpoint(),
            Self::Minio(server) => server.endpoint(),
        }
    }

    /// A second endpoint with TLS. MinIO serves only one scheme at a time.
    pub fn tls_endpoint(&self) -> Option<String> {
        match self {
            Self::Seaweed(server) => server.tls_endpoint(),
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
