//! SVG plots for the documentation. They are drawn from the JSON alone, so saved runs give the same files.

mod data;
mod links;
mod ratios;
mod regions;
mod sites;
mod svg;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde_json::Value;

/// Each plot that the runs have data for, with its file name.
fn draw(runs: &[Value]) -> Vec<(&'static str, String)> {
    let all = [
        ("ratios.svg", ratios::draw(runs)),
        ("links.svg", links::draw(runs)),
        ("regions.svg", regions::draw(runs)),
        ("sites.svg", sites::draw(runs)),
    ];
    all.into_iter().filter_map(|(name, plot)| Some((name, plot?))).collect()
}

/// Writes the plots of the runs in these JSON files into a folder, and returns their paths. Where runs overlap, the later
/// one counts.
pub fn write(files: &[PathBuf], folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let read = |file: &PathBuf| -> anyhow::Result<Value> {
        let run: Value = serde_json::from_slice(&std::fs::read(file)?)?;
        ensure!(run["metrics"].is_object(), "it is not a benchmark's output");
        Ok(run)
    };
    let runs = files.iter().map(|file| read(file).with_context(|| format!("cannot read {}", file.display())));
    let mut paths = Vec::new();
    for (name, plot) in draw(&runs.collect::<anyhow::Result<Vec<_>>>()?) {
        let path = folder.join(name);
        std::fs::create_dir_all(folder)
            .and_then(|()| std::fs::write(&path, plot))
            .with_context(|| format!("cannot write {}", path.display()))?;
        paths.push(path);
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use rhio_sim::sites::{Detail, Topology};

    use super::*;
    use crate::load::Payload;
    use crate::options::{Options, Side};
    use crate::report::links::Point;
    use crate::report::regions::{Phase, Row};
    use crate::report::{Report, Target, sites};

    fn json(report: &Report) -> Value {
        report.json(&Options::parse_from(["bench"]))
    }

    #[test]
    fn plots_are_drawn_from_the_json_of_several_runs() {
        let (mut first, mut second) = (Report::default(), Report::default());
        assert!(draw(&[json(&first)]).is_empty());
        first.ratio("a < b", "rclone", 3.25, Target::AtLeast(3.0));
        first.ratio("bytes", "NATS source", 0.77, Target::AtMost(0.6));
        first.ratio("live", "NATS source", 0.99, Target::AtLeast(1.0));
        second.ratio("live", "NATS source", 0.55, Target::AtLeast(1.0));
        let point = Point { delay: 25, loss: 0.1, rate: 100, payload: Payload::Random };
        first.links.add("large", point, Side::Source, 40.0);
        first.links.add("large", point, Side::Rhio, 50.0);
        let phase = Phase { seconds: vec![("Sydney", 12.5)], author_bytes: 7 << 20, all_bytes: 0 };
        second.regions.push(Row { mode: "mode", payload: 2 << 20, spread: phase.clone(), catch_up: phase, cores: 1.0 });
        let (topology, detail) = (Topology::Hub, Detail::Full);
        let outcome = rhio_sim::sites::run(topology, 10, detail, 1);
        second.sites.rows.push(sites::Row { topology, sites: 10, detail, outcome });

        let plots = draw(&[json(&first), json(&second)]);
        let [(_, ratios), (_, links), (_, regions), (_, sites)] = &plots[..] else { panic!("four plots") };
        assert!(ratios.contains("a &lt; b") && ratios.contains(">3.25<") && !ratios.contains("bytes"), "{ratios}");
        assert!(ratios.contains(">0.55<") && !ratios.contains("0.99"), "the later run counts");
        assert!(links.contains("100 Mbit/s, 25 ms, 0.1 %") && links.contains(">1.25<"), "{links}");
        assert!(regions.contains(">12.5<") && regions.contains(">3.5<"), "{regions}");
        assert_eq!(sites.matches("<circle").count(), 4, "{sites}");
        assert!(plots.iter().all(|(_, plot)| !plot.contains("NaN")));
    }
}
