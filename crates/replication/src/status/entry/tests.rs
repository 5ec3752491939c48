use rhio_core::id::LogId;

use super::*;

fn lag(messages: Option<u64>) -> Lag {
    Lag { messages, bytes: None }
}

#[test]
fn lag_age_is_unknown_without_a_bound() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    assert_eq!(entry.report().lag_age, None);
    entry.set_lag(lag(Some(3)));
    assert_eq!(entry.report().lag_age, None, "nothing bounds the age");
    entry.set_lag(lag(Some(0)));
    assert_eq!(entry.report().lag_age, Some(Duration::ZERO));
    entry.set_lag(lag(Some(1)));
    assert!(entry.report().lag_age.is_some_and(|age| age < Duration::from_secs(60)));
    entry.set_waiting(Diagnostic::new(ErrorCode::NotConnected, "the author is offline"));
    assert_eq!((entry.report().lag_age, entry.report().lag), (None, Lag::default()));
}

#[test]
fn waiting_or_slow_start_is_logged_every_minute() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    let (begun, second) = (Instant::now(), Duration::from_secs(1));
    let logged = |at: u32| entry.due_reminder(begun + at * second);
    assert_eq!(logged(50), None);
    assert_eq!(logged(61).map(|diagnostic| diagnostic.error_code()), Some(ErrorCode::NotStarted));
    assert_eq!((logged(62), logged(120)), (None, None));
    assert!(logged(122).is_some());
    entry.count_done(Count::default());
    assert_eq!(logged(200), None, "it has made progress");
    entry.set_active();
    assert_eq!(logged(300), None);
    entry.set_waiting(Diagnostic::new(ErrorCode::NotConnected, "the author is offline"));
    assert_eq!(logged(50), None, "it was just logged");
    assert_eq!(logged(400), Some(Diagnostic::new(ErrorCode::NotConnected, "the author is offline")));
    assert_eq!(logged(459), None);
}

#[test]
fn flapping_entry_is_rate_limited() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    let is_logged = || {
        let before = entry.inner.lock().logged_at;
        entry.set_active();
        entry.set_waiting(Diagnostic::new(ErrorCode::StreamFullBytes, "full"));
        entry.inner.lock().logged_at != before
    };
    assert_eq!((0..20).filter(|_| is_logged()).count(), MAX_CHANGES as usize);
    assert_eq!(
        entry.due_reminder(Instant::now() + LOG_INTERVAL),
        Some(Diagnostic::new(ErrorCode::StreamFullBytes, "full"))
    );
}

#[test]
fn last_applied_record_bounds_the_lag_age() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    let end = LogEnd { log: LogId::from_bytes([1; 32]), head: None, total: Count::default(), source: Some(1) };
    entry.set_end(end, Some(SystemTime::now() - Duration::from_secs(3600)));
    entry.set_lag(lag(Some(5)));
    let age = entry.report().lag_age.unwrap();
    assert!((3600..3700).contains(&age.as_secs()), "{age:?}");
    // The author's clock may be ahead of ours.
    entry.set_end(end, Some(SystemTime::now() + Duration::from_secs(3600)));
    assert_eq!(entry.report().lag_age, Some(Duration::ZERO));
}

#[test]
fn an_entry_that_does_not_start_or_has_an_altered_message_degrades_health() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    let causes = |after: Duration| {
        let conditions = entry.inner.lock().conditions(Instant::now() + after);
        conditions.iter().map(Diagnostic::error_code).collect::<Vec<_>>()
    };
    assert_eq!((causes(Duration::ZERO), causes(LOG_INTERVAL)), (vec![], vec![ErrorCode::NotStarted]));
    entry.set_active();
    assert_eq!(causes(LOG_INTERVAL), []);
    entry.report_error(&Diagnostic::new(ErrorCode::StreamAltered, "message 2"));
    assert_eq!(causes(Duration::ZERO), [ErrorCode::StreamAltered]);
}

#[test]
fn rejections_are_counted_by_reason() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    let diagnostic = Diagnostic::new(ErrorCode::Violation, "no");
    entry.count_rejection(Rejection::Digest, &diagnostic);
    entry.count_item_rejection(Rejection::Other, &diagnostic);
    assert_eq!(entry.report().rejections, [0, 0, 1, 0, 1]);
}

#[test]
fn errors_are_counted_by_code_and_a_persistent_one_counts_once() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    let offline = |message: &str| Diagnostic::new(ErrorCode::NotConnected, message);
    entry.set_waiting(offline("not connected"));
    entry.set_waiting(offline("not connected, still"));
    entry.set_waiting(Diagnostic::new(ErrorCode::StreamMissing, "no stream"));
    entry.set_waiting(offline("not connected"));
    entry.set_active();
    entry.set_waiting(offline("not connected"));
    entry.report_error(&Diagnostic::new(ErrorCode::ObjectKeyInUse, "'k' is left alone"));
    entry.count_unreplicable("a message");
    let counts: Vec<_> = entry.report().errors.into_iter().collect();
    let expected = [
        (ErrorCode::StreamMissing, 1),
        (ErrorCode::Unreplicable, 1),
        (ErrorCode::NotConnected, 3),
        (ErrorCode::ObjectKeyInUse, 1),
    ];
    assert_eq!(counts, expected);
    let last = entry.report().last_error.unwrap().diagnostic;
    assert_eq!((last.code(), last.to_string().as_str()), ("message-not-replicable", "a message"));
}

#[tokio::test(start_paused = true)]
async fn an_entry_of_a_pattern_reports_a_missing_source_after_a_grace_period() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    entry.set_pattern(Some("*".to_owned()));
    let missing = Diagnostic::new(ErrorCode::StreamMissing, "gone");
    for earlier in [None, Some(1)] {
        entry.set_active();
        tokio::time::advance(2 * LOG_INTERVAL).await;
        entry.set_waiting(missing.clone());
        assert_eq!(entry.report().state, State::Starting);
        assert_eq!(entry.report().errors.get(&ErrorCode::StreamMissing).copied(), earlier);
        assert!(entry.conditions().is_empty() && entry.due_reminder(Instant::now()).is_none());
        tokio::time::advance(PATTERN_GRACE).await;
        assert_eq!(entry.report().state, State::Waiting(missing.clone()));
        entry.set_waiting(missing.clone());
    }
    entry.set_active();
    entry.set_waiting(missing);
    let denied = Diagnostic::new(ErrorCode::NatsPermission, "denied");
    entry.set_waiting(denied.clone());
    assert_eq!(entry.report().state, State::Waiting(denied));
}

#[test]
fn a_former_leader_does_not_log_its_refused_writes() {
    let entry = EntryStatus::new(String::new(), "e".to_owned(), Span::none());
    let lease = Lease::new(1, false, Instant::now() + LOG_INTERVAL);
    entry.set_lease(&lease);
    let is_logged = |text| entry.inner.lock().record_error(&Diagnostic::new(ErrorCode::BucketUnavailable, text));
    assert!(is_logged("first"));
    lease.set_deadline(Instant::now());
    assert!(!is_logged("second"));
    entry.set_waiting(Diagnostic::new(ErrorCode::BucketUnavailable, "third"));
    assert_eq!(entry.due_reminder(Instant::now() + 2 * LOG_INTERVAL), None);
}
