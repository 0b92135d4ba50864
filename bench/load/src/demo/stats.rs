//! Computes the demo's statistics from the reports of the simulated targets, the receiver and
//! ringscrape.

use std::time::Instant;

use crate::fleet::FleetReport;
use crate::process::Usage;
use crate::sink::SinkReport;

/// The latest reports, and the rates computed from the last two updates.
#[derive(Default)]
pub(super) struct DemoStats {
    updated: Option<Instant>,
    pub(super) sink: SinkReport,
    pub(super) fleet: FleetReport,
    pub(super) usage: Usage,
    pub(super) samples_per_second: f64,
    pub(super) cores: f64,
    /// The share of samples that needed no full parse because their line matched text cached from
    /// an earlier scrape, if ringscrape reports it.
    pub(super) matched: Option<f64>,
}

impl DemoStats {
    /// Creates empty stats whose first rates are measured from `start`.
    pub(super) fn since(start: Instant) -> Self {
        Self {
            updated: Some(start),
            ..Self::default()
        }
    }

    pub(super) fn update(&mut self, sink: SinkReport, fleet: FleetReport, usage: Usage) {
        let before = self.updated.replace(Instant::now());
        let seconds = before.map_or(0.0, |before| before.elapsed().as_secs_f64());
        // The final update may follow the previous one too closely for a meaningful rate.
        if seconds > 0.5 {
            self.samples_per_second =
                sink.samples.saturating_sub(self.sink.samples) as f64 / seconds;
            self.cores = (usage.cpu_seconds() - self.usage.cpu_seconds()).max(0.0) / seconds;
        }
        self.sink = sink;
        self.fleet = fleet;
        self.usage = usage;
    }
}

/// A number with commas between groups of three digits.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// The share of `ringscrape_match_samples_total` with `path="matched"` in an exposition text;
/// `None` if nothing is counted.
pub(super) fn matched_share(metrics: &str) -> Option<f64> {
    let sum = |path: &str| -> f64 {
        metrics
            .lines()
            .filter(|line| line.starts_with("ringscrape_match_samples_total{"))
            .filter(|line| line.contains(&format!("path=\"{path}\"")))
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
            .sum()
    };
    let matched = sum("matched");
    let parsed = sum("parsed");
    (matched + parsed > 0.0).then(|| matched / (matched + parsed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_three() {
        for (number, text) in [
            (0, "0"),
            (999, "999"),
            (1000, "1,000"),
            (1234567, "1,234,567"),
        ] {
            assert_eq!(thousands(number), text);
        }
    }

    #[test]
    fn share_over_shards() {
        let text = "# TYPE ringscrape_match_samples_total counter\n\
            ringscrape_match_samples_total{path=\"matched\",shard=\"0\"} 60\n\
            ringscrape_match_samples_total{path=\"matched\",shard=\"1\"} 30\n\
            ringscrape_match_samples_total{path=\"parsed\",shard=\"0\"} 10\n";
        assert_eq!(matched_share(text), Some(0.9));
        assert_eq!(matched_share(""), None);
    }
}
