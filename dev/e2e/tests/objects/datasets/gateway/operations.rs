//! Each operation and each refusal, with presigned URLs and with signed headers.

use common::buckets::{Kind, content, put};
use rhio_blobs::bucket::Bucket as _;
use rhio_blobs::bucket::s3::{S3Config, S3Credentials, S3Login, S3Server};
use rhio_core::object::ObjectKey;
use testkit::gateway::{ACCESS_KEY, Listing, Method, SECRET_KEY};

use super::fixture::{Lake, assert_body, assert_error, elements, send};

const ODD_KEY: &str = "odd/a b+c&d=é.txt";
const KEYS: [&str; 7] = ["a", "d.txt", "d/1", "d/2", "d/e/3", "large", ODD_KEY];
const LONG_AGO: &str = "Sat, 01 Jan 2000 00:00:00 GMT";

#[tokio::test]
async fn a_light_node_lists_reads_and_refuses_as_s3_does() {
    let (mut lake, large) = (Lake::new(Kind::Folder).await, content(1, 100_000));
    for key in KEYS {
        put(&lake.author, "out", key, key).await;
    }
    put(&lake.author, "out", "a", "").await;
    put(&lake.author, "out", "large", large.clone()).await;
    lake.light.rhio.rewrite_config(|config| {
        let buckets = &mut config.s3_gateway.as_mut().unwrap()["buckets"];
        for name in ["pond", "pool"] {
            buckets[name] = buckets["lake"].clone();
        }
    });
    lake.start().await;

    check_buckets(&lake).await;
    check_paging(&lake).await;
    check_listed_fields(&lake).await;
    check_refusals(&lake).await;
    check_parts(&lake, &large).await;
    check_ranges(&lake, &large).await;
    check_conditions(&lake).await;
    check_signed_headers(&lake).await;
    lake.finish().await;
}

async fn text(lake: &Lake, path: &str, query: &[(&str, &str)]) -> String {
    let response = lake.request(Method::Get, path, query).await;
    let (status, text) = (response.status(), response.text().await.unwrap());
    assert_eq!(status, 200, "{query:?}: {text}");
    text
}

async fn check_buckets(lake: &Lake) {
    let buckets = text(lake, "", &[]).await;
    assert_eq!(elements(&buckets, "Name"), ["lake", "pond", "pool"]);
    let first = text(lake, "", &[("max-buckets", "1"), ("prefix", "po")]).await;
    assert_eq!(
        ["Name", "Prefix", "BucketRegion"].map(|name| elements(&first, name)),
        [["pond"], ["po"], ["us-east-1"]]
    );
    let token = elements(&first, "ContinuationToken")[0];
    let last = text(lake, "", &[("max-buckets", "1"), ("prefix", "po"), ("continuation-token", token)]).await;
    assert!(elements(&last, "Name") == ["pool"] && !last.contains("ContinuationToken"), "{last}");
    assert!(!text(lake, "", &[("bucket-region", "eu-west-3")]).await.contains("<Name>"));
    assert!(text(lake, "lake", &[("location", "")]).await.contains("<LocationConstraint"));
    assert_eq!(lake.request(Method::Head, "lake", &[]).await.status(), 200);
    assert_eq!(lake.request(Method::Head, "out", &[]).await.status(), 404);
}

/// Lists in pages of two, which `|` separates. `cursor` is the parameter that selects the next page.
async fn pages(lake: &Lake, query: &[(&str, &str)], cursor: &str) -> String {
    let (mut pages, mut next) = (Vec::new(), None::<String>);
    while pages.len() < KEYS.len() {
        let mut query = query.to_vec();
        query.push(("max-keys", "2"));
        query.extend(next.as_deref().map(|next| (cursor, next)));
        let page = Listing::parse(&text(lake, "lake", &query).await);
        let names = page.names();
        pages.push(names.join(" "));
        if !page.is_truncated {
            break;
        }
        // Without a delimiter, version 1 may omit NextMarker.
        next = page.next.clone().or_else(|| names.last().map(|&name| name.to_owned()));
    }
    pages.join("|")
}

async fn check_paging(lake: &Lake) {
    let versions = [(None, "marker", "marker"), (Some(("list-type", "2")), "start-after", "continuation-token")];
    for (version, after, cursor) in versions {
        for (mut query, expected) in [
            (vec![("prefix", "d")], "d.txt d/1|d/2 d/e/3"),
            (vec![("delimiter", "/")], "a d.txt|large d/|odd/"),
            (vec![("delimiter", "/"), (after, "a")], "d.txt d/|large odd/"),
            (vec![("delimiter", "/"), ("prefix", "d/")], "d/1 d/2|d/e/"),
            (vec![("prefix", "odd/a b+")], ODD_KEY),
            (vec![("prefix", "missing/")], ""),
        ] {
            query.extend(version);
            assert_eq!(pages(lake, &query, cursor).await, expected, "{query:?}");
        }
    }
}

async fn check_listed_fields(lake: &Lake) {
    for (query, element, count) in [
        (vec![], "Owner", KEYS.len()),
        (vec![("list-type", "2")], "Owner", 0),
        (vec![("list-type", "2"), ("fetch-owner", "true")], "Owner", KEYS.len()),
        (vec![("list-type", "2")], "UserMetadata", 0),
        (vec![("list-type", "2"), ("metadata", "true")], "X-Amz-Meta-Mtime", KEYS.len()),
    ] {
        assert_eq!(elements(&text(lake, "lake", &query).await, element).len(), count, "{element} with {query:?}");
    }
}

/// The Java SDKs request part 1 of every object, and take the number of parts from the response.
async fn check_parts(lake: &Lake, large: &[u8]) {
    for (method, body) in [(Method::Head, &large[..0]), (Method::Get, large)] {
        let response = lake.request(method, "lake/large", &[("partNumber", "1")]).await;
        let headers = ["x-amz-mp-parts-count", "content-range", "content-length"].map(|name| &response.headers()[name]);
        assert_eq!(headers, ["1", "bytes 0-99999/100000", "100000"]);
        assert_body(response, 206, body).await;
    }
    assert_body(lake.request(Method::Get, "lake/a", &[("partNumber", "1")]).await, 200, b"").await;
    assert_error(lake.request(Method::Get, "lake/large", &[("partNumber", "2")]).await, 416, "InvalidPartNumber").await;
}

async fn check_refusals(lake: &Lake) {
    let signed = lake.gateway.presign_get("lake", "d/1");
    for (url, code) in [
        (signed.replace("/d/1", "/d/2"), "SignatureDoesNotMatch"),
        (signed.replace(ACCESS_KEY, "UNKNOWN"), "InvalidAccessKeyId"),
        (format!("{}/lake/d/1", lake.gateway.url()), "AccessDenied"),
    ] {
        assert_error(send(Method::Get, &url, &[]).await.unwrap(), 403, code).await;
    }
    for method in [Method::Put, Method::Post, Method::Delete] {
        assert_error(lake.request(method, "lake/d/1", &[]).await, 403, "AccessDenied").await;
    }
    for (path, subresource) in [("lake", "versions"), ("lake/d/1", "acl")] {
        assert_error(lake.request(Method::Get, path, &[(subresource, "")]).await, 501, "NotImplemented").await;
    }
    assert_error(lake.request(Method::Get, "out/d/1", &[]).await, 404, "NoSuchBucket").await;
    for key in ["missing", "d", "d/"] {
        assert_error(lake.get(key, &[]).await, 404, "NoSuchKey").await;
    }
}

async fn check_ranges(lake: &Lake, large: &[u8]) {
    for (range, first, last) in [
        ("bytes=20001-40000", 20_001_usize, 40_000_usize),
        ("bytes=-8", 99_992, 99_999),
        // polars requests this footer whatever the size of the file.
        ("bytes=-262144", 0, 99_999),
        ("bytes=90000-", 90_000, 99_999),
        ("bytes=99999-200000", 99_999, 99_999),
    ] {
        let response = lake.get("large", &[("range", range)]).await;
        let headers = response.headers().clone();
        assert_body(response, 206, &large[first..=last]).await;
        assert_eq!(headers["content-range"], format!("bytes {first}-{last}/100000"));
    }
    assert_error(lake.get("large", &[("range", "bytes=100000-")]).await, 416, "InvalidRange").await;
    for ignored in ["bytes=9-5", "bytes=a-b", "0-5", "bytes=0-1,200000-"] {
        assert_body(lake.get("large", &[("range", ignored)]).await, 200, large).await;
    }
    let refusal = lake.get("a", &[("range", "bytes=0-9")]).await.text().await.unwrap();
    assert_eq!(["RangeRequested", "ActualObjectSize"].map(|name| elements(&refusal, name)), [["bytes=0-9"], ["0"]]);
    assert_body(lake.get("a", &[("range", "bytes=-8")]).await, 200, b"").await;
    assert_body(lake.get("large", &[]).await, 200, large).await;
    assert_body(lake.get("a", &[]).await, 200, b"").await;
    assert_body(lake.get(ODD_KEY, &[]).await, 200, ODD_KEY.as_bytes()).await;
}

async fn check_conditions(lake: &Lake) {
    let head = lake.request(Method::Head, "lake/d/1", &[]).await;
    let [length, etag, modified] =
        ["content-length", "etag", "last-modified"].map(|name| head.headers()[name].to_str().unwrap());
    assert_eq!(length, "3");
    assert_eq!(etag, format!("\"{}-1\"", blake3::hash(b"d/1")));
    for (headers, status) in [
        (vec![("if-match", etag)], 200_u16),
        (vec![("if-match", "\"other\"")], 412),
        (vec![("if-none-match", etag)], 304),
        (vec![("if-modified-since", modified)], 304),
        (vec![("if-modified-since", LONG_AGO)], 200),
        (vec![("if-modified-since", "Fri, 01 Jan 2100 00:00:00 GMT")], 200),
        (vec![("if-unmodified-since", modified)], 200),
        (vec![("if-unmodified-since", LONG_AGO)], 412),
        (vec![("if-match", etag), ("if-unmodified-since", LONG_AGO)], 200),
        (vec![("if-none-match", "\"other\""), ("if-modified-since", modified)], 200),
    ] {
        assert_eq!(lake.get("d/1", &headers).await.status(), status, "{headers:?}");
    }
}

async fn check_signed_headers(lake: &Lake) {
    let keys = S3Credentials { access_key: ACCESS_KEY.into(), secret_key: SECRET_KEY.into(), session_token: None };
    let config = S3Config { login: S3Login::Keys(keys), ..S3Config::new(lake.gateway.url(), "eu-west-3") };
    let bucket = S3Server::connect(config).unwrap().bucket("lake").unwrap();
    let page = bucket.list(None).await.unwrap();
    assert_eq!(page.objects.iter().map(|object| object.key.as_str()).collect::<Vec<_>>(), KEYS);

    let key = ObjectKey::new(ODD_KEY).unwrap();
    let object = bucket.head(&key).await.unwrap().unwrap();
    let range = bucket.read(&key, &object.etag, 4..9).await.unwrap();
    assert_eq!(range.collect().await.unwrap(), "a b+c");
}
