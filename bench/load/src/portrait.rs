//! Renders example responses for each kind of simulated exporter, and prints statistics that show
//! how repetitive the load is.

use std::collections::HashMap;
use std::process::ExitCode;

use clap::Args;

use crate::body::{self, Churn, Encoder, Format, Skeleton};
use crate::error::Error;
use crate::output;
use crate::profile::{Profile, families};
use crate::scheme::CYCLE_MAX;

/// Print statistics about the responses of each simulated exporter profile.
#[derive(Args, Clone, Debug)]
pub struct ProfileArgs {
    /// Number of series per target, including two used for verification.
    #[arg(long, default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
    pub series: u32,
    /// Percentage of series replaced per scrape in the `churn` profile.
    #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = crate::units::parse_percent)]
    pub churn_percent: f64,
}

/// Statistics from two scrapes of one target and one scrape of another.
#[derive(Debug, Default)]
struct BodyStats {
    name: String,
    series: usize,
    labels_per_series: f64,
    bytes_per_line: f64,
    /// The size of the whole body, including comments, divided by the number of series.
    bytes_per_series: f64,
    gzip_ratio: f64,
    /// The percentage of series whose value changed. The fields below are also percentages of
    /// series.
    changing: f64,
    replaced: f64,
    integers: f64,
    long_values: f64,
    shared: f64,
}

/// A value with this many significant digits counts as full precision.
const LONG_DIGITS: usize = 15;

const ROWS: &[output::Row<BodyStats>] = &[
    ("distinct label sets per target", |p| p.series.to_string()),
    ("labels per series, name included", |p| {
        format!("{:.1}", p.labels_per_series)
    }),
    ("bytes per sample line", |p| {
        format!("{:.0}", p.bytes_per_line)
    }),
    ("bytes of body per sample, comments included", |p| {
        format!("{:.0}", p.bytes_per_series)
    }),
    ("gzip ratio", |p| format!("{:.1}", p.gzip_ratio)),
    ("values that change from scrape to scrape", |p| {
        format!("{:.0} %", p.changing)
    }),
    ("series replaced per scrape", |p| {
        format!("{:.0} %", p.replaced)
    }),
    ("values that are whole numbers", |p| {
        format!("{:.0} %", p.integers)
    }),
    ("values of 15 digits and more", |p| {
        format!("{:.0} %", p.long_values)
    }),
    ("label sets that two targets share", |p| {
        format!("{:.0} %", p.shared)
    }),
];

/// Runs `ringscrape load profile`, which prints a Markdown table with one column per profile.
///
/// # Errors
/// `Io` when standard output is closed.
pub fn run(args: ProfileArgs) -> Result<ExitCode, Error> {
    output::print(&markdown(&args))?;
    Ok(ExitCode::SUCCESS)
}

fn markdown(args: &ProfileArgs) -> String {
    use Profile::{Busy, Churn, Ksm, Node};
    // `--unlike` only adds a label, so one example of it is enough. The `busy` profile is always
    // benchmarked with `--unlike`.
    let loads = [
        (Node, false),
        (Node, true),
        (Ksm, false),
        (Busy, true),
        (Churn, false),
    ];
    let all = loads.map(|(profile, unlike)| stats_of(profile, unlike, args));
    output::table(&all, |stats| stats.name.clone(), ROWS)
}

fn stats_of(profile: Profile, unlike: bool, args: &ProfileArgs) -> BodyStats {
    let churn = match profile {
        Profile::Churn => Churn::from_percent(args.churn_percent),
        _ => None,
    };
    let cycle = churn.map_or(CYCLE_MAX, |churn| CYCLE_MAX / churn.life * churn.life);
    let skeleton = Skeleton::new(&families(profile, args.series as usize - 2), cycle, churn);
    let body = |target: u32, place: u32| {
        let host = unlike.then(|| body::host(target));
        let n = u64::from(place) + 1;
        let mut out = Vec::new();
        body::prefix(target, n, Format::Text, host.as_deref(), &mut out);
        skeleton.render(place, Format::Text, host.as_deref(), &mut out);
        String::from_utf8_lossy(&out).into_owned()
    };
    BodyStats {
        name: format!("{profile:?}").to_lowercase() + if unlike { ", unlike" } else { "" },
        ..measure(&body(1, 0), &body(1, 1), &body(2, 0))
    }
}

fn measure(one: &str, next: &str, other: &str) -> BodyStats {
    let [lines, later, elsewhere] =
        [one, next, other].map(|body| HashMap::<_, _>::from_iter(sample_lines(body)));
    let count = lines.len().max(1) as f64;
    let mean = |of: &dyn Fn(&str, &str) -> usize| {
        let sum: usize = lines.iter().map(|(series, value)| of(series, value)).sum();
        sum as f64 / count
    };
    let percent = |is: &dyn Fn(&str, &str) -> bool| mean(&|s, v| 100 * usize::from(is(s, v)));
    let gzip = Encoder::new().encode(one.as_bytes(), true);
    BodyStats {
        name: String::new(),
        series: lines.len(),
        labels_per_series: mean(&|series, _| 1 + series.matches("=\"").count()),
        bytes_per_line: mean(&|series, value| series.len() + value.len() + 2),
        bytes_per_series: one.len() as f64 / count,
        gzip_ratio: one.len() as f64 / gzip.bytes.len() as f64,
        changing: percent(&|series, value| later.get(series).is_some_and(|next| *next != value)),
        replaced: percent(&|series, _| !later.contains_key(series)),
        integers: percent(&|_, value| value.parse().is_ok_and(|value: f64| value.fract() == 0.0)),
        long_values: percent(&|_, value| digits(value) >= LONG_DIGITS),
        shared: percent(&|series, _| elsewhere.contains_key(series)),
    }
}

/// The sample lines as (series, value).
pub(crate) fn sample_lines(body: &str) -> Vec<(&str, &str)> {
    let samples = body.lines().filter(|line| !line.starts_with('#'));
    samples.filter_map(|line| line.rsplit_once(' ')).collect()
}

/// Significant digits of a decimal.
fn digits(value: &str) -> usize {
    let mantissa = value.split(['e', 'E']).next().unwrap_or_default();
    let digits: Vec<u8> = mantissa.bytes().filter(u8::is_ascii_digit).collect();
    let start = digits.iter().take_while(|digit| **digit == b'0').count();
    digits.len() - start
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_known_bodies() {
        let one = "# HELP a b\na{x=\"1\"} 1\nb 0.123456789012345\nc 3\nd 1.5\n";
        let next = "# HELP a b\na{x=\"2\"} 1\nb 0.223456789012345\nc 3\nd 1.5\n";
        let other = "c 9\nb 1\nd 7\nz 0\n";
        let p = measure(one, next, other);
        assert_eq!(p.series, 4);
        assert_eq!((p.changing, p.replaced, p.integers), (25.0, 25.0, 50.0));
        assert_eq!(
            (p.long_values, p.shared, p.labels_per_series),
            (25.0, 75.0, 1.25)
        );
        assert_eq!(digits("-0.001020e+07"), 4);
    }

    #[test]
    fn the_busy_load_has_little_repetition() {
        let args = ProfileArgs {
            series: 1000,
            churn_percent: 5.0,
        };
        let busy = stats_of(Profile::Busy, true, &args);
        assert!(busy.changing > 90.0 && busy.integers < 20.0, "{busy:?}");
        assert!(busy.shared < 0.5 && busy.bytes_per_line > 200.0, "{busy:?}");
        assert!(busy.long_values > 70.0, "{busy:?}");
        let churn = stats_of(Profile::Churn, false, &args);
        assert!((churn.replaced - 5.0).abs() < 1.0, "{churn:?}");
        assert_eq!(markdown(&args).lines().count(), ROWS.len() + 2);
    }
}
