//! Tracks the multipart uploads that were created with CRC-64/NVME checksums.
//!
//! AWS rejects a part's CRC unless CreateMultipartUpload declared the algorithm. Once it is declared, MinIO requires each
//! part's CRC in CompleteMultipartUpload.

use std::collections::{BTreeMap, HashMap};

use crc_fast::{CrcAlgorithm, checksum_combine};
use data_encoding::BASE64;
use parking_lot::Mutex;
use quick_xml::escape::escape;

use crate::bucket::s3::protocol::xml;
use crate::bucket::{Part, Upload};

pub(super) const ALGORITHM: &str = "CRC64NVME";
/// Further uploads use `Content-MD5`.
const MAX_UPLOADS: usize = 1024;
/// The length of a CRC in base64.
const CRC_LEN: usize = 12;

/// CRCs by part number.
type Crcs = BTreeMap<u32, String>;

/// The CRCs that the server has confirmed, by upload ID.
#[derive(Debug, Default)]
pub(crate) struct PartCrcs(Mutex<HashMap<String, Crcs>>);

impl PartCrcs {
    pub(super) fn has_capacity(&self) -> bool {
        self.0.lock().len() < MAX_UPLOADS
    }

    pub(super) fn declare(&self, upload: &Upload) {
        self.0.lock().entry(upload.id.clone()).or_default();
    }

    pub(super) fn is_declared(&self, upload: &Upload) -> bool {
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
        if let Some(crcs) = xml::part_crcs(page, ALGORITHM) {
            self.0.lock().entry(upload.id.clone()).or_default().extend(crcs.filter(|(_, crc)| crc.len() == CRC_LEN));
        }
    }

    pub(super) fn forget(&self, upload: &Upload) {
        self.0.lock().remove(&upload.id);
    }

    /// The CRC of the object that these parts make, in this order. `None` unless each has a confirmed one.
    pub(super) fn combined(&self, upload: &Upload, parts: &[Part]) -> Option<String> {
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
        let (crcs, upload) = (PartCrcs::default(), Upload { key: ObjectKey::new("k").unwrap(), id: "u".into() });
        let parts = [(1, 5 << 20), (2, 9)].map(|(number, size)| Part { number, size, etag: Etag("e".into()) });
        crcs.declare(&upload);
        crcs.record(&upload, 1, Some("PbvLEkWUSgg=".into()));
        assert_eq!(crcs.combined(&upload, &parts), None);
        crcs.record(&upload, 2, Some("rosUhgp5mIg=".into()));
        assert_eq!(crcs.combined(&upload, &parts).as_deref(), Some("51xgK7Vsw64="));
    }
}
