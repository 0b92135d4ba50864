//! Tests the quick search for `le` and `quantile` against the parser.

use super::*;

#[test]
fn no_series_whose_kind_matters_is_missed() {
    let names = ["le", "quantile", "mode", "file", "le2", "xle"];
    let mut all = 0;
    let mut mattering = 0;
    let mut parsed = 0;
    for dialect in [Dialect::Text, Dialect::OpenMetrics] {
        for (before, after) in [("", ""), (" ", ""), ("", " "), (" ", "\t"), ("\"", "\"")] {
            for name in names {
                for value in ["0.5", "idle", "a=b"] {
                    for first in ["", "a=\"le\",", "le_=\"1\","] {
                        let label = format!("{before}{name}{after}=\"{value}\"");
                        let series = format!("some_file{{{first}{label}}}");
                        let matters = exposition::kind_matters(dialect, series.as_bytes());
                        let may = may_have_bound_label(series.as_bytes());
                        assert!(may || !matters, "{series}");
                        all += 1;
                        mattering += u32::from(matters);
                        parsed += u32::from(may);
                    }
                }
            }
        }
    }
    assert!(
        mattering > 0 && parsed < all * 3 / 4,
        "{mattering}, {parsed} of {all}"
    );
}
