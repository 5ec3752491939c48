//! Real S3 clients read through a light node, with MinIO at the author.

use common::buckets::{Kind, content, put};

use super::fixture::Lake;

/// Each object holds its key.
const KEYS: [&str; 3] = ["a.txt", "d/1 +%20&=é.txt", "d/e/2.txt"];

async fn lake_with_keys() -> Lake {
    let lake = Lake::new(Kind::Minio).await;
    for key in KEYS {
        put(&lake.author, "out", key, key).await;
    }
    lake
}

#[tokio::test]
#[ignore = "needs MinIO and rclone: make test-all"]
async fn rclone_lists_copies_and_checks() {
    let (mut lake, large) = (lake_with_keys().await, content(1, 3 << 20));
    put(&lake.author, "out", "large", large.clone()).await;
    lake.start().await;
    let (clients, folder) = (lake.gateway.clients(), tempfile::tempdir().unwrap());
    let local = folder.path().to_str().unwrap();

    assert_eq!(clients.rclone(&["lsf", "rhio:"]).await.unwrap(), "lake/\n");
    for version in ["--s3-list-version=1", "--s3-list-version=2"] {
        let listing = clients.rclone(&["lsf", "rhio:lake", "--s3-list-chunk=1", version]).await.unwrap();
        assert_eq!(listing, "a.txt\nd/\nlarge\n");
    }
    let copy = ["copy", "rhio:lake", local, "--multi-thread-cutoff=1M", "--multi-thread-chunk-size=1M"];
    clients.rclone(&copy).await.unwrap();
    for key in KEYS {
        assert_eq!(std::fs::read_to_string(folder.path().join(key)).unwrap(), key);
    }
    assert!(std::fs::read(folder.path().join("large")).unwrap() == large);
    // This fails if rclone takes an ETag for an MD5.
    clients.rclone(&["check", "rhio:lake", local]).await.unwrap();

    let error = clients.rclone(&["deletefile", "rhio:lake/a.txt", "--retries=1"]).await.unwrap_err().to_string();
    assert!(error.contains("AccessDenied"), "{error}");
    lake.finish().await;
}

mod release {
    use testkit::gateway::Clients;

    use super::{KEYS, Kind, Lake, lake_with_keys};

    const SCRIPT: &str = include_str!("clients.py");
    const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/s3-gateway.md");

    #[tokio::test]
    #[ignore = "needs MinIO and rust-s3: make test-release"]
    async fn rust_s3_lists_and_reads() {
        let mut lake = lake_with_keys().await;
        lake.start().await;
        let clients = lake.gateway.clients();

        assert_eq!(clients.rust_s3(&["exists", "lake"]).await.unwrap(), "true\n");
        for list in ["list", "list-v1"] {
            assert_eq!(clients.rust_s3(&[list, "lake"]).await.unwrap().trim_end(), KEYS.join("\n"));
        }
        for key in KEYS {
            assert_eq!(clients.rust_s3(&["size", "lake", key]).await.unwrap(), format!("{}\n", key.len()));
            assert_eq!(clients.rust_s3(&["get", "lake", key]).await.unwrap(), key);
        }
        assert_eq!(clients.rust_s3(&["get", "lake", "a.txt", "1", "3"]).await.unwrap(), ".tx");
        let error = clients.rust_s3(&["get", "lake", "missing"]).await.unwrap_err().to_string();
        assert!(error.contains("NoSuchKey"), "{error}");
        lake.finish().await;
    }

    #[tokio::test]
    #[ignore = "needs MinIO and large wheels: make test-release"]
    async fn boto3_pyarrow_and_the_guides_examples_read_tables() {
        let mut lake = Lake::new(Kind::Minio).await;
        let minio = Clients::of_server(lake.author.rhio.config.s3.clone().unwrap().endpoint);
        minio.python(SCRIPT, &["write", "out"]).await.unwrap();
        lake.start().await;
        lake.gateway.clients().python(SCRIPT, &["read", GUIDE]).await.unwrap();
        lake.finish().await;
    }
}
