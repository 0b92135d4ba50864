//! Formats floats like Go's `strconv.FormatFloat(v, 'g', -1, 64)`, as real exporters do.
//!
//! Source: `strconv/ftoa.go` `%e` rule of the Go standard library (shortest digits; exponent form
//! below 1e-4 and from 1e6 on); `expfmt/text_create.go` and `expfmt/openmetrics_create.go` of
//! prometheus/common for the special values and for the `.0` that OpenMetrics adds.

use std::io::Write as _;

/// Appends `value` in the Prometheus text format: `1`, `1.6777216e+10`, `NaN`, `+Inf`.
pub fn write_go_g(out: &mut Vec<u8>, value: f64) {
    if value.is_infinite() {
        out.extend_from_slice(if value > 0.0 { b"+Inf" } else { b"-Inf" });
    } else if value.is_nan() || value == 0.0 || (1e-4..1e6).contains(&value.abs()) {
        let _ = write!(out, "{value}");
    } else {
        let _ = write!(out, "{value:e}");
        // Unlike Rust, Go gives the exponent a sign and at least two digits.
        let digits = out.iter().rev().take_while(|b| b.is_ascii_digit()).count();
        let start = out.len() - digits;
        if digits == 1 {
            out.insert(start, b'0');
        }
        if value.abs() > 1.0 {
            out.insert(start, b'+');
        }
    }
}

/// Appends `value` in the OpenMetrics format: like [`write_go_g`], but adds `.0` if there is
/// neither a decimal point nor an exponent.
pub fn write_openmetrics(out: &mut Vec<u8>, value: f64) {
    let start = out.len();
    write_go_g(out, value);
    let text = &out[start..];
    if value.is_finite() && !text.iter().any(|b| matches!(b, b'.' | b'e')) {
        out.extend_from_slice(b".0");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(value: f64) -> String {
        let mut out = Vec::new();
        write_go_g(&mut out, value);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn like_go() {
        for (value, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (10.0, "10"),
            (-17.5, "-17.5"),
            (123456.0, "123456"),
            (100000.0, "100000"),
            (1e6, "1e+06"),
            (1234567.0, "1.234567e+06"),
            (16777216000.0, "1.6777216e+10"),
            (123456.789, "123456.789"),
            (0.001, "0.001"),
            (0.0001, "0.0001"),
            (0.00012345, "0.00012345"),
            (0.00001, "1e-05"),
            (1.5e300, "1.5e+300"),
            (f64::NAN, "NaN"),
            (f64::INFINITY, "+Inf"),
            (f64::NEG_INFINITY, "-Inf"),
        ] {
            assert_eq!(text(value), expected);
        }
    }

    #[test]
    fn openmetrics_floats() {
        for (value, expected) in [
            (1.0, "1.0"),
            (0.5, "0.5"),
            (1e6, "1e+06"),
            (f64::NAN, "NaN"),
        ] {
            let mut out = Vec::new();
            write_openmetrics(&mut out, value);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    proptest! {
        #[test]
        fn reads_back_as_the_same_bits(bits in any::<u64>()) {
            let value = f64::from_bits(bits);
            prop_assume!(value.is_finite());
            prop_assert_eq!(text(value).parse::<f64>().unwrap().to_bits(), bits);
        }
    }
}
