//! Prints and saves each result at once, so that a long run that fails or is killed keeps the earlier ones.

use std::time::{Duration, Instant};

use crate::memory_s3::Site;
use crate::options::Options;
use crate::report::Report;
use crate::report::scale::{Figure, Quantity};

pub struct Recorder<'a> {
    options: &'a Options,
    pub report: &'a mut Report,
    benchmark: &'static str,
    objects: u64,
    started: Instant,
}

impl<'a> Recorder<'a> {
    pub fn new(options: &'a Options, report: &'a mut Report, benchmark: &'static str, objects: u64) -> Self {
        eprintln!("{benchmark}, {objects} objects");
        Self { options, report, benchmark, objects, started: Instant::now() }
    }

    pub fn add(&mut self, name: &str, quantity: Quantity) {
        eprintln!("{:>5} s  {name}: {quantity}", self.started.elapsed().as_secs());
        let Self { benchmark, objects, .. } = *self;
        self.report.scale.push(Figure { benchmark, objects, name: name.to_owned(), quantity });
        if let Err(error) = self.report.write(self.options) {
            eprintln!("{error:#}");
        }
    }

    pub fn time(&mut self, site: &Site, what: &str, time: Duration) {
        self.add(&format!("{}: {what}", site.role.name()), Quantity::Time(time));
    }

    pub fn bytes(&mut self, site: &Site, what: &str, bytes: u64) {
        self.add(&format!("{}: {what}", site.role.name()), Quantity::Bytes(bytes));
    }

    /// Adds the peak resident set of the site's daemon since its start.
    pub fn peak(&mut self, site: &Site, when: &str) {
        self.bytes(site, &format!("peak memory {when}"), site.rhio.rss_peak_bytes());
    }

    /// Adds the disk space of the site's index and of its state stream.
    pub fn disk(&mut self, site: &Site) {
        self.bytes(site, "index", site.index_bytes());
        self.bytes(site, "state stream", site.state_bytes());
    }
}
