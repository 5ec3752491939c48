//! Writing objects, and beginning uploads, with as many of their labels as the server takes.

use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;

use super::error::Refused;
use super::limits::MAX_PUT;
use super::offer::Offer;
use super::request::Request;
use super::sum::{Held, Sum};
use super::{HELD, S3Bucket};
use crate::bucket::{BucketError, Condition, Content, Etag, Labels, Written};

impl S3Bucket {
    pub(super) async fn put_object(
        &self,
        key: &ObjectKey,
        content: Content,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        if content.len > MAX_PUT {
            return Err(BucketError::Unsuitable(format!(
                "{} bytes exceed the size limit of a single PutObject request",
                content.len
            )));
        }
        self.reject_normalized(key, content.len).await?;
        self.put_plainly(key, content, labels, condition).await
    }

    /// Writes an object in one request, whatever its key looks like.
    pub(super) async fn put_plainly(
        &self,
        key: &ObjectKey,
        content: Content,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let known = labels.name.as_ref().and_then(Sum::named);
        if content.len <= HELD {
            return self.put_held(key, (known, content), labels, condition).await;
        }
        let request = Request::new(Method::PUT).key(key).condition(condition);
        let offer = Offer::new(&self.name, key, labels).expect(known.as_ref().map(Sum::name).as_deref());
        // If the name only looks like a sum, the server takes the content for a broken one. Then it goes in parts.
        let request = match &known {
            Some(sum) => request.header("content-md5", sum.header()),
            None => request,
        };
        // Summing takes longer than sending. A name that is likely is no reason to refuse anything, but if the server says the
        // same one, it has summed the same content.
        let (sum, content) = match known.or_else(|| labels.likely_name.as_ref().and_then(Sum::named)) {
            Some(sum) => (sum, content),
            None => Sum::of(content),
        };
        // There is one try only: most of it may never have been here at once. A server that refuses what it has not read to
        // the end may break the connection before its reason arrives; begun without content, it can say it.
        let answer = self.send_content(request.headers(offer.headers()), content).await;
        let answer = answer.map_err(|error| match error {
            BucketError::Unavailable { reason, .. } => BucketError::NotAtOnce(reason),
            error => error,
        })?;
        if !answer.status().is_success() {
            return Err(self.refused_at_once(key, offer, self.failure(answer).await, condition).await);
        }
        offer.accepted(&self.detected);
        Ok(sum.check(self.etag_of(&answer)?))
    }

    /// Writes an object whose content is taken into memory first, because its checksum goes before it.
    async fn put_held(
        &self,
        key: &ObjectKey,
        (known, content): (Option<Sum>, Content),
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let mut is_known = known.is_some();
        let (mut sum, content) = match known {
            Some(sum) => (sum, content),
            None => Sum::of(content),
        };
        let held = Held::of(content).await?;
        let offered = |sum: &Sum| Offer::new(&self.name, key, labels).expect(Some(&sum.name()));
        let mut offer = offered(&sum);
        loop {
            let request = Request::new(Method::PUT).key(key).condition(condition).header("content-md5", sum.header());
            let answer = self.send_content(request.headers(offer.headers()), held.content()).await?;
            if answer.status().is_success() {
                offer.accepted(&self.detected);
                return Ok(sum.check(self.etag_of(&answer)?));
            }
            let refused = self.failure(answer).await;
            if is_known && refused.status == StatusCode::BAD_REQUEST {
                // The name may only look like the content's sum. Servers have several words for that.
                (is_known, sum) = (false, held.sum());
                offer = offered(&sum);
            } else if !offer.reduce(&refused) {
                return Err(self.refused_change(key, refused.of_write(condition)).await);
            }
        }
    }

    /// What it means that an object was refused which can't be offered again. It may be about its labels, or that no checksum
    /// went before it, as where object lock wants one. In parts it begins without content, with as many labels as the server
    /// takes, and each part has its checksum. So do all later ones: the way of this one's content was for nothing.
    async fn refused_at_once(
        &self,
        key: &ObjectKey,
        mut offer: Offer<'_>,
        refused: Refused,
        condition: &Condition,
    ) -> BucketError {
        let (fewer_labels, reason) = (offer.reduce(&refused), refused.reason());
        let error = match refused.status {
            StatusCode::BAD_REQUEST => refused.of_unsummed(condition),
            _ => self.refused_change(key, refused.of_write(condition)).await,
        };
        let error = match error {
            BucketError::Retained(_) => error,
            _ if fewer_labels => BucketError::NotAtOnce(reason),
            _ => error,
        };
        if matches!(error, BucketError::NotAtOnce(_)) {
            self.detected.behavior().requires_multipart = true;
        }
        error
    }

    /// Sends a request without content that an object begins with: with all of its labels, or with those that the server
    /// takes. `name` is what the server should call the object.
    pub(super) async fn send_offer(
        &self,
        key: &ObjectKey,
        (labels, name): (&Labels, Option<&str>),
        request: &Request,
    ) -> Result<Result<reqwest::Response, Refused>, BucketError> {
        let mut offer = Offer::new(&self.name, key, labels).expect(name);
        loop {
            let answer = self.send(request.clone().headers(offer.headers())).await?;
            if answer.status().is_success() {
                offer.accepted(&self.detected);
                return Ok(Ok(answer));
            }
            let refused = self.failure(answer).await;
            if !offer.reduce(&refused) {
                return Ok(Err(refused));
            }
        }
    }
}
