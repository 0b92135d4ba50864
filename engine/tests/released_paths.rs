//! Compiles only while every released path of this crate exists.
//!
//! `cargo-semver-checks` does not follow re-exports from other crates, so it covers neither these
//! paths nor the items that are defined in `ringscrape-base`.

#[allow(unused_imports, deprecated)]
mod paths {
    include!("../../tests/released/paths.txt");
}

#[test]
fn items_of_the_base_crate_keep_their_released_paths_and_shapes() {
    use ringscrape_cluster::{key::TargetKey, placement_key, ring};
    use ringscrape_engine::parse::protobuf::{put_varint, varint_len};
    use ringscrape_engine::remote_write::retry::Backoff;
    use ringscrape_wal::definition::FamilyKind;

    let TargetKey(key): ringscrape_cluster::TargetKey = TargetKey::new("", "", [("a", "b")]);
    let mut bytes = Vec::new();
    put_varint(&mut bytes, key);
    assert_eq!(bytes.len(), varint_len(key));
    assert_eq!(placement_key::REPLICAS_MAX, 8_u8);
    assert_eq!(ring::TOKENS_PER_WEIGHT, 128_u32);

    let mut backoff = Backoff::new(5_u64, 9_u64);
    backoff.reset();
    assert_eq!(backoff.pause_ms(None::<u64>), 5_u64);

    let number = match FamilyKind::default() {
        FamilyKind::Unknown => 0,
        FamilyKind::Counter => 1,
        FamilyKind::Gauge => 2,
        FamilyKind::Histogram => 3,
        FamilyKind::GaugeHistogram => 4,
        FamilyKind::Summary => 5,
        FamilyKind::Info => 6,
        FamilyKind::StateSet => 7,
    };
    assert_eq!(number, FamilyKind::Unknown as u8);
}
