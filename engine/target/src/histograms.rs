//! Per-target histogram settings and series limit: the job's values, overridden by labels after
//! relabelling.

use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::settings::ScrapeRules;
use std::sync::Arc;

const NATIVE: &str = "__scrape_native_histograms__";
const ALWAYS_CLASSIC: &str = "__always_scrape_classic_histograms__";
const CONVERT: &str = "__convert_classic_histograms_to_nhcb__";
const SERIES_LIMIT: &str = "__series_limit__";

/// The settings of a job that labels can override for one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Histograms {
    native: bool,
    always_classic: bool,
    convert: bool,
    series_limit: u32,
}

impl Histograms {
    pub(super) fn of_job(rules: &ScrapeRules) -> Self {
        Self {
            native: rules.scrape_native_histograms,
            always_classic: rules.always_scrape_classic_histograms,
            convert: rules.convert_classic_histograms_to_nhcb,
            series_limit: rules.series_limits().per_target,
        }
    }

    /// The target's `series_limit`; 0 = none.
    #[doc(hidden)]
    pub fn series_limit(self) -> u32 {
        self.series_limit
    }

    pub(crate) fn to_bytes(self) -> [u8; 8] {
        let flags = [self.native, self.always_classic, self.convert];
        let with_flag = |bits: u64, flag| bits << 1 | u64::from(flag);
        flags
            .into_iter()
            .fold(self.series_limit.into(), with_flag)
            .to_le_bytes()
    }

    /// The histogram settings, expressed as the labels that `relabel_configs` see.
    pub(super) fn labels(self) -> [(&'static str, &'static str); 3] {
        [
            (CONVERT, self.convert),
            (ALWAYS_CLASSIC, self.always_classic),
            (NATIVE, self.native),
        ]
        .map(|(name, flag)| (name, if flag { "true" } else { "false" }))
    }

    /// Applies the overrides in `labels`. Accepts only the spellings of Go's `strconv.ParseBool`.
    pub(super) fn overridden_by(self, labels: &LabelsBuilder) -> Result<Self, String> {
        let flag = |name, default| match labels.text(name) {
            "" => Ok(default),
            "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(true),
            "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(false),
            other => Err(format!(
                "label `{name}`: {other:?} is neither true nor false"
            )),
        };
        // As in vmagent, 0 or less turns the limit off.
        let series_limit = match labels.text(SERIES_LIMIT) {
            "" => self.series_limit,
            text => text
                .parse::<i64>()
                .map(|limit| limit.clamp(0, u32::MAX.into()) as u32)
                .map_err(|_| format!("label `{SERIES_LIMIT}`: {text:?} is not a whole number"))?,
        };
        Ok(Self {
            series_limit,
            native: flag(NATIVE, self.native)?,
            always_classic: flag(ALWAYS_CLASSIC, self.always_classic)?,
            convert: flag(CONVERT, self.convert)?,
        })
    }

    /// The job's scrape rules, with the settings in `self`.
    pub(super) fn apply(self, rules: &Arc<ScrapeRules>) -> Arc<ScrapeRules> {
        if self == Self::of_job(rules) {
            return rules.clone();
        }
        let mut limits = rules.series_limits();
        limits.per_target = self.series_limit;
        Arc::new(ScrapeRules {
            scrape_native_histograms: self.native,
            always_scrape_classic_histograms: self.always_classic,
            convert_classic_histograms_to_nhcb: self.convert,
            ..ScrapeRules::clone(rules).with_settings(|settings| settings.series_limits = limits)
        })
    }
}
