//! The responses of an S3 server, and the requests to the S3 gateway.

pub use rhio_blobs::bucket::s3::fuzzing::{parse_request, parse_response};

pub fn requests() -> Vec<Vec<u8>> {
    [
        "/lake/a%20b+c//d?versionId=null&response-content-type=text%2Fplain\nhost:h\nx-amz-date:20130524T000000Z\n\
         authorization:AWS4-HMAC-SHA256 Credential=key/20130524/r/s3/aws4_request, SignedHeaders=host;x-amz-date,Signature=00",
        "/lake/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=key%2F20130524%2Fr%2Fs3%2Faws4_request\
         &X-Amz-Date=20130524T000000Z&X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature=00\nhost:h",
        "/lake/?list-type=2&prefix=%C3%A9&delimiter=%2F&max-keys=5&encoding-type=url&continuation-token=r1.YQ&start-after=a",
        "/lake?marker=%3C%26%0D&prefix=a+b",
        "/lake?location&acl",
        "/lake?list-type=2&metadata=true&fetch-owner=true",
        "/lake/k?partNumber=1\nrange:bytes=0-1",
        "/?max-buckets=1&prefix=l&bucket-region=us-east-1&continuation-token=r1.YQ",
        "Friday, 24-May-13 00:00:00 GMT",
        "Fri, 24 May 2013 00:00:00 GMT",
    ]
    .map(Vec::from)
    .into()
}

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
