//! Runs the first seeds of the simulated drill. `cargo xtask test --deep` runs 10,000.

use ringscrape_simulator::drill;

/// Two seeds in which a log moves while a node is away, two in which a node that cannot send is
/// reloaded, and one with a reload between two questions.
const RARE: [u64; 5] = [5761, 6014, 995, 1345, 7024];

#[test]
fn overlapping_faults_break_no_rule() {
    for seed in (1..=48).chain(RARE) {
        let outcome = drill::run(seed, false);
        assert!(outcome.has_passed(), "{outcome}");
        assert!(outcome.records > 3_000, "{outcome}");
    }
}

#[test]
fn results_equal_a_plain_computation_from_the_scraped_samples() {
    // In the last, a node that keeps crashing hands over targets that it has not scraped again.
    for seed in (1..=24).chain([621]) {
        let outcome = drill::run_shaped(seed, false);
        assert!(outcome.has_passed(), "{outcome}");
    }
}

#[test]
fn a_seed_decides_everything() {
    assert_eq!(drill::run(1, true), drill::run(1, true));
    assert_ne!(drill::run(1, true).records, drill::run(2, true).records);
}
