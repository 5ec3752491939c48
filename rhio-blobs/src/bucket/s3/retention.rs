//! Objects that a server keeps from being changed: object lock, where no versions are kept.
//!
//! Servers refuse such a change in the same words as one for which a permission is missing. So they are asked which it is.

use reqwest::Method;
use rhio_core::object::ObjectKey;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::headers::millis;
use super::request::Request;
use super::{S3Bucket, xml};
use crate::bucket::{Bucket as _, BucketError, Denied};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

impl S3Bucket {
    /// Why writing over an object, or deleting it, was refused.
    pub(super) async fn refused_change(&self, key: &ObjectKey, error: BucketError) -> BucketError {
        let BucketError::Forbidden { why: Denied::Permission | Denied::Unknown, .. } = &error else { return error };
        match self.kept(key).await {
            Some(words) => BucketError::Retained(words),
            None => error,
        }
    }

    /// How long the object that is there must stay as it is, in words. `None` when nothing says that it must.
    async fn kept(&self, key: &ObjectKey) -> Option<String> {
        let ask = async |request: Request, what| self.text(request.query(what, "")).await.ok();
        let of_object = || Request::new(Method::GET).key(key);
        let now = millis((self.server.config.clock)().into());
        let until = |time: OffsetDateTime| {
            let text = time.format(&Rfc3339).ok().filter(|_| millis(time) > now)?;
            Some(format!("Object Lock retention: kept until {text}"))
        };
        if let Some(text) = ask(of_object(), "retention").await
            && let Some(words) = xml::retained_until(&text).and_then(until)
        {
            return Some(words);
        }
        if ask(of_object(), "legal-hold").await.is_some_and(|text| xml::is_on_hold(&text)) {
            return Some("Object Lock legal hold is on".to_owned());
        }
        // Not every server tells of an object what the bucket's rule makes of it.
        let days = xml::default_retention(&ask(Request::new(Method::GET), "object-lock").await?)?;
        let object = self.head(key).await.ok()??;
        let end = i64::try_from(object.modified.saturating_add(days.saturating_mul(DAY_MS)) / 1000).ok()?;
        OffsetDateTime::from_unix_timestamp(end).ok().and_then(until)
    }
}
