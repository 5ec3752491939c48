//! The handlers of collections.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::HttpBody;
use axum::extract::{FromRequestParts, Path, Query, Request as HttpRequest, State};
use axum::http::{HeaderName, Method, StatusCode, header, request::Parts};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use rhio_api::operations::{CollectionOp, HttpOp, encoded};
use rhio_collections::Error;
use serde::Deserialize;
use serde_json::{Value, json};

use super::limits::{BODY_TIMEOUT, BodyRead, read_body_within};
use super::preconditions::{self, Selection};
use crate::server::collections::{
    ErrorBody, Executor, Fields, MAX_COMPACT_LEN, Output, Request, check_len, check_names, decode_fields,
    decode_keep_newest, invalid_field, max_len,
};
use crate::status::overview::Overview;

pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const LIST: &str = HttpOp::Collections.path();
/// The clients' requests of 1 MiB then need 0.6 Mbit/s.
const BATCH_BODY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
struct Target {
    collection: String,
    id: Option<String>,
}

pub fn handler(method: MethodFilter, operation: CollectionOp, executor: Arc<Executor>) -> MethodRouter<Arc<Overview>> {
    on(method, move |request: HttpRequest| async move { serve(&executor, operation, request).await })
}

pub async fn list(State(overview): State<Arc<Overview>>, parts: Parts) -> Response {
    if let Err(error) = parameters(&parts, &[]) {
        return failure(&error);
    }
    let mut collections = overview.collections();
    collections.retain(|collection| !collection.name.starts_with('_'));
    Json(json!({ "collections": collections })).into_response()
}

async fn serve(executor: &Executor, operation: CollectionOp, request: HttpRequest) -> Response {
    let (mut parts, body) = request.into_parts();
    let declared_len = parts.headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
    let may_be_large = body.size_hint().upper().or(declared_len).is_none_or(|len| len > MAX_COMPACT_LEN as u64);
    let mut is_read = false;
    let outcome = async {
        check_len(operation, body.size_hint().lower().try_into().unwrap_or(usize::MAX))?;
        let reading = async {
            let timeout = if operation == CollectionOp::Batch { BATCH_BODY_TIMEOUT } else { BODY_TIMEOUT };
            let body = read_body_within(body, max_len(operation), timeout).await;
            is_read = body.is_ok();
            body.map_err(|error| Error::new(error.kind.status(), error.reason))
        };
        let target = Path::<Target>::from_request_parts(&mut parts, &()).await;
        let Path(Target { collection, id }) =
            target.map_err(|_| Error::bad_request("the path is not percent-encoded UTF-8"))?;
        let output = if operation == CollectionOp::Batch {
            let keep_newest = decode_keep_newest(parameters(&parts, operation.spec().parameters)?)?;
            executor.execute_batch(&collection, keep_newest, reading).await?
        } else {
            let _turn = if may_be_large { Some(executor.admit_large_body().await?) } else { None };
            let body = reading.await?;
            executor.execute(&collection, body.len(), || decode(operation, &parts, id, &body)).await?
        };
        success(&parts, &collection, &output)
    };
    let mut response = outcome.await.unwrap_or_else(|error| failure(&error));
    if is_read {
        response.extensions_mut().insert(BodyRead);
    }
    response
}

/// Collects the fields from the body, the path, the query and the headers.
fn decode(operation: CollectionOp, parts: &Parts, id: Option<String>, body: &[u8]) -> Result<Request, Error> {
    let mut fields = decode_fields(operation, body)?;
    check_names("field", &fields, &[operation.spec().content])?;
    if let Some(id) = id {
        if fields.get("id").is_some_and(|other| !other.is_null() && *other != id) {
            return Err(invalid_field("id", format!("the id in the body differs from '{id}' in the path")));
        }
        fields.insert("id".to_owned(), id.into());
    }
    if operation == CollectionOp::Patch && is_merge_patch(parts) {
        fields.insert("merge".to_owned(), true.into());
    }
    fields.extend(parameters(parts, operation.spec().parameters)?);
    let headers = [
        (header::IF_MATCH, "if_match"),
        (header::IF_NONE_MATCH, "if_none_match"),
        (IDEMPOTENCY_KEY, "idempotency_key"),
    ];
    for (name, field) in headers {
        if operation.is_write() && parts.headers.contains_key(&name) {
            let values = parts.headers.get_all(&name).iter().map(|value| std::str::from_utf8(value.as_bytes()));
            let values: Result<Vec<_>, _> = values.collect();
            let values = values.map_err(|_| Error::bad_request(format!("the header {name} is not UTF-8")))?;
            fields.insert(field.to_owned(), values.join(",").into());
        }
    }
    Request::decode(operation, fields)
}

fn is_merge_patch(parts: &Parts) -> bool {
    let media_type = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case("application/merge-patch+json"))
}

fn parameters(parts: &Parts, known: &[&str]) -> Result<Fields, Error> {
    let mut fields = Fields::new();
    if parts.uri.query().is_none() {
        return Ok(fields);
    }
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
    for (name, mut value) in pairs.map_err(|rejection| Error::bad_request(rejection.body_text()))?.0 {
        // The plus sign of an offset becomes a space unless it is percent-encoded.
        if let Some(sign) = value.len().checked_sub(6).filter(|at| name == "at" && value.get(*at..=*at) == Some(" ")) {
            value.replace_range(sign..=sign, "+");
        }
        if fields.insert(name.clone(), Value::String(value)).is_some() && known.contains(&name.as_str()) {
            return Err(Error::bad_request(format!("the parameter '{name}' is given twice")));
        }
    }
    check_names("parameter", &fields, &[known]).map_err(|error| Error { path: None, ..error })?;
    Ok(fields)
}

fn success(parts: &Parts, collection: &str, output: &Output) -> Result<Response, Error> {
    let Output::Entity { id, version, created, .. } = output else { return Ok(Json(output).into_response()) };
    let etag = format!("\"{version}\"");
    // The version does not cover expanded entities, so only a plain read can be unmodified.
    let selection = parts.method.is_safe().then(|| preconditions::select(&Method::HEAD, &parts.headers, &etag, 0));
    let etag = [(header::ETAG, etag)];
    Ok(match selection {
        Some(Selection::PreconditionFailed) => return Err(Error::new(412, "If-Match does not list the entity's ETag")),
        Some(Selection::NotModified) if parts.uri.query().is_none() => (StatusCode::NOT_MODIFIED, etag).into_response(),
        _ if *created || parts.method == Method::POST => {
            let location = [(header::LOCATION, format!("{LIST}/{collection}/entities/{}", encoded(id)))];
            (StatusCode::CREATED, etag, location, Json(output)).into_response()
        }
        _ => (etag, Json(output)).into_response(),
    })
}

fn failure(error: &Error) -> Response {
    let status = StatusCode::from_u16(error.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let retry_after = (status == StatusCode::SERVICE_UNAVAILABLE).then_some([(header::RETRY_AFTER, "1")]);
    (status, retry_after, Json(ErrorBody::from(error))).into_response()
}
