//! Runs the first seeds of the simulated drill. `cargo xtask test --deep` runs 10,000.

use ringscrape_simulator::drill;

#[test]
fn overlapping_faults_break_no_rule() {
    for seed in 1..=48 {
        let outcome = drill::run(seed, false);
        assert!(outcome.has_passed(), "{outcome}");
        assert!(outcome.records > 3_000, "{outcome}");
    }
}

#[test]
fn a_seed_decides_everything() {
    assert_eq!(drill::run(1, true), drill::run(1, true));
    assert_ne!(drill::run(1, true).records, drill::run(2, true).records);
}
