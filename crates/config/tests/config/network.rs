//! `network.proxy`, `network.metered` and `network.rate_schedule`.

use std::time::{Duration, UNIX_EPOCH};

use rhio_config::{Proxy, RateInEffect, Secret};

use crate::reference::editor;
use crate::support::{assert_problem, load, load_with, problem};

#[test]
fn the_proxy_is_a_url_or_none_and_is_never_shown() {
    let proxy = |text: &str| load(&format!("network: {{proxy: '{text}'}}")).network.proxy;
    assert_eq!(load("").network.proxy, Proxy::Environment);
    assert_eq!(proxy("None"), Proxy::Direct);
    assert_eq!(proxy("HTTPS://[::1]:8443/"), Proxy::Url(Secret::new("https://[::1]:8443/")));
    let with_password = proxy("http://me:s@me%2F@proxy:3128");
    assert_eq!(with_password, Proxy::Url(Secret::new("http://me:s%40me%2F@proxy:3128/")));
    assert_eq!(with_password.without_credentials().as_deref(), Some("http://proxy:3128"));
    assert_eq!(format!("{with_password:?}"), "Url([redacted])");

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("url");
    std::fs::write(&file, "http://me:s@me%2F@proxy:3128\n").unwrap();
    let text = format!("network: {{proxy_file: {file:?}}}");
    assert_eq!(load(&text).network.proxy, with_password);
    assert_eq!(load(&text).network.proxy_key, "network.proxy_file");
    assert_eq!(load_with(&text, &[("RHIO_NETWORK__PROXY", "none")]).unwrap().config.network.proxy, Proxy::Direct);
}

#[test]
fn an_invalid_proxy_is_refused_without_its_password() {
    for (text, words) in [
        ("me:sesame@proxy:3128", "does not start with http://"),
        ("", "does not start with http://"),
        ("socks5://me:sesame@proxy", "SOCKS"),
        ("http://me:sesame#1@proxy", "%23"),
        ("http://sesame:12/3@proxy", "%2F"),
        ("http://proxy/sesame.pac", "has a path"),
        ("http://me:sesame", "invalid host or port"),
        ("http://me:sesame@proxy:0", "port 0"),
    ] {
        let problem = problem(&format!("network: {{proxy: '{text}'}}"));
        assert!(problem.starts_with("config.yaml:1: network.proxy: the value "), "{problem}");
        assert!(problem.contains(words) && !problem.contains("sesame"), "{problem}");
    }
    let problem = problem("network: {proxy_file: 'http://me:sesame@proxy.example.org:3128'}");
    assert!(!problem.contains("sesame"), "{problem}");
}

#[test]
fn the_schedule_reloads_and_the_others_need_a_restart() {
    let new = load("network: {proxy: none, metered: true, rate_schedule: [{max_rate: 1MB/s}]}");
    assert_eq!(load("").needs_restart(&new), ["network.proxy", "network.metered"]);
    let [old, rotated] =
        ["old", "new"].map(|password| load(&format!("network: {{proxy: 'http://me:{password}@proxy'}}")));
    assert_eq!(old.needs_restart(&rotated), [""; 0]);
}

#[test]
fn every_key_of_a_window_is_read() {
    let text = "network:\n  rate_schedule:\n\
        \x20   - {days: mon-fri, from: '08:00', to: '18:00', time_zone: Europe/Berlin, max_rate: 1Mbit/s}\n\
        \x20   - {days: [sat, sun], max_rate: unlimited}\n\
        \x20   - {from: '23:00', max_rate: 2MB/s}\n";
    assert_eq!(editor::validate(text), Ok(()));
    let schedule = load(text).network.rate_schedule;
    // Hours from Thursday, 1 January 1970, 00:00 UTC.
    for (hours, max_rate, window) in [
        (6, Some(1), None),
        (7, Some(125_000), Some(0)),
        (17, Some(1), None),
        (23, Some(2_000_000), Some(2)),
        (48, None, Some(1)),
        (95, None, Some(1)),
        (96, Some(1), None),
    ] {
        let time = UNIX_EPOCH + Duration::from_secs(hours * 3600);
        assert_eq!(schedule.rate_at(time, Some(1)), RateInEffect { max_rate, window }, "{hours}");
    }
}

#[test]
fn an_invalid_window_names_its_key() {
    for (window, key, words) in [
        ("days: weekdays, max_rate: 1MB/s", ".days", "\"mon-fri\""),
        ("days: [], max_rate: 1MB/s", ".days", "is empty"),
        ("days: [mon, 2], max_rate: 1MB/s", ".days[1]", "mon, tue"),
        ("from: '24:00', max_rate: 1MB/s", ".from", "is the end of the day"),
        ("to: 6pm, max_rate: 1MB/s", ".to", "is not a time of day"),
        ("time_zone: Berlin, max_rate: 1MB/s", ".time_zone", "is not a known time zone"),
        ("max_rate: 0", ".max_rate", "would stop acknowledgements"),
        ("max_rate: 0Mbit/s", ".max_rate", "would stop acknowledgements"),
        ("max_rate: 0.01Mbit/s", ".max_rate", "is out of range"),
        ("max_rate: none", ".max_rate", "\"unlimited\""),
        ("days: mon", "", "has no \"max_rate\""),
        ("timezone: UTC, max_rate: 1MB/s", ".timezone", "did you mean \"time_zone\""),
    ] {
        let start = format!("config.yaml:1: network.rate_schedule[0]{key}: ");
        assert_problem(&format!("network: {{rate_schedule: [{{{window}}}]}}"), &start, &[words]);
    }
    let many = format!("network: {{rate_schedule: [{}]}}", ["{max_rate: 1MB/s}"; 65].join(", "));
    assert_problem(&many, "config.yaml:1: network.rate_schedule: has 65 windows", &[]);
}
