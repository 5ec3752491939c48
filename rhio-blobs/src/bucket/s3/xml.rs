//! The documents that S3 answers with.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use quick_xml::de::from_str;
use quick_xml::escape::escape;
use rhio_core::object::ObjectKey;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::headers::{millis, unquoted};
use super::request::can_be_asked_for;
use crate::bucket::{Etag, Listed, Page, Part, Skipped, Unfit};

#[derive(Deserialize)]
struct ListBucketResult {
    // What tells a complete listing from any other document: never taken for granted.
    #[serde(rename = "IsTruncated")]
    truncated: bool,
    #[serde(rename = "NextContinuationToken")]
    next: Option<String>,
    #[serde(rename = "EncodingType")]
    encoding: Option<String>,
    #[serde(rename = "Contents", default)]
    objects: Vec<Contents>,
}

#[derive(Deserialize)]
struct Contents {
    // Servers leave some of these out, or write something else. That is no matter of the other objects.
    #[serde(rename = "Key", default)]
    key: String,
    #[serde(rename = "Size", default)]
    size: String,
    #[serde(rename = "ETag", default)]
    etag: String,
    #[serde(rename = "LastModified", default)]
    modified: String,
}

impl Contents {
    fn listed(&self, encoding: Option<&str>) -> Result<Listed, Skipped> {
        let name = decoded(&self.key, encoding);
        let unfit = |why| Skipped::new(name.as_deref().unwrap_or(&self.key), why);
        let unreadable = |what| unfit(Unfit::Unreadable(format!("the server's listing has no valid {what} for it")));
        // Without a version it can't be told whether it has changed.
        let etag = unquoted(&self.etag).ok_or_else(|| unfit(Unfit::Version))?;
        let key = name.as_deref().and_then(|name| ObjectKey::new(name).ok());
        let key = key.filter(|key| can_be_asked_for(key.as_str())).ok_or_else(|| unfit(Unfit::Name))?;
        let size = self.size.trim().parse().map_err(|_| unreadable("Size"))?;
        // An object's own answer has whole seconds (a date of HTTP), while MinIO and others list milliseconds. The two
        // must be the same, or the object would look changed in every listing.
        let modified = time_of(&self.modified).ok_or_else(|| unreadable("LastModified"))? / 1000 * 1000;
        Ok(Listed { key, size, etag, modified })
    }
}

/// One page of a listing. A server that does not encode names may write one that is no text, which is no matter of the
/// others.
pub(super) fn page_of(answer: &[u8]) -> Result<Page, String> {
    let text = String::from_utf8_lossy(answer);
    let mut page = page(&text)?;
    if let Cow::Owned(_) = text {
        let is_odd = |name: &str| name.contains(char::REPLACEMENT_CHARACTER);
        if page.next.as_deref().is_some_and(is_odd) {
            // Who asks so for the rest gets something else.
            return Err("cannot continue the listing: the server's continuation token is not valid text".to_owned());
        }
        let odd = page.objects.extract_if(.., |object| is_odd(object.key.as_str()));
        page.skipped.extend(odd.map(|object| Skipped::new(object.key.as_str(), Unfit::Name)));
    }
    Ok(page)
}

fn page(text: &str) -> Result<Page, String> {
    let result: ListBucketResult = parse(text, "ListBucketResult")?;
    let mut page = Page { objects: Vec::with_capacity(result.objects.len()), ..Page::default() };
    for object in result.objects {
        match object.listed(result.encoding.as_deref()) {
            Ok(listed) => page.objects.push(listed),
            Err(skipped) => page.skipped.push(skipped),
        }
    }
    if result.truncated {
        let next = result.next.filter(|next| !next.is_empty());
        page.next = Some(next.ok_or("the server's listing is truncated but has no continuation token")?);
    }
    Ok(page)
}

#[derive(Deserialize)]
struct InitiateMultipartUploadResult {
    #[serde(rename = "UploadId")]
    id: String,
}

/// The id of a begun upload.
pub(super) fn upload_id(text: &str) -> Result<String, String> {
    parse(text, "InitiateMultipartUploadResult").map(|result: InitiateMultipartUploadResult| result.id)
}

#[derive(Deserialize)]
struct ListPartsResult {
    #[serde(rename = "IsTruncated")]
    truncated: bool,
    #[serde(rename = "NextPartNumberMarker")]
    next: Option<u32>,
    #[serde(rename = "Part", default)]
    parts: Vec<ListedPart>,
}

#[derive(Deserialize)]
struct ListedPart {
    #[serde(rename = "PartNumber")]
    number: u32,
    #[serde(rename = "Size")]
    size: u64,
    #[serde(rename = "ETag")]
    etag: String,
    #[serde(rename = "LastModified")]
    modified: Option<String>,
}

/// A part, and when it was written.
type Written = (Part, u64);

/// Parts, and where the next page begins.
pub(super) fn parts(text: &str) -> Result<(Vec<Written>, Option<u32>), String> {
    let result: ListPartsResult = parse(text, "ListPartsResult")?;
    let mut parts = Vec::with_capacity(result.parts.len());
    for part in result.parts {
        let etag = unquoted(&part.etag).ok_or("the server's ListParts response has a part without an ETag")?;
        let modified = part.modified.as_deref().and_then(time_of).unwrap_or(0);
        parts.push((Part { number: part.number, size: part.size, etag }, modified));
    }
    let next = result.next.filter(|next| *next > 0);
    match result.truncated {
        true => {
            Ok((parts, Some(next.ok_or("the server's ListParts response is truncated but has no next part marker")?)))
        }
        false => Ok((parts, None)),
    }
}

#[derive(Deserialize)]
struct ListMultipartUploadsResult {
    #[serde(rename = "IsTruncated", default)]
    truncated: bool,
    #[serde(rename = "NextKeyMarker")]
    next_key: Option<String>,
    #[serde(rename = "NextUploadIdMarker")]
    next_id: Option<String>,
    #[serde(rename = "Upload", default)]
    uploads: Vec<UploadOf>,
}

#[derive(Deserialize)]
struct UploadOf {
    #[serde(rename = "Key")]
    key: String,
    #[serde(rename = "UploadId")]
    id: String,
    #[serde(rename = "Initiated")]
    begun: Option<String>,
}

/// One page of uploads.
#[derive(Debug)]
pub(super) struct Uploads {
    /// Key, id, and when it was begun: 0 where the server does not tell.
    pub(super) uploads: Vec<(String, String, u64)>,
    /// Key and id after which the next page begins. Some servers name only one of them.
    pub(super) next: Option<(Option<String>, Option<String>)>,
}

/// One page of uploads.
pub(super) fn uploads(text: &str) -> Result<Uploads, String> {
    let result: ListMultipartUploadsResult = parse(text, "ListMultipartUploadsResult")?;
    let begun = |upload: &UploadOf| upload.begun.as_deref().and_then(time_of).unwrap_or(0);
    let uploads = result.uploads.into_iter().map(|upload| {
        let begun = begun(&upload);
        (upload.key, upload.id, begun)
    });
    let next = result.truncated.then_some((result.next_key, result.next_id));
    Ok(Uploads { uploads: uploads.collect(), next })
}

#[derive(Deserialize)]
struct Tagging {
    #[serde(rename = "TagSet")]
    set: TagSet,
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
pub(super) fn tags(text: &str) -> Result<Vec<(String, String)>, String> {
    let result: Tagging = parse(text, "Tagging")?;
    Ok(result.set.tags.into_iter().map(|tag| (tag.name, tag.value)).collect())
}

#[derive(Deserialize)]
struct Retention {
    #[serde(rename = "RetainUntilDate")]
    until: String,
}

/// Until when an object is kept. The document's name differs from server to server.
pub(super) fn retained_until(text: &str) -> Option<OffsetDateTime> {
    let retention: Retention = from_str(text).ok()?;
    OffsetDateTime::parse(retention.until.trim(), &Rfc3339).ok()
}

#[derive(Deserialize)]
struct LegalHold {
    #[serde(rename = "Status")]
    status: String,
}

/// Whether an object is on legal hold.
pub(super) fn is_on_hold(text: &str) -> bool {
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
struct DefaultRetention {
    #[serde(rename = "Days")]
    days: Option<u64>,
    #[serde(rename = "Years")]
    years: Option<u64>,
}

/// For how many days a bucket keeps its objects as they are, if it does.
pub(super) fn default_retention(text: &str) -> Option<u64> {
    let configuration: ObjectLockConfiguration = from_str(text).ok()?;
    let DefaultRetention { days, years } = configuration.rule?.retention;
    days.or(years.map(|years| years.saturating_mul(365)))
}

#[derive(Deserialize)]
struct Stored {
    #[serde(rename = "ETag")]
    etag: String,
}

/// The version that a copy or a completed upload has.
pub(super) fn etag(text: &str) -> Result<Etag, String> {
    let stored: Stored = from_str(text).map_err(|_| not(text, "CopyObjectResult or CompleteMultipartUploadResult"))?;
    unquoted(&stored.etag).ok_or_else(|| "the server returned no ETag for the write".into())
}

#[derive(Deserialize)]
struct ErrorOf {
    #[serde(rename = "Code", default)]
    code: String,
    #[serde(rename = "Message", default)]
    message: String,
}

/// Code and message, if the document is an error.
pub(super) fn failure(text: &str) -> Option<(String, String)> {
    if root(text)? != "Error" {
        return None;
    }
    let error: ErrorOf = from_str(text).unwrap_or(ErrorOf { code: "unreadable".into(), message: String::new() });
    Some((error.code, error.message))
}

/// One of each part: SeaweedFS (4.48) lists what was written twice both times. It is the later one, and none where times
/// do not tell which that is.
pub(super) fn one_of_each(mut parts: Vec<Written>) -> Vec<Part> {
    parts.sort_by_key(|(part, modified)| (part.number, *modified));
    let same_number = |a: &Written, b: &Written| a.0.number == b.0.number;
    let of_each = parts.chunk_by(same_number).filter_map(|written| {
        let (last, modified) = written.last()?;
        let clear = written.iter().all(|(part, time)| time < modified || part == last);
        clear.then(|| last.clone())
    });
    of_each.collect()
}

/// What asks to make an object of parts.
pub(super) fn completion(parts: &[Part]) -> String {
    let mut text = String::from("<CompleteMultipartUpload xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">");
    for part in parts {
        let (number, etag) = (part.number, escape(&part.etag.0));
        text.push_str(&format!("<Part><PartNumber>{number}</PartNumber><ETag>\"{etag}\"</ETag></Part>"));
    }
    text + "</CompleteMultipartUpload>"
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str, name: &str) -> Result<T, String> {
    // A page of a proxy's must not pass for an empty listing.
    if root(text) != Some(name) {
        return Err(not(text, name));
    }
    from_str(text).map_err(|e| format!("failed to parse the server's {name} response: {e}"))
}

fn not(text: &str, name: &str) -> String {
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

fn decoded<'a>(text: &'a str, encoding: Option<&str>) -> Option<Cow<'a, str>> {
    if encoding != Some("url") {
        return Some(Cow::Borrowed(text));
    }
    // Spaces are written as in forms, where a plus is encoded.
    let text = text.replace('+', " ");
    percent_decode_str(&text).decode_utf8().ok().map(|text| Cow::Owned(text.into_owned()))
}

fn time_of(text: &str) -> Option<u64> {
    OffsetDateTime::parse(text.trim(), &Rfc3339).map(millis).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_listing_is_read_and_odd_keys_are_told() {
        let long = "a".repeat(1025);
        let objects: String = ["a+b%2Bc", "%FF", "a/../b", &long].map(object).concat();
        let text = listing(&format!("<EncodingType>url</EncodingType><IsTruncated>false</IsTruncated>{objects}"));
        let page = page(&text).unwrap();
        assert_eq!(page.objects.len(), 1);
        assert_eq!(page.objects[0].key.as_str(), "a b+c");
        assert_eq!((page.objects[0].size, page.objects[0].modified), (4, 1_606_855_391_000));
        assert_eq!(page.objects[0].etag, Etag("e".into()));
        assert_eq!(page.skipped.len(), 3);
        assert_eq!(page.next, None);
    }

    #[test]
    fn an_odd_object_is_told_and_the_others_are_listed() {
        let (etag, time) = ("<ETag>&quot;e&quot;</ETag>", "<LastModified>2020-12-01T20:43:11.794Z</LastModified>");
        let without = |what| Unfit::Unreadable(format!("the server's listing has no valid {what} for it"));
        let (size, change) = (without("Size"), without("LastModified"));
        for (part, other, why) in [
            (etag, "", Unfit::Version),
            (etag, "<ETag>&quot;&quot;</ETag>", Unfit::Version),
            (time, "", change.clone()),
            (time, "<LastModified/>", change.clone()),
            (time, "<LastModified>yesterday</LastModified>", change),
            ("<Size>4</Size>", "", size.clone()),
            ("<Size>4</Size>", "<Size>-1</Size>", size.clone()),
            ("<Size>4</Size>", "<Size/>", size),
            ("<Key>%C3%A9</Key>", "<Key>%C3%A9/..</Key>", Unfit::Name),
            ("<Key>%C3%A9</Key>", "", Unfit::Name),
        ] {
            let odd = object("%C3%A9").replace(part, other);
            let objects = [object("a"), odd, object("b")].concat();
            let text = format!("<EncodingType>url</EncodingType><IsTruncated>false</IsTruncated>{objects}");
            let page = page(&listing(&text)).unwrap();
            assert_eq!(page.objects.iter().map(|object| object.key.as_str()).collect::<Vec<_>>(), ["a", "b"]);
            let name = match other {
                "" if part.contains("Key") => "",
                _ if part.contains("Key") => "\u{e9}/..",
                _ => "\u{e9}",
            };
            assert_eq!(page.skipped, [Skipped::new(name, why)], "{other}");
        }
    }

    #[test]
    fn a_listing_that_was_cut_off_is_none() {
        let text = listing(&format!("<IsTruncated>false</IsTruncated>{}{}", object("a"), object("b")));
        assert_eq!(page(&text).unwrap().objects.len(), 2);
        for end in 0..text.len() {
            assert!(page(&text[..end]).is_err(), "{}", &text[..end]);
        }
    }

    #[test]
    fn only_a_whole_listing_is_one() {
        for text in [
            String::new(),
            "<html><body>sign in</body></html>".into(),
            "<Error><Code>x</Code></Error>".into(),
            listing(""),
            listing("<IsTruncated>true</IsTruncated>"),
            listing("<IsTruncated>false</IsTruncated>").replace("</ListBucketResult>", ""),
        ] {
            assert!(page(&text).is_err(), "{text}");
        }
        let more = listing("<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>");
        assert_eq!(page(&more).unwrap().next.as_deref(), Some("t"));
    }

    #[test]
    fn of_a_part_that_is_listed_twice_the_later_one_counts() {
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
        assert_eq!(one_of_each(listed), [part(1, "later"), part(2, "only"), part(4, "same")]);
    }

    #[test]
    fn a_success_may_be_a_failure() {
        let text = "<?xml version=\"1.0\"?><Error><Code>InternalError</Code><Message>a &amp; b</Message></Error>";
        assert_eq!(failure(text), Some(("InternalError".into(), "a & b".into())));
        assert_eq!(failure("<CopyObjectResult><ETag>\"e\"</ETag></CopyObjectResult>"), None);
        assert_eq!(etag("<CopyObjectResult><ETag>\"e\"</ETag></CopyObjectResult>"), Ok(Etag("e".into())));
        assert!(etag(text).is_err());
    }

    #[test]
    fn what_is_kept_is_read_in_any_servers_words() {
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
