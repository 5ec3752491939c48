//! HeadBucket and ListObjects, from the local catalog.

use axum::response::Response;
use rhio_blobs::bucket::s3::gateway::{ListRequest, ListedObject, S3Error, objects_xml};
use rhio_config::GatewayBucket;
use rhio_core::object::Attributes;
use rhio_router::{BucketQuery, CatalogObject, Router};

use super::response::{from_router, xml};

/// Succeeds if the bucket can be listed.
pub async fn head(router: &Router, source: &GatewayBucket) -> Result<Response, S3Error> {
    let query = BucketQuery { node: source.node.clone(), bucket: source.bucket.clone(), ..BucketQuery::default() };
    router.list_bucket(query).await.map_err(from_router)?;
    Ok(Response::default())
}

pub async fn list(router: &Router, source: &GatewayBucket, request: &ListRequest) -> Result<Response, S3Error> {
    let query = BucketQuery {
        node: source.node.clone(),
        bucket: source.bucket.clone(),
        prefix: request.prefix.clone(),
        delimiter: request.delimiter.clone(),
        after: request.after.clone(),
        limit: request.max_keys,
        with_attributes: request.with_metadata,
    };
    let mut page = router.list_bucket(query).await.map_err(from_router)?;
    let objects: Vec<_> =
        page.objects.iter().map(|object| listed(object, page.attributes.remove(&object.key))).collect();
    Ok(xml(objects_xml(request, &objects, &page.prefixes, page.next.as_deref())))
}

fn listed(object: &CatalogObject, attributes: Option<Attributes>) -> ListedObject {
    ListedObject {
        key: object.key.as_str().to_owned(),
        size: object.size,
        modified: object.modified,
        hash: object.hash,
        attributes,
    }
}
