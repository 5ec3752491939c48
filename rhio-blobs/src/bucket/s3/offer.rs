//! The labels that an object is offered with: all of them first, and fewer where the server refuses some.
//!
//! An omitted attribute is lost for good, so an ambiguous refusal has to repeat first. Omissions are logged once for each kind.

use std::collections::BTreeMap;

use reqwest::StatusCode;
use rhio_core::object::{MTIME_ATTRIBUTE, ObjectKey, TAGS_ATTRIBUTE, USER_PREFIX};
use tracing::{debug, warn};

use super::error::Refused;
use super::headers;
use super::probe::Detected;
use crate::bucket::{BucketError, Labels};

/// Most bytes of names and values of user-defined metadata, ours included, that S3 takes for certain.
const METADATA: usize = 2048;

/// What can be left out, in the order in which that is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Tags,
    LongMetadata,
    Metadata,
    Expiry,
    Others,
    Spaces,
}

impl Part {
    fn words(self) -> &'static str {
        match self {
            Self::Tags => "tags",
            Self::LongMetadata => "metadata over the server's size limit",
            Self::Metadata => "user-defined metadata",
            Self::Expiry => "the Expires header",
            Self::Others => "content headers",
            Self::Spaces => "metadata with unusual whitespace",
        }
    }

    fn is(self, name: &str, value: &str) -> bool {
        match self {
            Self::Tags => name == TAGS_ATTRIBUTE,
            Self::LongMetadata | Self::Metadata => name.starts_with(USER_PREFIX),
            Self::Expiry => name == "expires",
            Self::Others => name != TAGS_ATTRIBUTE && !name.starts_with(USER_PREFIX),
            Self::Spaces => value.contains(|c: char| c.is_whitespace() && c != ' '),
        }
    }
}

/// The most attribute names in one log line.
const MAX_LOGGED_NAMES: usize = 10;

/// Logs that an object's tags cannot be read.
pub(super) fn log_unreadable_tags(detected: &Detected, bucket: &str, key: &ObjectKey, error: &BucketError) {
    if detected.is_first_warning("unreadable tags") {
        warn!(
            code = "s3_tags_unreadable",
            bucket,
            %key,
            %error,
            "failed to read object tags; publishing without them (logged once); check s3:GetObjectTagging"
        );
    } else {
        debug!(bucket, %key, %error, "failed to read object tags; publishing without them");
    }
}

/// Logs the attributes of an object that cannot be replicated.
pub(super) fn log_unsupported(detected: &Detected, bucket: &str, key: &ObjectKey, names: &[&str]) {
    if names.is_empty() {
        return;
    }
    let named = names.get(..MAX_LOGGED_NAMES).unwrap_or(names).join(", ");
    if detected.is_first_warning("unsupported attributes") {
        let rule = "text only, 8 KiB in total, names of letters, digits, '-', '_' and '.'";
        warn!(
            code = "s3_metadata_unsupported",
            bucket,
            %key,
            attributes = named,
            limits = rule,
            "publishing object without the attributes that exceed the replication limits (logged once)"
        );
    } else {
        debug!(bucket, %key, attributes = named, "publishing object without unsupported attributes");
    }
}

/// The labels of one object on their way.
#[derive(Debug)]
pub(super) struct Offer<'a> {
    bucket: &'a str,
    key: &'a ObjectKey,
    notes: Vec<(&'static str, String)>,
    attributes: BTreeMap<&'a str, &'a str>,
    left_out: Vec<(Part, String)>,
}

impl<'a> Offer<'a> {
    pub(super) fn new(bucket: &'a str, key: &'a ObjectKey, labels: &'a Labels) -> Self {
        let (notes, attributes) = (headers::notes(key, labels), labels.attributes.iter().collect());
        Self { bucket, key, notes, attributes, left_out: Vec::new() }
    }

    /// The server should call it so.
    pub(super) fn expect(mut self, name: Option<&str>) -> Self {
        name.into_iter().for_each(|name| headers::note_name(&mut self.notes, name));
        self
    }

    /// Adds a flag that is never omitted.
    pub(super) fn mark(&mut self, name: &'static str) {
        self.notes.push((name, "1".to_owned()));
    }

    /// As headers.
    pub(super) fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        let attributes = self.attributes.iter().map(|(name, value)| (*name, *value));
        attributes.chain(self.notes.iter().map(|(name, value)| (*name, value.as_str())))
    }

    /// Whether the refusal may be a passing fault, so that the same request is worth a retry before anything is omitted.
    pub(super) fn doubts(&self, refused: &Refused, detected: &Detected) -> bool {
        let has_tags = self.attributes.contains_key(TAGS_ATTRIBUTE);
        let is_expected = has_tags && detected.has_warned(Part::Tags.words()) && !refused.is_bare();
        let is_vague = refused.status == StatusCode::BAD_REQUEST && refused.is_vague();
        !is_expected && (is_vague || has_tags && refused.is_code("AccessDenied"))
    }

    /// The server refused the object. Whether it is worth offering it again, with less.
    pub(super) fn reduce(&mut self, refused: &Refused) -> bool {
        let too_much =
            refused.is_code("MetadataTooLarge") || refused.status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        // What rhio adds goes before anything of the author's.
        if too_much && let Some(at) = self.notes.iter().position(|(name, _)| *name == MTIME_ATTRIBUTE) {
            self.notes.remove(at);
            return true;
        }
        let parts: &[Part] = match &*refused.code {
            _ if too_much => &[Part::LongMetadata, Part::Metadata, Part::Tags, Part::Others],
            // A proxy has no opinion on attributes, but may limit the size of headers.
            _ if refused.is_bare() => &[Part::LongMetadata],
            // Tags take a permission of their own.
            "InvalidTag" | "AccessDenied" => &[Part::Tags],
            "MalformedDate" => &[Part::Expiry],
            // MinIO signs any white space as one space, others only spaces.
            "SignatureDoesNotMatch" => &[Part::Spaces],
            code if (refused.is_vague() || code == "NotImplemented")
                && matches!(refused.status, StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED) =>
            {
                &[Part::Tags, Part::Metadata, Part::Others]
            }
            _ => &[],
        };
        for part in parts {
            if self.leave_out(*part) {
                self.left_out.push((*part, refused.reason()));
                return true;
            }
        }
        false
    }

    /// Records that the server does not apply the tags.
    pub(super) fn omit_tags(&mut self, reason: &str) {
        if self.leave_out(Part::Tags) {
            self.left_out.push((Part::Tags, reason.to_owned()));
        }
    }

    /// Whether that makes a difference.
    fn leave_out(&mut self, part: Part) -> bool {
        let before = self.attributes.len();
        if part == Part::LongMetadata {
            let size = |name: &str, value: &str| name.len() - USER_PREFIX.len() + value.len();
            let mut room = METADATA.saturating_sub(self.notes.iter().map(|(name, value)| size(name, value)).sum());
            self.attributes.retain(|name, value| {
                let needed = if part.is(name, value) { size(name, value) } else { 0 };
                let fits = needed <= room;
                room -= if fits { needed } else { 0 };
                fits
            });
        } else {
            self.attributes.retain(|name, value| !part.is(name, value));
        }
        self.attributes.len() < before
    }

    /// The server has accepted the object. Records and logs what was left out.
    pub(super) fn accepted(&self, detected: &Detected) {
        for (part, reason) in &self.left_out {
            let (bucket, key, what) = (self.bucket, self.key, part.words());
            detected.behavior().rejects_attributes = true;
            if detected.is_first_warning(what) {
                warn!(
                    code = "s3_metadata_rejected",
                    bucket,
                    %key,
                    omitted = what,
                    error = %reason,
                    "the server rejected some object attributes; stored the object without them (logged once)"
                );
            } else {
                debug!(bucket, %key, omitted = what, error = %reason, "stored object without rejected attributes");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::Attributes;

    use super::*;

    fn refused(status: u16, code: &str) -> Refused {
        let status = StatusCode::from_u16(status).unwrap();
        Refused { bucket: "b".into(), status, code: code.into(), message: String::new() }
    }

    fn names(offer: &Offer<'_>) -> Vec<String> {
        offer.headers().map(|(name, _)| name.trim_start_matches(USER_PREFIX).to_owned()).collect()
    }

    #[test]
    fn what_a_server_refuses_is_left_out_step_by_step() {
        let long = "v".repeat(1500);
        let pairs = [
            ("content-type", "a/b"),
            (TAGS_ATTRIBUTE, "a=b"),
            ("x-amz-meta-a", &*long),
            ("x-amz-meta-b", &*long),
            ("x-amz-meta-c", "c"),
        ];
        let attributes = Attributes::keep(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let (key, labels) = (ObjectKey::new("k").unwrap(), Labels { attributes, ..Labels::default() });
        let offer = || Offer::new("b", &key, &labels);

        let mut tags = offer();
        assert!(tags.reduce(&refused(400, "InvalidTag")));
        assert_eq!(names(&tags), ["content-type", "a", "b", "c"]);
        assert!(!tags.reduce(&refused(403, "AccessDenied")), "it is about the object");

        let mut long = offer();
        assert!(long.reduce(&refused(400, "MetadataTooLarge")));
        assert_eq!(names(&long), ["content-type", "a", "c", TAGS_ATTRIBUTE]);
        assert!(long.reduce(&refused(400, "MetadataTooLarge")));
        assert_eq!(names(&long), ["content-type", TAGS_ATTRIBUTE]);

        let mut odd = offer();
        assert!((0..3).all(|_| odd.reduce(&refused(501, "NotImplemented"))));
        assert_eq!(names(&odd), Vec::<String>::new());
        assert!(!odd.reduce(&refused(501, "NotImplemented")));
        assert!(!offer().reduce(&refused(400, "MalformedDate")), "it has no date");
        assert!(!offer().reduce(&refused(403, "SignatureDoesNotMatch")), "the credentials are wrong");
        assert!(!offer().reduce(&refused(400, "BadDigest")) && !offer().reduce(&refused(503, "SlowDown")));
    }

    #[test]
    fn where_metadata_has_no_room_the_time_goes_first() {
        let attributes = Attributes::keep([("x-amz-meta-a".to_owned(), "a".to_owned())]);
        let labels = Labels { attributes, modified: Some(1), ..Labels::default() };
        let key = ObjectKey::new("k").unwrap();
        let mut offer = Offer::new("b", &key, &labels);
        assert_eq!(names(&offer), ["a", "mtime"]);
        assert!(offer.reduce(&refused(400, "MetadataTooLarge")));
        assert_eq!(names(&offer), ["a"]);
    }

    #[test]
    fn spaces_that_servers_sign_in_different_ways_keep_no_object_away() {
        let pairs = [("a", "one  two"), ("b", "one\u{3000}two"), ("c", "one\u{a0}two")];
        let attributes = pairs.map(|(name, value)| (format!("{USER_PREFIX}{name}"), value.to_owned()));
        let labels = Labels { attributes: Attributes::keep(attributes), ..Labels::default() };
        let key = ObjectKey::new("k").unwrap();
        let mut offer = Offer::new("b", &key, &labels);
        assert!(offer.reduce(&refused(403, "SignatureDoesNotMatch")));
        assert_eq!(names(&offer), ["a"]);
        assert!(!offer.reduce(&refused(403, "SignatureDoesNotMatch")));
    }
}
