//! Estimates the number of bits that entropy coding needs for given symbol counts.

/// Costs are fixed-point numbers of bits with this many fractional bits.
pub(super) const SHIFT: u32 = 8;

/// A table of `log2(1 + i / 256)` in fixed point, with `SHIFT` fractional bits.
static LOGS: [u32; 256] = {
    let mut logs = [0; 256];
    let mut step = 0;
    while step < 256 {
        // Squaring doubles the logarithm, so the next bit is set if the square reaches 2.
        let mut number: u64 = (256 + step as u64) << 24;
        let mut bit = 1 << SHIFT;
        while bit > 1 {
            bit >>= 1;
            number = (number >> 16) * (number >> 16);
            if number >= 2 << 32 {
                number >>= 1;
                logs[step] |= bit;
            }
        }
        step += 1;
    }
    logs
};

/// `log2(number)` in fixed point with `SHIFT` fractional bits, or `None` for 0.
#[inline]
pub(super) fn log2(number: u32) -> Option<u32> {
    let whole = number.checked_ilog2()?;
    let rest = (u64::from(number) << 8 >> whole) as usize % 256;
    Some((whole << SHIFT) + LOGS[rest])
}

/// The ideal coded size of the counted symbols in fixed-point bits: their entropy times their
/// number.
pub(super) fn entropy(counts: &[u32]) -> u64 {
    let total: u32 = counts.iter().sum();
    let log_total = log2(total).unwrap_or(0);
    let cost = |count: &u32| {
        let log = log2(*count)?;
        Some(u64::from(*count) * u64::from(log_total.saturating_sub(log)))
    };
    counts.iter().filter_map(cost).sum()
}

/// The cost of coding the symbols in `counts` with the ideal code for the distribution `known`,
/// which must include all of them.
pub(super) fn cross_entropy(counts: &[u32], known: &[u32]) -> u64 {
    let log_total = log2(known.iter().sum()).unwrap_or(0);
    let cost = |(count, known): (&u32, &u32)| {
        let log = log2(*known).unwrap_or(0);
        u64::from(*count) * u64::from(log_total.saturating_sub(log))
    };
    counts.iter().zip(known).map(cost).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logarithms_are_those_of_the_standard_library() {
        assert_eq!(log2(0), None);
        for number in (1..5_000).chain([1 << 20, u32::MAX]) {
            let own = f64::from(log2(number).unwrap()) / 256.0;
            let exact = f64::from(number).log2();
            assert!(
                (exact - 0.011..=exact + 1e-9).contains(&own),
                "{number}: {own}"
            );
        }
    }
}
