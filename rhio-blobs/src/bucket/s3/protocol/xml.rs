//! Parses S3's XML responses, tolerating the deviations of known servers.

use std::borrow::Cow;
use std::time::SystemTime;

use percent_encoding::percent_decode_str;
use quick_xml::de::from_str;
use serde::Deserialize;

use super::headers::{timestamp, unquoted, whole_seconds};
use crate::bucket::{Etag, Part};

/// What a server that ignores `encoding-type`, such as versitygw, lists in place of a character that XML 1.0 forbids.
pub(crate) const MASK: char = char::REPLACEMENT_CHARACTER;

/// The characters that [`MASK`] may stand for, the likeliest first.
pub(crate) fn maskable() -> impl DoubleEndedIterator<Item = char> {
    let controls = ('\u{1}'..='\u{1f}').filter(|c| !matches!(c, '\t' | '\n' | '\r' | '\u{1b}'));
    [MASK, '\u{1b}'].into_iter().chain(controls).chain(['\u{fffe}', '\u{ffff}'])
}

/// How faithfully a listed name represents its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum NameFidelity {
    #[default]
    Exact,
    /// It contains [`MASK`].
    Masked,
    /// The key is not UTF-8.
    Invalid,
}

/// An object as the server lists it. Servers omit or garble any of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ListEntry {
    pub(crate) name: String,
    pub(crate) fidelity: NameFidelity,
    pub(crate) size: Option<u64>,
    pub(crate) etag: Option<Etag>,
    pub(crate) modified: Option<u64>,
}

impl ListEntry {
    /// Whether the server would list this key under the entry's name.
    pub(crate) fn is_key(&self, key: &str) -> bool {
        match self.fidelity {
            NameFidelity::Exact => self.name == key,
            NameFidelity::Masked => {
                self.name.chars().eq(key.chars().map(|c| maskable().find(|m| *m == c).map_or(c, |_| MASK)))
            }
            NameFidelity::Invalid => false,
        }
    }
}

/// One response to ListObjectsV2.
#[derive(Debug)]
pub(crate) struct ListPage {
    pub(crate) entries: Vec<ListEntry>,
    pub(crate) is_truncated: bool,
    /// `None` if it is missing or masked.
    pub(crate) token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ListBucketResult {
    is_truncated: String,
    key_count: Option<String>,
    next_continuation_token: String,
    encoding_type: String,
    contents: Vec<Contents>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Contents {
    key: String,
    size: String,
    e_tag: String,
    last_modified: String,
}

pub(crate) fn list_page(body: &[u8]) -> Result<ListPage, String> {
    // A name that is not UTF-8 must not hide the others.
    let text = String::from_utf8_lossy(body);
    let result: ListBucketResult = parse(&text, "ListBucketResult")?;
    let token = result.next_continuation_token;
    let has_fields = result.key_count.is_some() || !token.is_empty() || !result.contents.is_empty();
    // Another document must not pass for an empty listing.
    let is_truncated = boolean(&result.is_truncated).or(has_fields.then_some(!token.is_empty()));
    let is_truncated = is_truncated.ok_or("the server's listing has no IsTruncated, KeyCount or Contents")?;
    let is_encoded = result.encoding_type.trim() == "url";
    let entry = |object: Contents| {
        let (name, fidelity) = match is_encoded.then(|| url_decoded(&object.key)) {
            // `text` is owned if the body was not UTF-8. The U+FFFD may then be from that conversion, and not a mask.
            _ if object.key.contains(MASK) && matches!(text, Cow::Owned(_)) => (object.key, NameFidelity::Invalid),
            Some(Some(name)) => (name, NameFidelity::Exact),
            Some(None) => (object.key, NameFidelity::Invalid),
            None if object.key.contains(MASK) => (object.key, NameFidelity::Masked),
            None => (object.key, NameFidelity::Exact),
        };
        let size = object.size.trim().parse().ok();
        let modified = timestamp(&object.last_modified).map(whole_seconds);
        ListEntry { name, fidelity, size, etag: unquoted(&object.e_tag), modified }
    };
    let entries = result.contents.into_iter().map(entry).collect();
    let token = Some(token).filter(|token| !token.is_empty() && !token.contains(MASK));
    Ok(ListPage { entries, is_truncated, token })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListAllMyBucketsResult {
    buckets: Option<BucketList>,
    continuation_token: Option<String>,
}

#[derive(Deserialize)]
struct BucketList {
    #[serde(rename = "Bucket", default)]
    buckets: Vec<ListedBucket>,
}

#[derive(Deserialize)]
struct ListedBucket {
    #[serde(rename = "Name")]
    name: String,
}

/// Parses a page of ListBuckets. Also returns the token of the next page.
pub(crate) fn buckets(text: &str) -> Result<(Vec<String>, Option<String>), String> {
    const ROOT: &str = "ListAllMyBucketsResult";
    let result: ListAllMyBucketsResult = parse(text, ROOT)?;
    // Another document must not pass for an empty list.
    if result.buckets.is_none() && root(text) != Some(ROOT) {
        return Err(unexpected_root(text, ROOT));
    }
    let names = result.buckets.into_iter().flat_map(|list| list.buckets).map(|bucket| bucket.name);
    Ok((names.collect(), result.continuation_token.filter(|token| !token.is_empty())))
}

#[derive(Deserialize)]
struct InitiateMultipartUploadResult {
    #[serde(rename = "UploadId")]
    id: String,
}

/// Parses the response to CreateMultipartUpload.
pub(crate) fn upload_id(text: &str) -> Result<String, String> {
    parse(text, "InitiateMultipartUploadResult").map(|result: InitiateMultipartUploadResult| result.id)
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ListPartsResult {
    is_truncated: String,
    next_part_number_marker: String,
    checksum_algorithm: Option<String>,
    #[serde(rename = "Part")]
    parts: Vec<ListedPart>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedPart {
    part_number: u32,
    size: u64,
    e_tag: String,
    last_modified: Option<String>,
    #[serde(rename = "ChecksumCRC64NVME")]
    crc: Option<String>,
}

/// The CRCs in a page of ListParts, by part number. `None` unless the upload has declared this algorithm.
pub(crate) fn part_crcs(text: &str, algorithm: &str) -> Option<impl Iterator<Item = (u32, String)>> {
    let result: ListPartsResult = parse(text, "ListPartsResult").ok()?;
    let crcs = result.parts.into_iter().filter_map(|part| Some((part.part_number, part.crc?)));
    result.checksum_algorithm?.eq_ignore_ascii_case(algorithm).then_some(crcs)
}

/// A part, and when it was written, in milliseconds since the Unix epoch.
type TimedPart = (Part, u64);

/// Parses a page of ListParts. Also returns the marker of the next page.
pub(crate) fn parts(text: &str) -> Result<(Vec<TimedPart>, Option<u32>), String> {
    let result: ListPartsResult = parse(text, "ListPartsResult")?;
    let mut parts = Vec::with_capacity(result.parts.len());
    for part in result.parts {
        let etag = unquoted(&part.e_tag).ok_or("the server's ListParts response has a part without an ETag")?;
        let modified = part.last_modified.as_deref().and_then(timestamp).unwrap_or(0);
        parts.push((Part { number: part.part_number, size: part.size, etag }, modified));
    }
    let next = result.next_part_number_marker.trim().parse().ok().filter(|next| *next > 0);
    if boolean(&result.is_truncated) != Some(true) {
        return Ok((parts, None));
    }
    Ok((parts, Some(next.ok_or("the server's ListParts response is truncated but has no next part marker")?)))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ListMultipartUploadsResult {
    is_truncated: String,
    next_key_marker: Option<String>,
    next_upload_id_marker: Option<String>,
    #[serde(rename = "Upload")]
    uploads: Vec<UploadEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UploadEntry {
    key: String,
    upload_id: String,
    initiated: Option<String>,
}

/// One page of ListMultipartUploads.
#[derive(Debug)]
pub(crate) struct UploadsPage {
    /// Key, upload ID and initiation time, which is 0 if the server omits it.
    pub(crate) uploads: Vec<(String, String, u64)>,
    /// The key marker and upload ID marker of the next page. Some servers return only one of them.
    pub(crate) next: Option<(Option<String>, Option<String>)>,
}

pub(crate) fn uploads(text: &str) -> Result<UploadsPage, String> {
    let result: ListMultipartUploadsResult = parse(text, "ListMultipartUploadsResult")?;
    let uploads = result.uploads.into_iter().map(|upload| {
        let initiated = upload.initiated.as_deref().and_then(timestamp).unwrap_or(0);
        (upload.key, upload.upload_id, initiated)
    });
    let is_truncated = boolean(&result.is_truncated) == Some(true);
    let next = is_truncated.then_some((result.next_key_marker, result.next_upload_id_marker));
    Ok(UploadsPage { uploads: uploads.collect(), next })
}

#[derive(Deserialize)]
struct Tagging {
    #[serde(rename = "TagSet")]
    set: Option<TagSet>,
}

#[derive(Deserialize)]
struct TagSet {
    #[serde(rename = "Tag", default)]
    tags: Vec<Tag>,
}

#[derive(Deserialize)]
struct Tag {
    #[serde(rename = "Key")]
    name: String,
    #[serde(rename = "Value", default)]
    value: String,
}

/// An object's tags, as names and values.
pub(crate) fn tags(text: &str) -> Result<Vec<(String, String)>, String> {
    let result: Tagging = parse(text, "Tagging")?;
    if result.set.is_none() && root(text) != Some("Tagging") {
        return Err(unexpected_root(text, "Tagging"));
    }
    Ok(result.set.into_iter().flat_map(|set| set.tags).map(|tag| (tag.name, tag.value)).collect())
}

#[derive(Deserialize)]
struct Retention {
    #[serde(rename = "RetainUntilDate")]
    until: String,
}

/// The end of an object's retention period. The root element's name differs between servers.
pub(crate) fn retained_until(text: &str) -> Option<SystemTime> {
    let retention: Retention = from_str(text).ok()?;
    rhio_dates::parse_rfc3339(retention.until.trim())
}

#[derive(Deserialize)]
struct VersioningConfiguration {
    #[serde(rename = "Status")]
    status: Option<String>,
}

/// Whether a bucket's versioning is enabled. `None` if the document is invalid.
pub(crate) fn is_versioned(text: &str) -> Option<bool> {
    from_str::<VersioningConfiguration>(text).ok().map(|versioning| versioning.status.as_deref() == Some("Enabled"))
}

#[derive(Deserialize)]
struct ListVersionsResult {
    #[serde(rename = "$value", default)]
    children: Vec<VersionsChild>,
}

#[derive(Deserialize)]
enum VersionsChild {
    Version(VersionEntry),
    DeleteMarker(VersionEntry),
    #[serde(other)]
    Other,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct VersionEntry {
    key: String,
    version_id: String,
    e_tag: String,
}

/// A version or a delete marker in a versioned bucket.
#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) key: String,
    pub(crate) id: String,
    pub(crate) etag: Option<Etag>,
    pub(crate) is_delete_marker: bool,
}

/// The entries of a ListObjectVersions response, in its order.
pub(crate) fn versions(text: &str) -> Result<Vec<Version>, String> {
    let result: ListVersionsResult = parse(text, "ListVersionsResult")?;
    let versions = result.children.into_iter().filter_map(|child| {
        let (entry, is_delete_marker) = match child {
            VersionsChild::Version(entry) => (entry, false),
            VersionsChild::DeleteMarker(entry) => (entry, true),
            VersionsChild::Other => return None,
        };
        Some(Version { etag: unquoted(&entry.e_tag), key: entry.key, id: entry.version_id, is_delete_marker })
    });
    Ok(versions.collect())
}

#[derive(Deserialize)]
struct LegalHold {
    #[serde(rename = "Status")]
    status: String,
}

pub(crate) fn is_on_hold(text: &str) -> bool {
    from_str::<LegalHold>(text).is_ok_and(|hold| hold.status == "ON")
}

#[derive(Deserialize)]
struct ObjectLockConfiguration {
    #[serde(rename = "Rule")]
    rule: Option<LockRule>,
}

#[derive(Deserialize)]
struct LockRule {
    #[serde(rename = "DefaultRetention")]
    retention: DefaultRetention,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DefaultRetention {
    days: Option<u64>,
    years: Option<u64>,
}

/// The bucket's default retention period in days, if it has one.
pub(crate) fn default_retention(text: &str) -> Option<u64> {
    let configuration: ObjectLockConfiguration = from_str(text).ok()?;
    let DefaultRetention { days, years } = configuration.rule?.retention;
    days.or(years.map(|years| years.saturating_mul(365)))
}

#[derive(Deserialize)]
struct WriteResult {
    #[serde(rename = "ETag")]
    etag: String,
    #[serde(rename = "ChecksumCRC64NVME")]
    crc: Option<String>,
}

/// The CRC of the whole object that a completed upload reports.
pub(crate) fn object_crc(text: &str) -> Option<String> {
    from_str::<WriteResult>(text).ok()?.crc
}

/// The ETag in the result of CopyObject or CompleteMultipartUpload.
pub(crate) fn etag(text: &str) -> Result<Etag, String> {
    let stored: WriteResult =
        from_str(text).map_err(|_| unexpected_root(text, "CopyObjectResult or CompleteMultipartUploadResult"))?;
    unquoted(&stored.etag).ok_or_else(|| "the server returned no ETag for the write".into())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorDocument {
    code: String,
    message: String,
}

/// Code and message, if the document is an error.
pub(crate) fn error_document(text: &str) -> Option<(String, String)> {
    if root(text)? != "Error" {
        return None;
    }
    let error: ErrorDocument =
        from_str(text).unwrap_or(ErrorDocument { code: "unreadable".into(), message: String::new() });
    Some((error.code, error.message))
}

/// Keeps the latest upload of each part number, because SeaweedFS 4.48 lists all of them. Drops a part if the
/// timestamps cannot order its uploads.
pub(crate) fn latest_parts(mut parts: Vec<TimedPart>) -> Vec<Part> {
    parts.sort_by_key(|(part, modified)| (part.number, *modified));
    let same_number = |a: &TimedPart, b: &TimedPart| a.0.number == b.0.number;
    let latest = parts.chunk_by(same_number).filter_map(|written| {
        let (last, modified) = written.last()?;
        let is_unambiguous = written.iter().all(|(part, time)| time < modified || part == last);
        is_unambiguous.then(|| last.clone())
    });
    latest.collect()
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str, name: &str) -> Result<T, String> {
    // The SDKs ignore the root's name, and servers use others: AIStore has `ListObjectResult`.
    let is_error = |root: &str| ["Error", "ErrorResponse", "html"].iter().any(|other| root.eq_ignore_ascii_case(other));
    if root(text).is_none_or(is_error) {
        return Err(unexpected_root(text, name));
    }
    from_str(text).map_err(|e| format!("failed to parse the server's {name} response: {e}"))
}

fn unexpected_root(text: &str, name: &str) -> String {
    let got: String = root(text).unwrap_or("an unrecognized body").chars().take(50).collect();
    format!("unexpected response from the server: expected {name}, got {got}")
}

/// The name of the outermost element.
fn root(text: &str) -> Option<&str> {
    let mut rest = text.trim_start_matches('\u{feff}');
    loop {
        rest = rest.trim_start().strip_prefix('<')?;
        match rest.strip_prefix(['?', '!']) {
            Some(after) => rest = after.split_once('>')?.1,
            None => return rest.split(|c: char| c.is_whitespace() || matches!(c, '>' | '/')).next(),
        }
    }
}

fn url_decoded(text: &str) -> Option<String> {
    // Form encoding: `+` is a space, and a literal plus is percent-encoded.
    percent_decode_str(&text.replace('+', " ")).decode_utf8().ok().map(Cow::into_owned)
}

fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::headers::millis;
    use super::*;

    fn page(text: &str) -> Result<ListPage, String> {
        list_page(text.as_bytes())
    }

    fn listing(rest: &str) -> String {
        format!(
            "<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"http://x/\"><Name>b</Name>{rest}</ListBucketResult>"
        )
    }

    fn object(key: &str) -> String {
        let time = "2020-12-01T20:43:11.794Z";
        format!(
            "<Contents><Key>{key}</Key><LastModified>{time}</LastModified><ETag>&quot;e&quot;</ETag><Size>4</Size>\
             <Owner><ID>1</ID></Owner></Contents>"
        )
    }

    #[test]
    fn keys_are_decoded_if_the_server_has_encoded_them() {
        let names = |encoding: &str, keys: &[&str]| {
            let objects: String = keys.iter().copied().map(object).collect();
            let page = page(&listing(&format!("<EncodingType>{encoding}</EncodingType>{objects}"))).unwrap();
            page.entries.into_iter().map(|entry| (entry.name, entry.fidelity)).collect::<Vec<_>>()
        };
        let (exact, invalid) =
            (|name: &str| (name.to_owned(), NameFidelity::Exact), ("%FF".into(), NameFidelity::Invalid));
        assert_eq!(names("url", &["a+b%2Bc", "%EF%BF%BD", "%FF"]), [exact("a b+c"), exact("\u{fffd}"), invalid]);
        let masked = ("a\u{fffd}".into(), NameFidelity::Masked);
        assert_eq!(names("", &[" a+%2B ", "&#x1b;", "a\u{fffd}"]), [exact(" a+%2B "), exact("\u{1b}"), masked]);
    }

    #[test]
    fn an_entry_may_lack_any_field() {
        let (etag, time) = ("<ETag>&quot;e&quot;</ETag>", "<LastModified>2020-12-01T20:43:11.794Z</LastModified>");
        let whole = page(&listing(&object("k"))).unwrap().entries.remove(0);
        assert_eq!(
            (whole.size, &whole.etag, whole.modified),
            (Some(4), &Some(Etag("e".into())), Some(1_606_855_391_000))
        );
        for (part, other, expected) in [
            (etag, "", ListEntry { etag: None, ..whole.clone() }),
            (etag, "<ETag>&quot;&quot;</ETag>", ListEntry { etag: None, ..whole.clone() }),
            (time, "", ListEntry { modified: None, ..whole.clone() }),
            (time, "<LastModified>yesterday</LastModified>", ListEntry { modified: None, ..whole.clone() }),
            ("<Size>4</Size>", "<Size>-1</Size>", ListEntry { size: None, ..whole.clone() }),
            ("<Size>4</Size>", "<Size/>", ListEntry { size: None, ..whole.clone() }),
            ("<Key>k</Key>", "", ListEntry { name: String::new(), ..whole.clone() }),
        ] {
            let text = listing(&(object("k").replace(part, other) + &object("k")));
            assert_eq!(page(&text).unwrap().entries, [expected, whole.clone()], "{other}");
        }
    }

    #[test]
    fn other_root_names_and_missing_optional_fields_are_accepted() {
        assert!(!page("<ListObjectResult><IsTruncated>False</IsTruncated></ListObjectResult>").unwrap().is_truncated);
        assert!(!page(&listing("<KeyCount>0</KeyCount>")).unwrap().is_truncated);
        assert!(page(&listing("<NextContinuationToken>t</NextContinuationToken>")).unwrap().is_truncated);
        assert_eq!(
            upload_id("<InitiateMultipartUpload><UploadId>u</UploadId></InitiateMultipartUpload>").unwrap(),
            "u"
        );
        assert_eq!(parts("<ListPartsOutput><NextPartNumberMarker/></ListPartsOutput>"), Ok((Vec::new(), None)));
        assert_eq!(tags("<Tagging/>"), Ok(Vec::new()));
        assert_eq!(tags("<Output><TagSet><Tag><Key>a</Key></Tag></TagSet></Output>").unwrap().len(), 1);
        assert!(tags("<Other/>").is_err() && uploads("<html/>").is_err() && page("<Other/>").is_err());
    }

    #[test]
    fn a_truncated_listing_is_rejected() {
        let text = listing(&format!("<IsTruncated>false</IsTruncated>{}{}", object("a"), object("b")));
        assert_eq!(page(&text).unwrap().entries.len(), 2);
        for end in 0..text.len() {
            assert!(page(&text[..end]).is_err(), "{}", &text[..end]);
        }
    }

    #[test]
    fn other_documents_are_not_parsed_as_a_listing() {
        for text in [
            String::new(),
            "<html><body>sign in</body></html>".into(),
            "<Error><Code>x</Code></Error>".into(),
            listing(""),
            listing("<IsTruncated>false</IsTruncated>").replace("</ListBucketResult>", ""),
        ] {
            assert!(page(&text).is_err(), "{text}");
        }
        let more = listing("<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>");
        assert_eq!(page(&more).unwrap().token.as_deref(), Some("t"));
    }

    #[test]
    fn the_later_upload_of_a_duplicate_part_wins() {
        let part = |number, etag: &str| Part { number, size: 1, etag: Etag(etag.into()) };
        let listed = vec![
            (part(2, "only"), 0),
            (part(1, "later"), 2),
            (part(1, "early"), 1),
            (part(3, "one"), 5),
            (part(3, "other"), 5),
            (part(4, "same"), 5),
            (part(4, "same"), 5),
        ];
        assert_eq!(latest_parts(listed), [part(1, "later"), part(2, "only"), part(4, "same")]);
    }

    #[test]
    fn an_error_document_is_distinguished_from_a_result() {
        let text = "<?xml version=\"1.0\"?><Error><Code>InternalError</Code><Message>a &amp; b</Message></Error>";
        assert_eq!(error_document(text), Some(("InternalError".into(), "a & b".into())));
        assert_eq!(error_document("<CopyObjectResult><ETag>\"e\"</ETag></CopyObjectResult>"), None);
        assert_eq!(etag("<CopyObjectResult><ETag>\"e\"</ETag></CopyObjectResult>"), Ok(Etag("e".into())));
        assert!(etag(text).is_err());
    }

    #[test]
    fn object_lock_documents_are_parsed_under_any_root_name() {
        let until = "<RetainUntilDate>2026-12-17T19:32:03.274379Z</RetainUntilDate>";
        for name in ["Retention", "ObjectLockRetention"] {
            let time = retained_until(&format!("<{name}><Mode>GOVERNANCE</Mode>{until}</{name}>")).unwrap();
            assert_eq!(millis(time), 1_797_535_923_274);
        }
        assert!(is_on_hold("<LegalHold xmlns=\"http://x/\"><Status>ON</Status></LegalHold>"));
        let rule = |period: &str| {
            let retention = format!("<DefaultRetention><Mode>GOVERNANCE</Mode>{period}</DefaultRetention>");
            default_retention(&format!("<ObjectLockConfiguration><Rule>{retention}</Rule></ObjectLockConfiguration>"))
        };
        assert_eq!((rule("<Days>3</Days>"), rule("<Years>2</Years>"), rule("")), (Some(3), Some(730), None));
        let error = "<Error><Code>NoSuchObjectLockConfiguration</Code></Error>";
        assert!(retained_until(error).is_none() && !is_on_hold(error) && default_retention(error).is_none());
        assert_eq!(default_retention("<ObjectLockConfiguration/>"), None);
    }

    #[test]
    fn tags_are_names_and_values() {
        let tags_of = |set: &str| tags(&format!("<Tagging xmlns=\"http://x/\">{set}</Tagging>"));
        let tag = "<TagSet><Tag><Key>a b</Key><Value>&amp;</Value></Tag><Tag><Key>c</Key><Value/></Tag></TagSet>";
        assert_eq!(tags_of(tag), Ok(vec![("a b".into(), "&".into()), ("c".into(), String::new())]));
        assert_eq!(tags_of("<TagSet></TagSet>"), Ok(Vec::new()));
        assert_eq!(tags_of("<TagSet/>"), Ok(Vec::new()));
        assert!(tags("<Error><Code>x</Code></Error>").is_err());
    }
}
