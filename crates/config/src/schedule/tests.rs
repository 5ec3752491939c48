use super::*;

fn window(days: &str, from: &str, to: &str, zone: &str) -> Window {
    Window {
        days: Days::parse(days).unwrap(),
        from: parse_time(from).unwrap(),
        to: parse_time(to).unwrap(),
        // As on a host without zoneinfo.
        time_zone: find_time_zone(zone, &TimeZoneDatabase::none()).unwrap(),
        max_rate: Some(8000),
    }
}

fn at(time: &str) -> Timestamp {
    format!("{time}Z").parse().unwrap()
}

/// The UTC times at which a window opens and closes in the seven days from `start`, at which it must be closed.
fn edges(window: &Window, start: &str) -> Vec<String> {
    let start = at(start).as_second();
    let minutes = (0..=7 * 24 * 60).map(|minute| Timestamp::from_second(start + minute * 60).unwrap());
    let mut is_open = false;
    let changes = minutes.filter(|time| std::mem::replace(&mut is_open, window.contains(*time)) != is_open);
    changes.map(|time| time.strftime("%a %H:%M").to_string()).collect()
}

/// A Monday.
const WEEK: &str = "2026-01-05T00:00";

#[test]
fn a_window_includes_its_start_but_not_its_end() {
    let office = window("tue,thu", "8:00", "18:30", "UTC");
    assert_eq!(edges(&office, WEEK), ["Tue 08:00", "Tue 18:30", "Thu 08:00", "Thu 18:30"]);
    assert!(!office.contains(at("2026-01-06T07:59:59.999")) && office.contains(at("2026-01-06T18:29:59.999")));
    assert_eq!(edges(&window("sat-sun", "00:00", "24:00", "UTC"), WEEK), ["Sat 00:00", "Mon 00:00"]);
}

#[test]
fn a_window_across_midnight_belongs_to_the_day_on_which_it_starts() {
    assert_eq!(edges(&window("fri", "22:00", "06:00", "UTC"), WEEK), ["Fri 22:00", "Sat 06:00"]);
    assert_eq!(edges(&window("sun", "22:00", "06:00", "UTC"), "2026-01-06T00:00"), ["Sun 22:00", "Mon 06:00"]);
    assert_eq!(edges(&window("fri", "22:00", "00:00", "UTC"), WEEK), ["Fri 22:00", "Sat 00:00"]);
}

#[test]
fn equal_times_mean_24_hours() {
    assert_eq!(edges(&window("tue-wed", "08:00", "08:00", "UTC"), WEEK), ["Tue 08:00", "Thu 08:00"]);
    assert_eq!(edges(&window("sat", "00:00", "00:00", "UTC"), WEEK), ["Sat 00:00", "Sun 00:00"]);
}

#[test]
fn days_and_times_are_local() {
    assert_eq!(edges(&window("wed", "08:00", "18:00", "Pacific/Auckland"), WEEK), ["Tue 19:00", "Wed 05:00"]);
    assert_eq!(edges(&window("wed", "08:00", "18:00", "asia/kathmandu"), WEEK), ["Wed 02:15", "Wed 12:15"]);
}

/// Berlin's clocks skip 02:00 to 03:00 on 29 March 2026, and repeat it on 25 October. Both happen at 01:00 UTC.
#[test]
fn windows_follow_daylight_saving() {
    let berlin = |days, from, to, start| edges(&window(days, from, to, "Europe/Berlin"), start);
    let spring = "2026-03-25T00:00";
    let autumn = "2026-10-21T00:00";
    assert_eq!(berlin("fri,mon", "08:00", "18:00", spring), ["Fri 07:00", "Fri 17:00", "Mon 06:00", "Mon 16:00"]);
    assert_eq!(berlin("sat", "22:00", "06:00", spring), ["Sat 21:00", "Sun 04:00"]);
    assert_eq!(berlin("sat", "22:00", "06:00", autumn), ["Sat 20:00", "Sun 05:00"]);
    assert_eq!(berlin("sun", "02:30", "04:00", spring), ["Sun 01:00", "Sun 02:00"]);
    assert_eq!(berlin("sun", "02:00", "02:30", spring), [""; 0]);
    assert_eq!(berlin("sun", "02:00", "02:30", autumn), ["Sun 00:00", "Sun 00:30", "Sun 01:00", "Sun 01:30"]);
}

#[test]
fn the_first_match_overrides_the_default_wherever_the_clock_jumps() {
    let lunch = Window { max_rate: None, ..window("mon-fri", "12:00", "13:00", "UTC") };
    let schedule = RateSchedule(vec![lunch, window("mon-fri", "08:00", "18:00", "UTC")]);
    for (time, max_rate, window) in [
        ("2026-01-05T12:30", None, Some(0)),
        ("2026-01-05T09:00", Some(8000), Some(1)),
        ("1970-01-01T00:00", Some(1), None),
        ("1969-12-31T12:00", None, Some(0)),
        ("2026-01-10T12:30", Some(1), None),
    ] {
        assert_eq!(
            schedule.rate_at(at(time).try_into().unwrap(), Some(1)),
            RateInEffect { max_rate, window },
            "{time}"
        );
    }
    let beyond_the_calendar = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1 << 40);
    assert_eq!(schedule.rate_at(beyond_the_calendar, None), RateInEffect::default());
}

#[test]
fn days_are_lists_of_names_and_ranges() {
    for (text, bits) in [
        ("mon-fri", 0b001_1111),
        ("sat,sun", 0b110_0000),
        ("fri-mon", 0b111_0001),
        ("sun-sat", 0b111_1111),
        ("wed-wed", 0b000_0100),
        ("Monday - Tues, THURS", 0b000_1011),
        ("mon\u{2013}wed", 0b000_0111),
    ] {
        assert_eq!(Days::parse(text), Ok(Days(bits)), "{text}");
    }
    for text in ["", "mo", "mon,", "mon-", "-fri", "mon-wed-fri", "mon fri", "1-5", "month", "weekdays"] {
        assert!(Days::parse(text).is_err(), "{text}");
    }
}

#[test]
fn other_times_and_zones_are_refused() {
    for text in ["", "8", "1080", "8:0", "24:01", "25:00", "12:60", "+8:00", "08:+1", "8am", "08:00:00", ":30"] {
        assert!(parse_time(text).is_err(), "{text}");
    }
    for name in ["", "Berlin", "Europe", "CEST", "+02:00", "Etc/Unknown", "../zoneinfo/UTC"] {
        assert!(find_time_zone(name, jiff::tz::db()).is_err(), "{name}");
    }
}
