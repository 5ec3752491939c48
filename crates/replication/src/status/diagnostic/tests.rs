use std::collections::BTreeSet;

use rhio_nats::client::connect::ConnectError;
use rhio_nats::connection::raw::Lost;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::sink::SinkError;
use rhio_nats::state::StateError;

use super::*;

#[test]
fn codes_are_unique_and_have_a_remedy() {
    let mut codes = BTreeSet::new();
    for error_code in ErrorCode::ALL {
        let code = error_code.code();
        assert!(codes.insert(code), "{code} twice");
        assert!(code.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-'), "{code}");
        assert!(!code.starts_with('-') && !code.ends_with('-') && !code.contains("--"), "{code}");
        assert!(
            error_code.remedy().len() > 10 && !error_code.remedy().ends_with('.'),
            "{code}: {}",
            error_code.remedy()
        );
        assert_eq!(ErrorCode::find(code), Some(*error_code));
    }
    assert_eq!(ErrorCode::find("no such code"), None);
}

#[test]
fn every_meaning_is_a_sentence() {
    for error_code in ErrorCode::ALL {
        let meaning = error_code.meaning();
        assert!(meaning.starts_with(char::is_uppercase) && meaning.ends_with('.'), "{}: {meaning}", error_code.code());
    }
}

fn forbidden(why: Denied) -> BucketError {
    // This message could be mistaken for a missing bucket.
    BucketError::Forbidden {
        bucket: "b".to_owned(),
        why,
        reason: "InvalidAccessKeyId (403): The access key Id you provided does not exist in our records.".to_owned(),
    }
}

#[test]
fn common_errors_have_a_code_and_a_remedy() {
    let stream = || "s".to_owned();
    let unreachable = ConnectError::Unreachable { servers: "localhost:4222".to_owned(), reason: "refused".to_owned() };
    let full =
        |limit| SinkError::Rejected { stream: stream(), fault: ServerFault::Full(limit), reason: "full".to_owned() };
    let not_captured = SinkError::NotCaptured { stream: stream(), subject: "a".to_owned(), subjects: "b".to_owned() };
    let refused = StreamError::Refused { code: CloseCode::Refused, reason: "no".to_owned() };
    let [crowded, expired] = ["maximum subscriptions exceeded", "User Authentication Expired"]
        .map(|message| SinkError::Lost(Lost::Server(message.to_owned())));
    for (diagnostic, code, remedy) in [
        (Diagnostic::from(&unreachable), "nats-unreachable", "nats.endpoint"),
        (Diagnostic::from(&crowded), "nats-crowded", "limit"),
        (Diagnostic::from(&expired), "nats-credentials", "nats.credentials"),
        (Diagnostic::from(&SinkError::Missing(stream())), "stream-missing", "create the stream"),
        (Diagnostic::from(&SinkError::Lost(Lost::Closed)), "nats-lost", "reconnects"),
        (Diagnostic::from(&full(Limit::Messages)), "stream-full-messages", "max_msgs"),
        (Diagnostic::from(&full(Limit::Bytes)), "stream-full-bytes", "max_bytes"),
        (Diagnostic::from(&full(Limit::Storage)), "nats-storage-full", "free space"),
        (Diagnostic::from(&not_captured), "stream-does-not-capture", "nats stream edit"),
        (Diagnostic::from(&StateError::Conflict { stream: stream() }), "same-key-twice", "one rhio per private key"),
        (Diagnostic::from(&refused), "not-published-for-us", "'allow'"),
        (Diagnostic::from(&BucketError::Missing(stream())), "bucket-missing", "create the bucket"),
        (Diagnostic::from(&forbidden(Denied::Credentials)), "s3-credentials", "s3.credentials"),
        (Diagnostic::from(&forbidden(Denied::Permission)), "s3-permission", "list, read and write"),
        (Diagnostic::from(&forbidden(Denied::Unsigned)), "s3-no-credentials", "docs/reference/configuration.md"),
        (Diagnostic::from(&forbidden(Denied::Clock)), "s3-clock", "clock"),
    ] {
        assert_eq!(diagnostic.code(), code, "{diagnostic}");
        assert!(diagnostic.remedy().contains(remedy), "{diagnostic}: {}", diagnostic.remedy());
    }
}

#[test]
fn diagnostic_message_can_be_replaced() {
    let error = BucketError::Missing("b".to_owned());
    let diagnostic = Diagnostic::from(&error);
    assert_eq!(diagnostic.to_string(), error.to_string());
    let replaced = diagnostic.with_message("local bucket 'b' does not exist");
    assert_eq!(
        (replaced.error_code(), replaced.to_string().as_str()),
        (ErrorCode::BucketMissing, "local bucket 'b' does not exist")
    );
}
