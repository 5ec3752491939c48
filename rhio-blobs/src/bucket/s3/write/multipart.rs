//! S3 multipart uploads: creates, lists, completes and aborts them, and verifies each part by CRC or MD5.
//!
//! A [`Negotiation`] repeats a rejected request without the optional headers that the server may not support. The
//! caller restarts the upload after [`BucketError::NotKept`] (the server lost or rejects the stored parts), and with
//! another part size after [`BucketError::NeedsMultipart`]. A result is `checked` if the server has confirmed its checksum.
//!
//! [`PartCrcs`] tracks the uploads that were created with CRC-64/NVME checksums. AWS rejects a part's CRC unless
//! CreateMultipartUpload declared the algorithm. Once it is declared, MinIO requires each part's CRC in
//! CompleteMultipartUpload.

use std::collections::{BTreeMap, HashMap};

use crc_fast::{CrcAlgorithm, checksum_combine};
use data_encoding::BASE64;
use parking_lot::Mutex;
use quick_xml::escape::escape;
use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;

use super::limits::{MAX_BUFFERED, MAX_PARTS, MAX_PUT, REDUCED_MAX_PARTS, body_too_large};
use super::negotiation::Negotiation;
use super::object_lock::explain_denial;
use super::optional_headers::{Header, Operation};
use super::{Writer, versions};
use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::checksum::{self, BufferedContent, Md5Sum};
use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::s3::protocol::request::Request;
use crate::bucket::s3::protocol::{headers, xml};
use crate::bucket::{BucketError, Condition, Content, Etag, ListedUpload, ObjectMetadata, Part, Upload, Written};

/// The maximum length of an upload ID, in bytes.
const MAX_UPLOAD_ID_LEN: usize = 2048;
const MAX_UPLOAD_PAGES: usize = 100;
const CRC_ALGORITHM: &str = "CRC64NVME";
/// The maximum number of uploads whose CRCs are tracked at once. Further uploads use `Content-MD5`.
const MAX_CRC_UPLOADS: usize = 1024;
/// The length of a CRC in base64.
const CRC_LEN: usize = 12;

pub(crate) struct Uploader<'a> {
    pub(crate) client: &'a BucketClient,
    pub(crate) writer: Writer<'a>,
    pub(crate) crcs: &'a PartCrcs,
}

impl Uploader<'_> {
    /// Declares part CRCs if parts are small enough to buffer, because a CRC precedes its content. `verifies_part_crc`
    /// is whether this server has echoed a part's CRC, and `None` until one was sent.
    pub(crate) async fn create(
        &self,
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        part_size: u64,
    ) -> Result<Upload, BucketError> {
        let is_supported = self.client.detected.behavior().verifies_part_crc != Some(false);
        let uses_crc = is_supported && part_size <= MAX_BUFFERED && self.crcs.has_capacity();
        let optional: &[Header] = if uses_crc { &[Header::ChecksumAlgorithm] } else { &[] };
        // The metadata records the object's expected ETag. That is unknown yet, so `MULTIPART` is its placeholder.
        let mut negotiation = Negotiation::new(self.writer, Operation::CreateUpload, key, &Condition::None, optional)
            .with_metadata(metadata, Some(headers::MULTIPART));
        let text = loop {
            let mut request = negotiation.prepare(Request::new(Method::POST).key(key).query("uploads", "")).await?;
            if negotiation.sends(Header::ChecksumAlgorithm) {
                request = request
                    .header(Header::ChecksumAlgorithm.name(), CRC_ALGORITHM)
                    .header("x-amz-checksum-type", "FULL_OBJECT");
            }
            match self.client.send_for_result(request).await? {
                Ok(text) => break text,
                Err(rejection) if negotiation.fall_back(&rejection).await? => {}
                Err(rejection) => return Err(rejection.into_error()),
            }
        };
        negotiation.accepted();
        let id = xml::upload_id(&text).map_err(|reason| self.client.unavailable(reason))?;
        if id.is_empty() || id.len() > MAX_UPLOAD_ID_LEN {
            return Err(self.client.unavailable("the server returned an empty or oversized multipart upload ID"));
        }
        let upload = Upload { key: key.clone(), id };
        if negotiation.sends(Header::ChecksumAlgorithm) {
            self.crcs.declare(&upload);
        }
        Ok(upload)
    }

    pub(crate) async fn upload_part(
        &self,
        upload: &Upload,
        number: u32,
        content: Content,
    ) -> Result<Written<Part>, BucketError> {
        let size = content.len;
        if !(1..=MAX_PARTS).contains(&number) || size > MAX_PUT {
            let reason = format!("part {number} ({size} bytes) is outside the multipart upload limits");
            return Err(BucketError::Unsuitable(reason));
        }
        let request = Request::for_upload(Method::PUT, upload).query("partNumber", number.to_string());
        let sent = match size <= MAX_BUFFERED {
            true => self.send_buffered_part(upload, number, request, BufferedContent::read(content).await?).await?,
            false => self.send_streamed_part(request, content).await?,
        };
        let sent = sent.map_err(|rejection| self.part_error(number, size, rejection));
        let Written { what: etag, checked } = sent.inspect_err(|error| self.forget_if_gone(upload, error))?;
        Ok(Written { checked, what: Part { number, size, etag } })
    }

    pub(crate) async fn list_parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        let mut parts = Vec::new();
        let mut marker = 0;
        loop {
            let mut request = Request::for_upload(Method::GET, upload).query("max-parts", "1000");
            if marker > 0 {
                request = request.query("part-number-marker", marker.to_string());
            }
            let text =
                self.client.send_for_text(request).await.inspect_err(|error| self.forget_if_gone(upload, error))?;
            let (page, next) = xml::parts(&text).map_err(|reason| self.client.unavailable(reason))?;
            // With invalid numbers or markers, the loop might never end.
            let is_valid = |(part, _): &(Part, u64)| (1..=MAX_PARTS).contains(&part.number);
            if !page.iter().all(is_valid) || next.is_some_and(|next| next <= marker || next > MAX_PARTS) {
                return Err(self.client.unavailable("the server's ListParts response has invalid part numbers"));
            }
            parts.extend(page);
            self.crcs.restore(upload, &text);
            match next {
                Some(next) => marker = next,
                None => return Ok(xml::latest_parts(parts)),
            }
        }
    }

    pub(crate) async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let mut parts = parts.to_vec();
        parts.sort_by_key(|part| part.number);
        let request = self.completion(upload, &parts);
        let mut negotiation = Negotiation::new(self.writer, Operation::CompleteUpload, &upload.key, condition, &[]);
        let rejection = loop {
            match self.client.send_for_headers_and_result(negotiation.prepare(request.clone()).await?).await? {
                Ok((response, text)) => {
                    let written = self.check_completion(upload, &parts, &text);
                    self.crcs.forget(upload);
                    negotiation.committed(versions::id(&response)).await?;
                    return written;
                }
                Err(rejection) if negotiation.fall_back(&rejection).await? => {}
                Err(rejection) => break rejection,
            }
        };
        if is_checksum_mismatch(&rejection) {
            return Err(BucketError::NotKept(rejection.reason()));
        }
        let error = explain_denial(self.client, &upload.key, rejection.into_completion_error(condition)).await;
        self.forget_if_gone(upload, &error);
        Err(error)
    }

    /// The CompleteMultipartUpload request for parts that are sorted by number.
    pub(crate) fn completion(&self, upload: &Upload, parts: &[Part]) -> Request {
        let request = Request::for_upload(Method::POST, upload).header("content-type", "application/xml");
        request.body(self.crcs.completion(upload, parts))
    }

    /// Compares a completion's result with the parts: by ETag, or else by the CRC of the whole object.
    fn check_completion(&self, upload: &Upload, parts: &[Part], result: &str) -> Result<Written<Etag>, BucketError> {
        let what = xml::etag(result).map_err(|reason| self.client.unavailable(reason))?;
        let checked = checksum::multipart_etag(parts).as_ref() == Some(&what)
            || xml::object_crc(result).is_some_and(|crc| self.crcs.combined(upload, parts) == Some(crc));
        Ok(Written { what, checked })
    }

    pub(crate) async fn abort(&self, upload: &Upload) -> Result<(), BucketError> {
        self.crcs.forget(upload);
        let response = self.client.send(Request::for_upload(Method::DELETE, upload)).await?;
        if response.status().is_success() {
            return Ok(());
        }
        match self.client.read_error(response).await.into_error() {
            BucketError::NoUpload => Ok(()),
            error => Err(error),
        }
    }

    pub(crate) async fn list_uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        let mut uploads = Vec::new();
        let mut from = None;
        for _ in 0..MAX_UPLOAD_PAGES {
            // No `encoding-type`: with it, SeaweedFS claims that keys are encoded although they are not.
            let mut request = Request::new(Method::GET).query("uploads", "").query("prefix", key.as_str());
            if let Some((key, id)) = &from {
                request = request.maybe_query("key-marker", key).maybe_query("upload-id-marker", id);
            }
            let text = self.client.send_for_text(request).await?;
            let page = xml::uploads(&text).map_err(|reason| self.client.unavailable(reason))?;
            // Not every server sorts them, so all pages are read.
            for (name, id, begun) in page.uploads {
                if name == key.as_str() && id.len() <= MAX_UPLOAD_ID_LEN {
                    uploads.push(ListedUpload { upload: Upload { key: key.clone(), id }, begun });
                }
            }
            match page.next {
                Some(next) if from.as_ref() != Some(&next) => from = Some(next),
                _ => break,
            }
        }
        Ok(uploads)
    }

    /// Sends a part with its CRC if the upload has declared that, and with `Content-MD5` otherwise.
    async fn send_buffered_part(
        &self,
        upload: &Upload,
        number: u32,
        request: Request,
        buffered: BufferedContent,
    ) -> Result<Result<Written<Etag>, ErrorResponse>, BucketError> {
        let uses_crc =
            self.crcs.is_declared(upload) && self.client.detected.behavior().verifies_part_crc != Some(false);
        let optional: &[Header] = if uses_crc { &[Header::Crc, Header::ContentMd5] } else { &[Header::ContentMd5] };
        let mut negotiation =
            Negotiation::new(self.writer, Operation::UploadPart, &upload.key, &Condition::None, optional);
        loop {
            let crc = negotiation.sends(Header::Crc).then(|| buffered.crc());
            let md5 = crc.is_none().then(|| buffered.md5());
            let mut request = request.clone();
            if let Some(crc) = &crc {
                request = request.header(Header::Crc.name(), crc);
            }
            if let Some(md5) = &md5 {
                request = negotiation.add(request, Header::ContentMd5, || md5.base64());
            }
            let response = self.client.send_replayable(request, || buffered.content()).await?;
            if !response.status().is_success() {
                let rejection = self.client.read_error(response).await;
                if negotiation.fall_back(&rejection).await? {
                    continue;
                }
                return Ok(Err(rejection));
            }
            negotiation.accepted();
            let etag = self.client.written_etag(&response)?;
            let echoed = response.headers().get(Header::Crc.name());
            let confirmed = crc.as_ref().is_some_and(|crc| echoed.is_some_and(|echoed| echoed == crc));
            if crc.is_some() {
                self.client.detected.behavior().verifies_part_crc = Some(confirmed);
            }
            self.crcs.record(upload, number, crc.filter(|_| confirmed));
            return Ok(Ok(match confirmed {
                true => Written { what: etag, checked: true },
                false => md5.unwrap_or_else(|| buffered.md5()).verify(etag),
            }));
        }
    }

    /// Sends a part that is too large to buffer. Only its ETag can verify it.
    async fn send_streamed_part(
        &self,
        request: Request,
        content: Content,
    ) -> Result<Result<Written<Etag>, ErrorResponse>, BucketError> {
        let (md5, content) = Md5Sum::streaming(content);
        let response = self.client.send_streamed(request, content).await?;
        Ok(match response.status().is_success() {
            true => Ok(md5.verify(self.client.written_etag(&response)?)),
            false => Err(self.client.read_error(response).await),
        })
    }

    fn part_error(&self, number: u32, size: u64, rejection: ErrorResponse) -> BucketError {
        if rejection.status == StatusCode::PAYLOAD_TOO_LARGE {
            return body_too_large(&self.client.detected, size, &rejection);
        }
        if is_checksum_mismatch(&rejection) {
            return BucketError::NotKept(rejection.reason());
        }
        // Some servers, such as Scaleway, accept only `REDUCED_MAX_PARTS` (1,000) parts instead of 10,000.
        if number > REDUCED_MAX_PARTS
            && matches!(&*rejection.code, "InvalidArgument" | "InvalidPart" | "InvalidPartNumber")
        {
            self.client.detected.behavior().limits_part_count = true;
            return BucketError::NeedsMultipart(format!(
                "the server rejected part number {number}: {}",
                rejection.reason()
            ));
        }
        rejection.into_error()
    }

    fn forget_if_gone(&self, upload: &Upload, error: &BucketError) {
        if matches!(error, BucketError::NoUpload) {
            self.crcs.forget(upload);
        }
    }
}

/// Whether the server expects other checksums for this upload, which then has to start again.
fn is_checksum_mismatch(rejection: &ErrorResponse) -> bool {
    let message = rejection.message.to_ascii_lowercase();
    rejection.status == StatusCode::BAD_REQUEST && message.contains("checksum") && !message.contains("object lock")
}

/// CRCs by part number.
type Crcs = BTreeMap<u32, String>;

/// The CRCs that the server has confirmed, by upload ID.
#[derive(Debug, Default)]
pub(crate) struct PartCrcs(Mutex<HashMap<String, Crcs>>);

impl PartCrcs {
    pub(super) fn has_capacity(&self) -> bool {
        self.0.lock().len() < MAX_CRC_UPLOADS
    }

    fn declare(&self, upload: &Upload) {
        self.0.lock().entry(upload.id.clone()).or_default();
    }

    fn is_declared(&self, upload: &Upload) -> bool {
        self.0.lock().contains_key(&upload.id)
    }

    /// Records a stored part, with its CRC if the server has confirmed one.
    pub(super) fn record(&self, upload: &Upload, number: u32, crc: Option<String>) {
        if let Some(crcs) = self.0.lock().get_mut(&upload.id) {
            match crc {
                Some(crc) => crcs.insert(number, crc),
                None => crcs.remove(&number),
            };
        }
    }

    /// Restores the state of a resumed upload from a page of ListParts.
    pub(super) fn restore(&self, upload: &Upload, page: &str) {
        if let Some(crcs) = xml::part_crcs(page, CRC_ALGORITHM) {
            self.0.lock().entry(upload.id.clone()).or_default().extend(crcs.filter(|(_, crc)| crc.len() == CRC_LEN));
        }
    }

    pub(super) fn forget(&self, upload: &Upload) {
        self.0.lock().remove(&upload.id);
    }

    /// The CRC of the object that these parts make, in this order. `None` unless each has a confirmed one.
    fn combined(&self, upload: &Upload, parts: &[Part]) -> Option<String> {
        let crcs = self.0.lock().get(&upload.id)?.clone();
        let mut whole = 0;
        for part in parts {
            let crc = BASE64.decode(crcs.get(&part.number)?.as_bytes()).ok()?;
            whole =
                checksum_combine(CrcAlgorithm::Crc64Nvme, whole, u64::from_be_bytes(crc.try_into().ok()?), part.size);
        }
        Some(BASE64.encode(&whole.to_be_bytes()))
    }

    /// The body of CompleteMultipartUpload.
    pub(super) fn completion(&self, upload: &Upload, parts: &[Part]) -> String {
        let uploads = self.0.lock();
        let element = |Part { number, etag, .. }: &Part| {
            let crc = uploads.get(&upload.id).and_then(|crcs| crcs.get(number));
            let crc = crc.map(|crc| format!("<ChecksumCRC64NVME>{}</ChecksumCRC64NVME>", escape(crc)));
            let etag = escape(&etag.0);
            let crc = crc.unwrap_or_default();
            format!("<Part><PartNumber>{number}</PartNumber><ETag>\"{etag}\"</ETag>{crc}</Part>")
        };
        let parts: String = parts.iter().map(element).collect();
        let namespace = "http://s3.amazonaws.com/doc/2006-03-01/";
        format!("<CompleteMultipartUpload xmlns=\"{namespace}\">{parts}</CompleteMultipartUpload>")
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::ObjectKey;

    use super::*;
    use crate::bucket::Etag;

    /// The values are MinIO's and SeaweedFS's, for 5 MiB of `a` and then `123456789`.
    #[test]
    fn part_crcs_combine_to_the_crc_of_the_object() {
        let crcs = PartCrcs::default();
        let upload = Upload { key: ObjectKey::new("k").unwrap(), id: "u".into() };
        let parts = [(1, 5 << 20), (2, 9)].map(|(number, size)| Part { number, size, etag: Etag("e".into()) });
        crcs.declare(&upload);
        crcs.record(&upload, 1, Some("PbvLEkWUSgg=".into()));
        assert_eq!(crcs.combined(&upload, &parts), None);
        crcs.record(&upload, 2, Some("rosUhgp5mIg=".into()));
        assert_eq!(crcs.combined(&upload, &parts).as_deref(), Some("51xgK7Vsw64="));
    }
}
