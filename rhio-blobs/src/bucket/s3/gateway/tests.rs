//! Tests of the gateway's signature check, request parser and responses.

use std::time::{Duration, UNIX_EPOCH};

use reqwest::Method;
use reqwest::header::HeaderMap;
use rhio_core::id::BlobHash;
use rhio_core::object::Attributes;

use super::*;
use crate::bucket::s3::protocol::xml;

/// The keys, time and signatures are the examples of Amazon's description of the algorithm.
const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET_KEY: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const SIGNED_AT: u64 = 1_369_353_600;
const SIGNED: &str = "GET /test.txt\nhost:examplebucket.s3.amazonaws.com\nrange:bytes=0-9\nx-amz-date:20130524T000000Z\n\
    x-amz-content-sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855\n\
    authorization:AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,\
    SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,\
    Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";
const PRESIGNED: &str = "GET /test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-SignedHeaders=host\
    &X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request\
    &X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400\
    &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404\n\
    host:examplebucket.s3.amazonaws.com";

fn with_head<T>(request: &str, run: impl FnOnce(RequestHead<'_>) -> Result<T, S3Error>) -> Result<T, Code> {
    let mut lines = request.lines();
    let (method, target) = lines.next().unwrap().split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = lines.map(|line| line.split_once(':').unwrap());
    let headers: HeaderMap = pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
    let method: Method = method.parse().unwrap();
    run(RequestHead { method: &method, path, query, headers: &headers }).map_err(|error| error.code)
}

fn check(request: &str, age_seconds: i64) -> Result<(), Code> {
    let now = UNIX_EPOCH + Duration::from_secs(SIGNED_AT.saturating_add_signed(age_seconds));
    with_head(request, |head| authenticate(head, ACCESS_KEY, SECRET_KEY, now))
}

fn listing(query: &str) -> ListRequest {
    match with_head(&format!("GET /lake?{query}"), parse) {
        Ok(Operation::ListObjects(request)) => request,
        other => panic!("{other:?}"),
    }
}

#[test]
fn amazons_examples_are_valid_within_their_time() {
    for (request, last, error) in [(SIGNED, 900, Code::RequestTimeTooSkewed), (PRESIGNED, 86_400, Code::AccessDenied)] {
        assert_eq!([-900, 0, last].map(|age| check(request, age)), [Ok(()); 3]);
        assert_eq!([-901, last + 1].map(|age| check(request, age)), [Err(error); 2]);
    }
}

#[test]
fn equivalent_spellings_keep_a_signature_valid() {
    for request in [SIGNED.replace(',', ", "), SIGNED.replace(".txt", "%2etxt"), PRESIGNED.replace("%2F", "/")] {
        assert_eq!(check(&request, 0), Ok(()), "{request}");
    }
    let request = "GET /b/k=v%20(1)//../x?prefix=a+b\nhost:h:9300\ndate:Fri, 24 May 2013 00:00:00 GMT\nx-a:1  2\nx-a:3\n\
        authorization:AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/auto/s3/aws4_request,\
        SignedHeaders=date;host;x-a,Signature=";
    // Of the path as sent, and of its canonical form.
    for signature in [
        "6f6f807b83bb817de9f3e3446f4b01c74ed0cd200bf44ada4336167b83492a66",
        "36cb6a27595da12b7307985e663624e3be752080d1c103221834c72a4711ebf9",
    ] {
        assert_eq!(check(&format!("{request}{signature}"), 0), Ok(()));
    }
}

#[test]
fn changed_and_malformed_signatures_are_refused() {
    for (request, from, to, code) in [
        (SIGNED, "GET", "HEAD", Code::SignatureDoesNotMatch),
        (SIGNED, "/test", "//test", Code::SignatureDoesNotMatch),
        (SIGNED, "0-9", "0-8", Code::SignatureDoesNotMatch),
        (SIGNED, "db41", "", Code::SignatureDoesNotMatch),
        (SIGNED, "AKIA", "other/", Code::InvalidAccessKeyId),
        (SIGNED, "host;", "", Code::AuthorizationHeaderMalformed),
        (SIGNED, "host;", "host;host;", Code::AuthorizationHeaderMalformed),
        (SIGNED, "/s3/", "/sts/", Code::AuthorizationHeaderMalformed),
        (SIGNED, "/20130524/", "/20130523/", Code::AuthorizationHeaderMalformed),
        (SIGNED, "AWS4-HMAC-SHA256", "AWS", Code::InvalidRequest),
        (SIGNED, "T000000Z", "", Code::AccessDenied),
        (SIGNED, "authorization", "other", Code::AccessDenied),
        (SIGNED, ".txt", ".txt?X-Amz-Signature=0", Code::InvalidArgument),
        (PRESIGNED, "86400", "86401", Code::SignatureDoesNotMatch),
        (PRESIGNED, "?", "?response-content-type=a&", Code::SignatureDoesNotMatch),
        (PRESIGNED, "examplebucket", "other", Code::SignatureDoesNotMatch),
        (PRESIGNED, "86400", "604801", Code::AuthorizationQueryParametersError),
        (PRESIGNED, "X-Amz-Date", "other", Code::AuthorizationQueryParametersError),
    ] {
        assert_eq!(check(&request.replace(from, to), 0), Err(code), "{from} to {to}");
    }
    assert_eq!(check("GET /b/k?AWSAccessKeyId=a&Signature=b&Expires=1", 0), Err(Code::InvalidRequest));
}

#[test]
fn requests_map_to_an_operation_or_a_refusal() {
    for (request, expected) in [
        ("GET /?x-id=ListBuckets", Ok("ListBuckets")),
        ("HEAD /b/", Ok("HeadBucket")),
        ("GET /b?location", Ok("GetBucketLocation")),
        ("GET /b/?list-type=2&fetch-owner=true&continuation-token=", Ok("ListObjects")),
        ("HEAD /b/k?versionId=null", Ok("HeadObject")),
        ("GET /b/k?X-Amz-Date=1", Ok("GetObject")),
        ("GET /?max-buckets=10000&prefix=&bucket-region=r", Ok("ListBuckets")),
        ("HEAD /b/k?partNumber=10000", Ok("HeadObject")),
        ("GET /?max-buckets=0", Err(Code::InvalidArgument)),
        ("GET /?max-buckets=10001", Err(Code::InvalidArgument)),
        ("GET /?continuation-token=YQ", Err(Code::InvalidArgument)),
        ("GET /b/k?partNumber=0", Err(Code::InvalidArgument)),
        ("GET /b/k?partNumber=1\nrange:bytes=0-1", Err(Code::InvalidRequest)),
        ("PUT /b/k", Err(Code::AccessDenied)),
        ("POST /b?delete", Err(Code::AccessDenied)),
        ("DELETE /b", Err(Code::AccessDenied)),
        ("PATCH /b/k", Err(Code::MethodNotAllowed)),
        ("GET /b?versions", Err(Code::NotImplemented)),
        ("GET /b/k?acl", Err(Code::NotImplemented)),
        ("GET /b/k?versionId=1", Err(Code::NotImplemented)),
        ("GET /b?max-keys=-1", Err(Code::InvalidArgument)),
        ("GET /b?prefix=a&prefix=b", Err(Code::InvalidArgument)),
        ("GET /b?list-type=2&continuation-token=YQ", Err(Code::InvalidArgument)),
        ("GET /b/k?response-expires=%0D%0Ax", Err(Code::InvalidArgument)),
        ("GET /b/%ff", Err(Code::InvalidUri)),
        ("GET //k", Err(Code::InvalidUri)),
    ] {
        assert_eq!(with_head(request, parse).map(|operation| operation.name()), expected, "{request}");
    }
}

#[test]
fn keys_are_decoded_once_and_never_normalized() {
    let parsed = with_head("GET /b//a+b%20%2541/../%C3%A9/?response-content-type=a%2Fb", parse);
    let Ok(Operation::GetObject(request)) = parsed else { panic!("not a GetObject") };
    assert_eq!(request.key, "/a+b %41/../é/");
    assert_eq!(request.overrides["content-type"], "a/b");
    assert_eq!(without_signature("X-Amz-Date=1&prefix=a+%2B&%58-Amz-Signature=2"), "prefix=a+%2B");
}

#[test]
fn odd_keys_and_tokens_survive_a_listing() {
    let key = "a +%20<&\"\r\né";
    let objects = [ListedObject { key: key.into(), size: 3, modified: 1_500, hash: None, attributes: None }];
    for query in ["list-type=2", "list-type=2&encoding-type=url"] {
        let text = objects_xml(&listing(query), &objects, &["0/".to_owned()], Some(key));
        assert!(text.contains("<KeyCount>2</KeyCount>") && text.contains("<CommonPrefixes><Prefix>0/</Prefix>"));
        let page = xml::list_page(text.as_bytes()).unwrap();
        assert_eq!((page.entries[0].name.as_str(), page.entries[0].modified), (key, Some(1_000)));
        let next = listing(&format!("{query}&start-after=z&continuation-token={}", page.token.unwrap()));
        assert_eq!(next.after.as_deref(), Some(key));
    }
    let request = listing("marker=a+b&delimiter=&max-keys=5000&encoding-type=url");
    assert_eq!((request.delimiter.as_deref(), request.max_keys), (None, 1000));
    assert_eq!(listing("list-type=2&metadata=true").max_keys, 100);
    let text = objects_xml(&request, &[], &[], Some("c+/"));
    assert!(text.contains("<Marker>a%20b</Marker><NextMarker>c%2B/</NextMarker>"), "{text}");
}

#[test]
fn all_three_http_date_formats_are_parsed() {
    for text in ["Sun, 06 Nov 1994 08:49:37 GMT", "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"] {
        assert_eq!(parse_http_date(text), Some(784_111_777_000), "{text}");
    }
    assert_eq!(parse_http_date("one two three four five"), None);
}

#[test]
fn headers_and_errors_have_s3s_form() {
    assert_eq!(http_date(999), "Thu, 01 Jan 1970 00:00:00 GMT");
    assert_eq!(http_date(u64::MAX), "Fri, 31 Dec 9999 23:59:59 GMT");
    assert_eq!(etag(&BlobHash::from_bytes([0xab; 32])), format!("\"{}-1\"", "ab".repeat(32)));
    let attributes = Attributes::keep([("x-amz-meta-a".to_owned(), "é".to_owned())]);
    let headers = object_headers(&attributes.tagged(vec![("t".into(), "1".into())]));
    assert_eq!((headers.len(), headers["x-amz-meta-a"].as_bytes()), (2, "é".as_bytes()));
    assert_eq!(headers["content-type"], "application/octet-stream");
    let text = S3Error::new(Code::InvalidUri, "<a>\0&b").xml("/<", "1");
    assert_eq!(xml::error_document(&text), Some(("InvalidURI".to_owned(), "<a> &b".to_owned())));
}
