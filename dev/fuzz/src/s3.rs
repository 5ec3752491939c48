//! The responses of an S3 server.

pub use rhio_blobs::bucket::s3::fuzzing::parse_response;

pub fn responses() -> Vec<Vec<u8>> {
    [
        "<ListBucketResult><EncodingType>url</EncodingType><IsTruncated>true</IsTruncated><NextContinuationToken>t\
         </NextContinuationToken><Contents><Key>a%2Fb+c&#27;</Key><Size>1</Size><ETag>&quot;e&quot;</ETag>\
         <LastModified>2026-01-31T12:00:00.123Z</LastModified></Contents></ListBucketResult>",
        "<ListPartsResult><IsTruncated>true</IsTruncated><NextPartNumberMarker>1</NextPartNumberMarker><Part>\
         <PartNumber>1</PartNumber><Size>5</Size><ETag>e</ETag></Part></ListPartsResult>",
        "<ListMultipartUploadsResult><Upload><Key>k</Key><UploadId>u</UploadId>\
         <Initiated>2026-01-31T12:00:00Z</Initiated></Upload></ListMultipartUploadsResult>",
        "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>",
        "<ObjectLockConfiguration><Rule><DefaultRetention><Years>1</Years></DefaultRetention></Rule>\
         </ObjectLockConfiguration>",
        "<Error><Code>SlowDown</Code><Message>m</Message></Error>",
        "bytes 0-18446744073709551614/*",
        "Sat, 31 Jan 2026 12:00:00 GMT",
        "9999-12-31T23:59:59-23:59",
    ]
    .map(Vec::from)
    .into()
}
