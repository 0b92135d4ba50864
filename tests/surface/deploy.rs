//! Tests the container image and the Helm chart with the programs that users run them with.

mod image;
mod installed;
mod node;
mod runbook;
mod stand_in;
mod upgrades;
mod values;

use std::path::PathBuf;

use ringscrape_tests::debian;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/deploy/helm");
/// The name of the image in its archive.
const IMAGE: &str = concat!("localhost/ringscrape:", env!("CARGO_PKG_VERSION"));

/// The archive of the image. `None` if the test is skipped for lack of it or of one of `programs`,
/// which are given with their packages.
fn image_archive(programs: &[(&str, &str)]) -> Option<PathBuf> {
    for (name, package) in programs {
        debian::program(name, package)?;
    }
    let archive = std::env::var_os("RINGSCRAPE_TEST_IMAGE");
    if archive.is_none() {
        debian::skip("RINGSCRAPE_TEST_IMAGE names no image; `cargo xtask test --deep` sets it");
    }
    archive.map(PathBuf::from)
}
