use std::collections::BTreeSet;

use rhio_nats::connect::ConnectError;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::raw::connection::Lost;
use rhio_nats::sink::SinkError;
use rhio_nats::state::StateError;

use super::*;

#[test]
fn every_cause_has_a_remedy_and_a_code_of_its_own() {
    let mut codes = BTreeSet::new();
    for (index, cause) in ErrorCode::ALL.iter().enumerate() {
        let code = cause.code();
        assert!(codes.insert(code), "{code} twice");
        assert!(code.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-'), "{code}");
        assert!(!code.starts_with('-') && !code.ends_with('-') && !code.contains("--"), "{code}");
        assert!(cause.remedy().len() > 10 && !cause.remedy().ends_with('.'), "{code}: {}", cause.remedy());
        assert_eq!((cause.index(), ErrorCode::find(code)), (index, Some(*cause)));
    }
    assert_eq!(ErrorCode::find("no such code"), None);
}

#[test]
fn every_meaning_is_a_sentence() {
    for cause in ErrorCode::ALL {
        let meaning = cause.meaning();
        assert!(meaning.starts_with(char::is_uppercase) && meaning.ends_with('.'), "{}: {meaning}", cause.code());
    }
}

#[test]
fn every_cause_is_counted_by_itself() {
    let mut tally = ErrorCounts::default();
    assert_eq!(tally.iter().count(), 0);
    for cause in ErrorCode::ALL {
        tally.count(*cause);
    }
    tally.count(ErrorCode::Internal);
    assert_eq!(tally.iter().count(), ErrorCode::ALL.len());
    assert!(tally.iter().all(|(cause, count)| count == if cause == ErrorCode::Internal { 2 } else { 1 }));
}

fn forbidden(why: Denied) -> BucketError {
    // The words of a server that are easily taken for another trouble.
    BucketError::Forbidden {
        bucket: "b".to_owned(),
        why,
        reason: "InvalidAccessKeyId (403): The access key Id you provided does not exist in our records.".to_owned(),
    }
}

#[test]
fn what_operators_run_into_has_an_answer() {
    let stream = || "s".to_owned();
    let unreachable = ConnectError::Unreachable { servers: "localhost:4222".to_owned(), reason: "refused".to_owned() };
    let full =
        |limit| SinkError::Refused { stream: stream(), fault: ServerFault::Full(limit), reason: "full".to_owned() };
    let not_captured = SinkError::NotCaptured { stream: stream(), subject: "a".to_owned(), subjects: "b".to_owned() };
    let refused = StreamError::Refused { code: CloseCode::Refused, reason: "no".to_owned() };
    let [crowded, expired] = ["maximum subscriptions exceeded", "User Authentication Expired"]
        .map(|words| SinkError::Lost(Lost::Server(words.to_owned())));
    for (diagnostic, code, answer) in [
        (Diagnostic::from(&unreachable), "nats-unreachable", "nats.endpoint"),
        (Diagnostic::from(&crowded), "nats-crowded", "limit"),
        (Diagnostic::from(&expired), "nats-credentials", "nats.credentials"),
        (Diagnostic::from(&SinkError::Missing(stream())), "stream-missing", "create the stream"),
        (Diagnostic::from(&SinkError::Lost(Lost::Closed)), "nats-lost", "reconnects"),
        (Diagnostic::from(&full(Limit::Messages)), "stream-full-messages", "max_msgs"),
        (Diagnostic::from(&full(Limit::Bytes)), "stream-full-bytes", "max_bytes"),
        (Diagnostic::from(&full(Limit::Storage)), "nats-storage-full", "free space"),
        (Diagnostic::from(&not_captured), "stream-does-not-capture", "nats stream edit"),
        (Diagnostic::from(&StateError::Refused { stream: stream() }), "same-key-twice", "one rhio per private key"),
        (Diagnostic::from(&refused), "not-published-for-us", "'allow'"),
        (Diagnostic::from(&BucketError::Missing(stream())), "bucket-missing", "create the bucket"),
        (Diagnostic::from(&forbidden(Denied::Credentials)), "s3-credentials", "s3.credentials"),
        (Diagnostic::from(&forbidden(Denied::Permission)), "s3-permission", "list, read and write"),
        (Diagnostic::from(&forbidden(Denied::Unsigned)), "s3-no-credentials", "docs/reference/configuration.md"),
        (Diagnostic::from(&forbidden(Denied::Clock)), "s3-clock", "clock"),
    ] {
        assert_eq!(diagnostic.code(), code, "{diagnostic}");
        assert!(diagnostic.remedy().contains(answer), "{diagnostic}: {}", diagnostic.remedy());
    }
}

#[test]
fn a_trouble_keeps_its_words_and_may_be_told_in_others() {
    let error = BucketError::Missing("b".to_owned());
    let diagnostic = Diagnostic::from(&error);
    assert_eq!(diagnostic.to_string(), error.to_string());
    let told = diagnostic.with_message("local bucket 'b' does not exist");
    assert_eq!(
        (told.cause(), told.to_string().as_str()),
        (ErrorCode::BucketMissing, "local bucket 'b' does not exist")
    );
}
