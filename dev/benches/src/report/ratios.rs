//! Ratios of rhio's results to a baseline's in the same run, each with its target.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::report::spread;
use crate::stats::median;

/// What a ratio should reach.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    AtLeast(f64),
    AtMost(f64),
}

impl Target {
    pub fn bound(self) -> f64 {
        let (Self::AtLeast(bound) | Self::AtMost(bound)) = self;
        bound
    }

    pub fn is_met(self, value: f64) -> bool {
        match self {
            Self::AtLeast(bound) => value >= bound,
            Self::AtMost(bound) => value <= bound,
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AtLeast(bound) => write!(f, "at least {bound}"),
            Self::AtMost(bound) => write!(f, "at most {bound}"),
        }
    }
}

#[derive(Clone, Debug)]
struct Ratio {
    name: String,
    baseline: String,
    target: Target,
    samples: Vec<f64>,
}

/// All ratios, in the order of their first samples.
#[derive(Debug, Default)]
pub struct Ratios(Vec<Ratio>);

impl Ratios {
    /// Adds a sample. One that is not finite comes from a side that was not measured, and is dropped.
    pub fn add(&mut self, name: String, baseline: String, value: f64, target: Target) {
        if !value.is_finite() {
            return;
        }
        match self.0.iter_mut().find(|ratio| ratio.name == name && ratio.baseline == baseline) {
            Some(ratio) => ratio.samples.push(value),
            None => self.0.push(Ratio { name, baseline, target, samples: vec![value] }),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The results as a Markdown table.
    pub fn table(&self) -> String {
        let mut out = "Ratios and their targets\n\n| work | baseline | ratio | target | met |\n".to_owned();
        out += "| --- | --- | --- | --- | --- |\n";
        for Ratio { name, baseline, target, samples } in &self.0 {
            let met = if target.is_met(median(samples)) { "yes" } else { "no" };
            let _ = writeln!(out, "| {name} | {baseline} | {} | {target} | {met} |", spread(samples, 2));
        }
        out
    }

    /// The results as JSON.
    pub fn json(&self) -> Value {
        let one = |Ratio { name, baseline, target, samples }: &Ratio| {
            let value = median(samples);
            let bound = if matches!(target, Target::AtLeast(_)) { "at_least" } else { "at_most" };
            json!({
                "name": name,
                "baseline": baseline,
                "value": value,
                "samples": samples,
                bound: target.bound(),
                "met": target.is_met(value),
            })
        };
        self.0.iter().map(one).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Report;

    #[test]
    fn the_median_of_a_ratio_is_compared_with_its_target() {
        let mut report = Report::default();
        for value in [0.5, 0.9, f64::NAN, 1.0] {
            report.ratio("speed", "rclone", value, Target::AtLeast(0.8));
        }
        report.ratio("bytes", "NATS source", 0.7, Target::AtMost(0.6));
        let table = report.table();
        assert!(table.contains("| speed | rclone | 0.90 (0.50 .. 1.00) | at least 0.8 | yes |"), "{table}");
        assert!(table.contains("| bytes | NATS source | 0.70 | at most 0.6 | no |"), "{table}");
        assert_eq!(report.targets.json()[1]["at_most"], 0.6);
    }
}
