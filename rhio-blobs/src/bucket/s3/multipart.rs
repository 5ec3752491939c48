//! Multipart uploads.

use reqwest::{Method, Response, StatusCode};
use rhio_core::object::ObjectKey;

use super::error::Refused;
use super::limits::{MAX_PARTS, MAX_PUT};
use super::request::Request;
use super::sum::{self, Held, Sum};
use super::{HELD, S3Bucket, headers, xml};
use crate::bucket::{BucketError, Condition, Content, Etag, Labels, ListedUpload, Part, Upload, Written};

/// The checksum of a part, and of one that the server has compared.
const CRC: &str = "x-amz-checksum-crc64nvme";
/// Longest id of an upload that is taken from a server.
const MAX_UPLOAD_ID: usize = 2048;
/// Most pages that are read of a listing of uploads.
const MAX_UPLOAD_PAGES: usize = 100;

impl S3Bucket {
    pub(super) async fn create_upload(&self, key: &ObjectKey, labels: &Labels) -> Result<Upload, BucketError> {
        self.reject_normalized(key, 1).await?;
        let request = Request::new(Method::POST).key(key).query("uploads", "");
        let answer = self.send_offer(key, (labels, Some(headers::PARTS)), &request).await?;
        let answer = answer.map_err(Refused::into_error)?;
        let text = self.whole(answer).await?;
        let id = xml::upload_id(&text).map_err(|reason| self.unavailable(reason))?;
        if id.is_empty() || id.len() > MAX_UPLOAD_ID {
            return Err(self.unavailable("the server returned an empty or oversized multipart upload ID"));
        }
        Ok(Upload { key: key.clone(), id })
    }

    pub(super) async fn upload_part(
        &self,
        upload: &Upload,
        number: u32,
        content: Content,
    ) -> Result<Written<Part>, BucketError> {
        if !(1..=MAX_PARTS).contains(&number) || content.len > MAX_PUT {
            return Err(BucketError::Unsuitable(format!(
                "part {number} ({} bytes) is outside the multipart upload limits",
                content.len
            )));
        }
        let size = content.len;
        let request = Request::of_upload(Method::PUT, upload).query("partNumber", number.to_string());
        let Written { what: etag, checked } = self.send_part(request, content).await?;
        Ok(Written { checked, what: Part { number, size, etag } })
    }

    pub(super) async fn list_parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        let mut parts = Vec::new();
        let mut marker = 0;
        loop {
            let mut request = Request::of_upload(Method::GET, upload).query("max-parts", "1000");
            if marker > 0 {
                request = request.query("part-number-marker", marker.to_string());
            }
            let text = self.text(request).await?;
            let (page, next) = xml::parts(&text).map_err(|reason| self.unavailable(reason))?;
            // Anything else would never end.
            let sound = |(part, _): &(Part, u64)| (1..=MAX_PARTS).contains(&part.number);
            if !page.iter().all(sound) || next.is_some_and(|next| next <= marker || next > MAX_PARTS) {
                return Err(self.unavailable("the server's ListParts response has invalid part numbers"));
            }
            parts.extend(page);
            match next {
                Some(next) => marker = next,
                None => return Ok(xml::one_of_each(parts)),
            }
        }
    }

    pub(super) async fn complete_upload(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let mut parts = parts.to_vec();
        parts.sort_by_key(|part| part.number);
        let request = Request::of_upload(Method::POST, upload)
            .header("content-type", "application/xml")
            .condition(condition)
            .body(xml::completion(&parts));
        let answer = self.send(request).await?;
        let failure = match answer.status().is_success() {
            // It may begin with success and still fail.
            true => match self.result(answer).await? {
                Ok(text) => {
                    let what = xml::etag(&text).map_err(|reason| self.unavailable(reason))?;
                    return Ok(Written { checked: sum::composite(&parts).as_ref() == Some(&what), what });
                }
                Err(failure) => failure,
            },
            false => self.failure(answer).await,
        };
        Err(self.refused_change(&upload.key, failure.of_completion(condition)).await)
    }

    pub(super) async fn abort_upload(&self, upload: &Upload) -> Result<(), BucketError> {
        let answer = self.send(Request::of_upload(Method::DELETE, upload)).await?;
        if answer.status().is_success() {
            return Ok(());
        }
        match self.failure(answer).await.into_error() {
            BucketError::NoUpload => Ok(()),
            error => Err(error),
        }
    }

    pub(super) async fn list_uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        let mut uploads = Vec::new();
        let mut from = None;
        for _ in 0..MAX_UPLOAD_PAGES {
            // Without encoding-type: SeaweedFS says then that keys are encoded, and they are not.
            let mut request = Request::new(Method::GET).query("uploads", "").query("prefix", key.as_str());
            if let Some((key, id)) = &from {
                request = request.maybe_query("key-marker", key).maybe_query("upload-id-marker", id);
            }
            let text = self.text(request).await?;
            let page = xml::uploads(&text).map_err(|reason| self.unavailable(reason))?;
            // Not every server sorts them, so all pages are read.
            for (name, id, begun) in page.uploads {
                if name == key.as_str() && id.len() <= MAX_UPLOAD_ID {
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

    /// Sends a part of an upload with a checksum: before the content where that is held in memory.
    pub(super) async fn send_part(&self, request: Request, content: Content) -> Result<Written<Etag>, BucketError> {
        if content.len > HELD {
            let (sum, content) = Sum::of(content);
            return Ok(sum.check(self.stored(self.send_content(request, content).await?).await?));
        }
        let held = Held::of(content).await?;
        if self.detected.behavior().verifies_part_crc != Some(false) {
            let crc = held.crc();
            let answer = self.send_content(request.clone().header(CRC, &crc), held.content()).await?;
            if answer.headers().get(CRC).is_some_and(|compared| compared.as_bytes() == crc.as_bytes()) {
                self.detected.behavior().verifies_part_crc.get_or_insert(true);
                return Ok(Written { what: self.stored(answer).await?, checked: true });
            }
            // Some take no part with it, and some no notice of it.
            let is_refused = matches!(answer.status(), StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED);
            let stored = if is_refused { None } else { Some(self.stored(answer).await?) };
            self.detected.behavior().verifies_part_crc = Some(false);
            if let Some(etag) = stored {
                return Ok(held.sum().check(etag));
            }
        }
        let sum = held.sum();
        let request = request.header("content-md5", sum.header());
        Ok(sum.check(self.stored(self.send_content(request, held.content()).await?).await?))
    }

    /// What the server calls what it has stored.
    async fn stored(&self, answer: Response) -> Result<Etag, BucketError> {
        match answer.status().is_success() {
            true => self.etag_of(&answer),
            false => Err(self.failure(answer).await.into_error()),
        }
    }
}
