//! Lists and creates the buckets of an S3 server.

use std::collections::BTreeSet;

use quick_xml::escape::escape;
use reqwest::Method;
use rhio_core::settings::patterns::is_bucket_name;

use super::client::BucketClient;
use super::protocol::request::Request;
use super::protocol::xml;
use super::read::lookup;
use crate::bucket::{BucketError, MAX_BUCKETS};

const PAGE_SIZE: usize = 1000;
/// Allows for servers that send smaller pages.
const MAX_PAGES: usize = 10 * MAX_BUCKETS / PAGE_SIZE;

/// `client` addresses the endpoint itself.
pub(super) async fn names(client: &BucketClient) -> Result<BTreeSet<String>, BucketError> {
    let mut names = BTreeSet::new();
    let mut token = None;
    for _ in 0..MAX_PAGES {
        let request = Request::new(Method::GET).query("max-buckets", PAGE_SIZE.to_string());
        let text = client.send_for_text(request.maybe_query("continuation-token", &token)).await?;
        let (page, next) = xml::buckets(&text).map_err(|reason| client.unavailable(reason))?;
        names.extend(page.into_iter().filter(|name| is_bucket_name(name)));
        if names.len() > MAX_BUCKETS {
            return Err(client.unavailable(format!("the server has more than {MAX_BUCKETS} buckets")));
        }
        if next.is_none() {
            return Ok(names);
        }
        if next == token {
            break;
        }
        token = next;
    }
    Err(client.unavailable("the server's list of buckets does not end"))
}

pub(super) async fn create(client: &BucketClient) -> Result<(), BucketError> {
    let request = match client.server.config.region.as_str() {
        // AWS rejects its default region as a constraint, and `auto` is no location.
        "us-east-1" | "auto" => Request::new(Method::PUT),
        region => Request::new(Method::PUT).body(format!(
            "<CreateBucketConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             <LocationConstraint>{}</LocationConstraint></CreateBucketConfiguration>",
            escape(region)
        )),
    };
    let Err(rejection) = client.send_for_result(request).await? else { return Ok(()) };
    // Servers differ in how they report that another request has created it, so a listing decides.
    if lookup::first_entries(client, &client.prefix, 1).await.is_ok() {
        return Ok(());
    }
    Err(match rejection.code.as_str() {
        "InvalidBucketName" => client.unavailable(rejection.reason()),
        "InvalidLocationConstraint" => client.unavailable(format!("{}; check s3.region", rejection.reason())),
        _ => rejection.into_error(),
    })
}
