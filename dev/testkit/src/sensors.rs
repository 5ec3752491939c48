//! Readings of 200 sensors, as compressible test objects.

use std::io::Write as _;

const SENSORS: usize = 200;

/// How readings are written, one per line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// About 54 bytes each.
    Csv,
    /// About 120 bytes each.
    Json,
}

/// Exactly `len` bytes of readings. Temperatures drift; humidity and pressure are noise.
pub fn readings(format: Format, seed: u64, len: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut temperatures = [2000; SENSORS];
    let (mut out, mut seconds) = (Vec::with_capacity(len), 0);
    while out.len() < len {
        let (day, hour, minute) = (1 + seconds / 86_400 % 28, seconds / 3600 % 24, seconds / 60 % 60);
        let time = format!("2025-03-{day:02}T{hour:02}:{minute:02}:{:02}Z", seconds % 60);
        for (sensor, value) in temperatures.iter_mut().enumerate() {
            *value = (*value + random.i32(-20..=20)).max(0);
            let temperature = format!("{}.{:02}", *value / 100, *value % 100);
            let [humidity, pressure] = [random.u32(350..650), random.u32(10_000..10_250)]
                .map(|tenths| format!("{}.{}", tenths / 10, tenths % 10));
            let status = if random.u8(..50) == 0 { "warn" } else { "ok" };
            let _ = match format {
                Format::Csv => writeln!(out, "{time},sensor-{sensor:04},{temperature},{humidity},{pressure},{status}"),
                Format::Json => writeln!(
                    out,
                    "{{\"time\":\"{time}\",\"sensor\":\"sensor-{sensor:04}\",\"temperature\":{temperature},\
                     \"humidity\":{humidity},\"pressure\":{pressure},\"status\":\"{status}\"}}"
                ),
            };
        }
        seconds += 10;
    }
    out.truncate(len);
    out
}
