//! The gateway responds as the author's own S3 server does.

use common::buckets::{Kind, content};
use reqwest::Response;
use testkit::Bucket;
use testkit::gateway::Method;

use super::fixture::{Lake, elements, send};

type Pairs<'a> = &'a [(&'a str, &'a str)];

const LONG_AGO: &str = "Sat, 01 Jan 2000 00:00:00 GMT";
const METADATA: Pairs<'static> = &[
    ("cache-control", "no-cache"),
    ("content-encoding", "deflate, gzip"),
    ("content-type", "text/plain"),
    ("x-amz-meta-two-words", "a <&> b"),
    ("x-amz-tagging", "team=red"),
];

/// The responses of the author's server and of the gateway. `key` is empty for a listing.
async fn both(lake: &Lake, method: Method, key: &str, query: Pairs<'_>, headers: Pairs<'_>) -> [Response; 2] {
    let endpoint = &lake.author.rhio.config.s3.as_ref().unwrap().endpoint;
    let target = Bucket::presign(endpoint, method.to_str(), &format!("out/{key}"), query, &[]);
    let server = send(method, &format!("{endpoint}{target}"), headers).await;
    let gateway = send(method, &lake.gateway.presign(method, &format!("lake/{key}"), query), headers).await;
    [server.unwrap(), gateway.unwrap()]
}

/// The status, and then the error code or else the headers and the content's hash.
async fn summary(response: Response) -> String {
    let status = response.status();
    let headers = ["content-range", "content-length", "content-encoding", "content-type", "last-modified"]
        .map(|name| response.headers().get(name).cloned());
    let body = response.bytes().await.unwrap();
    if status.is_success() {
        format!("{status} {headers:?} {}", blake3::hash(&body))
    } else {
        format!("{status} {:?}", elements(&String::from_utf8_lossy(&body), "Code"))
    }
}

/// A listing's metadata and tags, in order.
async fn listed_metadata(response: Response) -> Vec<String> {
    let xml = response.text().await.unwrap();
    let all = elements(&xml, "UserMetadata").concat().replace("><", ">\n<");
    let mut lines: Vec<_> = all.lines().chain(elements(&xml, "UserTags")).map(str::to_owned).collect();
    lines.sort();
    lines
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn parts_ranges_conditions_and_metadata_agree_with_minio() {
    let mut lake = Lake::new(Kind::Minio).await;
    lake.author.bucket("out").unwrap().put_with("key", content(1, 1000), METADATA).await;
    lake.start().await;

    let cases: [(Pairs<'_>, Pairs<'_>); 12] = [
        (&[], &[]),
        (&[("partNumber", "1")], &[]),
        (&[("partNumber", "2")], &[]),
        (&[("partNumber", "1")], &[("if-match", "\"other\"")]),
        (&[], &[("range", "bytes=10-19")]),
        (&[], &[("range", "bytes=990-2000")]),
        (&[], &[("range", "bytes=-2000")]),
        (&[], &[("range", "bytes=1000-")]),
        (&[], &[("range", "bytes=-0")]),
        (&[], &[("range", "bytes=a-b")]),
        (&[], &[("range", "bytes=0-1,2000-")]),
        (&[], &[("if-unmodified-since", LONG_AGO)]),
    ];
    let mut differences = Vec::new();
    for (query, headers) in cases {
        for method in [Method::Get, Method::Head] {
            let [server, gateway] = both(&lake, method, "key", query, headers).await;
            let expected = summary(server).await;
            let actual = summary(gateway).await;
            if actual != expected {
                differences.push(format!("{method:?} {query:?} {headers:?}: {actual}, expected {expected}"));
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");

    let [server, gateway] = both(&lake, Method::Get, "", &[("list-type", "2"), ("metadata", "true")], &[]).await;
    let actual = listed_metadata(gateway).await;
    assert_eq!(actual.len(), METADATA.len(), "{actual:?}");
    assert_eq!(actual, listed_metadata(server).await);
    lake.finish().await;
}
