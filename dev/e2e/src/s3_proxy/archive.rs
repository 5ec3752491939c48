//! Emulates an AWS bucket with SSE-KMS and `DEEP_ARCHIVE`: ETags are not MD5 sums, and no object can be read. The CRCs are
//! the real server's.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Asked, Fate, Response};

const ENCRYPTION: &str = "x-amz-server-side-encryption";
const STORAGE_CLASS: &str = "x-amz-storage-class";

/// By upload ID and part number.
type PartCrcs = HashMap<String, HashMap<u32, String>>;

/// A rule for [`S3Proxy::set`](super::S3Proxy::set). `tamper` changes each response last.
pub fn encrypted_archive(tamper: fn(&Asked, &mut Response)) -> impl Fn(&Asked) -> Fate + Send + 'static {
    let crcs = Arc::<Mutex<PartCrcs>>::default();
    move |asked| {
        let (asked, crcs) = (asked.clone(), Arc::clone(&crcs));
        Fate::edit(edit_request, move |response| {
            edit_response(&asked, response);
            list_part_crcs(&asked, response, &mut crcs.lock());
            tamper(&asked, response);
        })
    }
}

fn edit_request(asked: &mut Asked) {
    asked.headers.retain(|name, _| !name.starts_with(ENCRYPTION) && name != STORAGE_CLASS);
    asked.headers.entry("if-match".into()).and_modify(|etag| *etag = scramble(etag));
    asked.document = scramble_elements(&asked.document);
}

fn edit_response(asked: &Asked, response: &mut Response) {
    if !matches!(response.status, 200 | 206) {
        return;
    }
    if asked.method == "GET" && asked.query.is_empty() {
        *response = Response::error(403, "InvalidObjectState");
        return;
    }
    response.headers.insert(ENCRYPTION.into(), "aws:kms".into());
    response.headers.insert(STORAGE_CLASS.into(), "DEEP_ARCHIVE".into());
    response.headers.entry("etag".into()).and_modify(|etag| *etag = scramble(etag));
    response.body = scramble_elements(&response.text()).into_bytes();
}

/// SeaweedFS omits them from ListParts.
fn list_part_crcs(asked: &Asked, response: &mut Response, crcs: &mut PartCrcs) {
    let Some(upload) = asked.param("uploadId") else { return };
    let crcs = crcs.entry(upload).or_default();
    crcs.extend(asked.part().zip(response.headers.get("x-amz-checksum-crc64nvme").cloned()));
    if asked.method != "GET" || response.text().contains("<Checksum") {
        return;
    }
    let mut text = response.text().replace("</Bucket>", "</Bucket><ChecksumAlgorithm>CRC64NVME</ChecksumAlgorithm>");
    for (number, crc) in crcs.iter() {
        let part = format!("<PartNumber>{number}</PartNumber>");
        text = text.replace(&part, &format!("{part}<ChecksumCRC64NVME>{crc}</ChecksumCRC64NVME>"));
    }
    response.body = text.into_bytes();
}

fn scramble_elements(document: &str) -> String {
    let pieces = document.split("<ETag>").enumerate();
    let pieces = pieces.map(|(index, piece)| if index == 0 { piece.to_owned() } else { scramble(piece) });
    pieces.collect::<Vec<_>>().join("<ETag>")
}

/// Reverses the first MD5 in a text. Doing so twice restores it.
fn scramble(text: &str) -> String {
    let mut bytes = text.as_bytes().to_vec();
    if let Some(at) = bytes.windows(32).position(|window| window.iter().all(u8::is_ascii_hexdigit)) {
        bytes[at..at + 32].reverse();
    }
    String::from_utf8(bytes).expect("only ASCII has moved")
}
