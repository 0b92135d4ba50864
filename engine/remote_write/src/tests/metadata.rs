//! Checks that metadata requests contain each family once and are limited in size.

use super::decode::{Metadata as Decoded, decode};
use super::model::{block, layout, whole};
use crate::encode::metadata::{FAMILIES_PER_REQUEST_MAX, Metadata};
use ringscrape_wal::definition::{Family, FamilyKind};

fn family(name: &str, help: &str) -> Family {
    Family {
        name: name.into(),
        help: help.into(),
        unit: "".into(),
        kind: FamilyKind::Counter,
    }
}

fn round(metadata: &mut Metadata) -> Vec<Vec<Decoded>> {
    metadata.end_round();
    let requests = metadata.requests().into_iter().map(|(raw, families)| {
        let request = decode(&raw);
        assert!(request.series.is_empty());
        assert_eq!(request.metadata.len(), families as usize);
        request.metadata
    });
    requests.collect()
}

#[test]
fn a_family_is_sent_once_a_round_with_what_was_seen_last() {
    let mut metadata = Metadata::default();
    assert!(round(&mut metadata).is_empty());
    let first = block(&[], &[], &[family("a_total", "old"), family("b_total", "")]);
    let mut unit = family("a_total", "new");
    unit.unit = "seconds".into();
    unit.kind = FamilyKind::Info;
    let second = block(&[], &[], &[unit]);
    metadata.observe(&layout(&[whole(&first), whole(&second)]));
    metadata.observe(&layout(&[whole(&first)]));
    let requests = round(&mut metadata);
    assert_eq!(
        requests,
        [[
            Decoded {
                kind: 6,
                name: "a_total".into(),
                help: "new".into(),
                unit: "seconds".into(),
            },
            Decoded {
                kind: 1,
                name: "b_total".into(),
                ..Decoded::default()
            },
        ]]
    );
}

#[test]
fn a_family_that_is_gone_is_forgotten_after_some_rounds() {
    let mut metadata = Metadata::default();
    let gone = layout(&[whole(&block(&[], &[], &[family("gone", "")]))]);
    let stays = layout(&[whole(&block(&[], &[], &[family("stays", "")]))]);
    metadata.observe(&gone);
    let mut rounds_with_gone = 0;
    for _ in 0..50 {
        metadata.observe(&stays);
        let names: Vec<String> = round(&mut metadata)
            .into_iter()
            .flatten()
            .map(|family| family.name)
            .collect();
        assert!(names.contains(&"stays".to_owned()));
        rounds_with_gone += usize::from(names.contains(&"gone".to_owned()));
    }
    assert!((2..50).contains(&rounds_with_gone), "{rounds_with_gone}");
}

#[test]
fn many_families_are_many_requests() {
    let families: Vec<Family> = (0..4_500).map(|n| family(&format!("f{n}"), "")).collect();
    let mut metadata = Metadata::default();
    metadata.observe(&layout(&[whole(&block(&[], &[], &families))]));
    let requests = round(&mut metadata);
    let sizes: Vec<usize> = requests.iter().map(Vec::len).collect();
    assert_eq!(sizes, [FAMILIES_PER_REQUEST_MAX, 2_000, 500]);
    let names: std::collections::BTreeSet<_> = requests.iter().flatten().map(|f| &f.name).collect();
    assert_eq!(names.len(), 4_500);
}

#[test]
fn automatic_series_have_a_type() {
    let metadata = Metadata::default();
    for name in ["up", "scrape_samples_scraped", "scrape_body_size_bytes"] {
        let family = metadata.family(&[], name).unwrap();
        assert_eq!((&*family.name, family.kind), (name, FamilyKind::Gauge));
    }
    assert!(metadata.family(&[], "upper").is_none());
}

#[test]
fn long_texts_are_kept_only_up_to_a_size() {
    let mut metadata = Metadata::default();
    let help = "h".repeat(1 << 20);
    for number in 0..40 {
        let one = block(&[], &[], &[family(&format!("a{number}"), &help)]);
        metadata.observe(&layout(&[whole(&one)]));
    }
    assert_eq!(metadata.refused(), 9);
    (0..20).for_each(|_| metadata.end_round());
    let one = block(&[], &[], &[family("b", &help)]);
    metadata.observe(&layout(&[whole(&one)]));
    assert!(metadata.family(&[], "b").is_some());
}
