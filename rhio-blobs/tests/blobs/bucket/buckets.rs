//! ListBuckets and CreateBucket.

use rhio_blobs::bucket::s3::{S3Config, S3Server};
use testkit::{Bucket, ObjectServer, WeedServer};

use crate::bucket::fake::FakeServer;
use crate::bucket::setup::config_at;

fn page(name: &str, token: &str) -> String {
    format!(
        "<ListAllMyBucketsResult><Buckets><Bucket><Name>{name}</Name></Bucket></Buckets>\
         <ContinuationToken>{token}</ContinuationToken></ListAllMyBucketsResult>"
    )
}

#[tokio::test]
async fn a_list_is_complete_or_an_error() {
    for (last, expected) in [(page("b", ""), Some("a b")), (page("b", "2"), None), ("<Other></Other>".to_owned(), None)]
    {
        let fake = FakeServer::start(move |request| {
            let body = match &request.line {
                line if line.contains("continuation-token=2") => last.clone(),
                line if line.contains("continuation-token=1") => page("../invalid", "2"),
                _ => page("a", "1"),
            };
            (200, String::new(), body)
        });
        let names = S3Server::connect(config_at(fake.await.url())).unwrap().bucket_names().await;
        assert_eq!(names.ok().map(|names| Vec::from_iter(names).join(" ")).as_deref(), expected);
    }
}

#[tokio::test]
async fn a_creation_names_its_region_and_fails_for_another_owners_bucket() {
    for (region, is_named) in [("eu-west-1", true), ("us-east-1", false), ("auto", false)] {
        let fake = FakeServer::start(|request| match request.line.starts_with("PUT") {
            true => (409, String::new(), "<Error><Code>BucketAlreadyExists</Code></Error>".to_owned()),
            false => (403, String::new(), String::new()),
        })
        .await;
        let server = S3Server::connect(S3Config { region: region.into(), ..config_at(fake.url()) }).unwrap();
        let error = server.bucket("taken").unwrap().create().await.unwrap_err();
        assert!(error.to_string().contains("BucketAlreadyExists"), "{error}");
        assert_eq!(fake.requests()[0].body.contains(&format!("<LocationConstraint>{region}<")), is_named);
    }
}

async fn creates_and_lists(endpoint: String) {
    let server = S3Server::connect(config_at(endpoint.clone())).unwrap();
    assert!(server.bucket_names().await.unwrap().is_empty());
    // After two concurrent creations, SeaweedFS can keep "not found" in its cache and refuse every write to that bucket.
    let raced = server.bucket("raced").unwrap();
    tokio::try_join!(raced.create(), raced.create()).unwrap();
    let bucket = server.bucket("created").unwrap();
    bucket.create().await.unwrap();
    let independent = Bucket::new(&endpoint, "created");
    independent.put("k", "k").await;
    bucket.create().await.unwrap();
    assert_eq!(independent.keys().await, ["k"]);
    assert_eq!(Vec::from_iter(server.bucket_names().await.unwrap()), ["created", "raced"]);
}

#[tokio::test]
async fn concurrent_and_repeated_creations_succeed() {
    creates_and_lists(WeedServer::start().await.endpoint()).await;
}

#[tokio::test]
#[ignore = "needs MinIO, versitygw and Garage"]
async fn other_servers_create_and_list() {
    creates_and_lists(ObjectServer::minio().await.endpoint()).await;
    creates_and_lists(ObjectServer::versity(&[]).await.endpoint()).await;
    creates_and_lists(ObjectServer::garage().await.endpoint()).await;
}
