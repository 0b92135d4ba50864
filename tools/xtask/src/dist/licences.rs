//! Lists the program's dependencies, with their licence texts or as a bill of materials.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::run;

const INTRODUCTION: &str = "\
ringscrape contains the Rust standard library (MIT OR Apache-2.0) and the crates below, all
unchanged. The source of each is on crates.io under the name and version given.
";
/// This crate is only used by a build script, but a release links the C library in it.
const OPENSSL: &str = "openssl-src";
/// Prefixes of licence file names, matched case-insensitively.
const NAMES: [&str; 6] = [
    "license",
    "licence",
    "copying",
    "copyright",
    "notice",
    "unlicense",
];
/// How many directory levels to search in a crate. Bundled C libraries keep their licences in
/// subdirectories.
const DEPTH: usize = 2;

/// Writes the list of crates, then each distinct licence text with the crates that carry it.
///
/// # Errors
/// Cargo fails, or the file cannot be written.
pub(crate) fn write(root: &Path, file: &Path) -> Result<(), String> {
    let mut page = format!("{INTRODUCTION}\n");
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, package) in linked_crates(root)? {
        let licence = package["license"].as_str().unwrap_or("see its text below");
        let _ = writeln!(page, "{name}: {licence}");
        let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
        let folder = manifest.parent().unwrap_or(manifest);
        let files = licence_files(folder, DEPTH);
        if files.is_empty() {
            let authors = package["authors"].as_array().into_iter().flatten();
            let authors: Vec<&str> = authors.filter_map(Value::as_str).collect();
            let authors = authors.join(", ");
            let _ = writeln!(
                page,
                "    (comes without a licence file; authors: {authors})"
            );
        }
        for path in files {
            let text = std::fs::read(&path).map_err(|error| format!("{name}: {error}"))?;
            let inner = path.strip_prefix(folder).unwrap_or(&path).display();
            let text = String::from_utf8_lossy(&text).trim_end().to_owned();
            let carriers = texts.entry(text).or_default();
            carriers.push(format!("{name}: {inner}"));
        }
    }
    let rule = "=".repeat(80);
    for (text, carriers) in texts {
        let carriers = carriers.join("\n");
        let _ = write!(page, "\n{rule}\n{carriers}\n{rule}\n\n{text}\n");
    }
    std::fs::write(file, page).map_err(|error| format!("cannot write {}: {error}", file.display()))
}

/// The same crates in CycloneDX's format. The versions of some also name their C library's.
pub(super) fn bill_of_materials(root: &Path) -> Result<Value, String> {
    let component = |package: Value| {
        let [name, version, licence] = ["name", "version", "license"]
            .map(|key| package[key].as_str().unwrap_or("NOASSERTION"));
        json!({
            "type": "library",
            "name": name,
            "version": version,
            "purl": format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")),
            "licenses": [{"expression": licence.replace('/', " OR ")}],
        })
    };
    let own = json!({"type": "application", "name": "ringscrape", "version": super::VERSION});
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": own},
        "components": Value::from_iter(linked_crates(root)?.into_values().map(component)),
    }))
}

/// The metadata of the third-party crates that the program links, by name and version.
fn linked_crates(root: &Path) -> Result<BTreeMap<String, Value>, String> {
    let mut tree = run::cargo(root, &["tree", "--locked", "--package=ringscrape"]);
    let tree = run::output(tree.args(["--edges=normal,no-proc-macro", "--prefix=none"]))?;
    let linked: BTreeSet<&str> = tree.lines().collect();
    let metadata = run::metadata(root, &["--locked", "--all-features"])?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let named = packages.filter_map(|package| {
        let name = package["name"].as_str()?;
        let version = package["version"].as_str()?;
        // `linked` holds the lines of `cargo tree`. Those of this repository's own crates also
        // contain a path, so they never equal `name`, and those crates are left out.
        let is_openssl = name == OPENSSL;
        let name = format!("{name} v{version}");
        (is_openssl || linked.contains(&*name)).then(|| (name, package.clone()))
    });
    Ok(named.collect())
}

fn licence_files(folder: &Path, depth: usize) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = entry.file_name().to_ascii_lowercase();
        let name = name.to_string_lossy();
        if path.is_dir() {
            if depth > 0 {
                files.extend(licence_files(&path, depth - 1));
            }
        } else if NAMES.iter().any(|start| name.starts_with(start)) && !name.ends_with(".rs") {
            files.push(path);
        }
    }
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linked_crates_and_their_c_libraries_are_covered() {
        let file = std::env::temp_dir().join(format!("ringscrape-licences-{}", std::process::id()));
        write(&crate::root(), &file).unwrap();
        let page = std::fs::read_to_string(&file).unwrap();
        std::fs::remove_file(file).unwrap();
        for part in [
            "\nfoca v",
            "Mozilla Public License",
            ": openssl/LICENSE.txt\n",
            ": zstd/LICENSE\n",
            ": libdeflate/COPYING\n",
        ] {
            assert!(page.contains(part), "{part:?} is missing");
        }
        for absent in ["\nproptest v", "\nsyn v", "\nringscrape-wal v"] {
            assert!(
                !page.contains(absent),
                "{absent:?} is not a linked dependency"
            );
        }
    }
}
