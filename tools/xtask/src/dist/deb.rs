//! Makes a Debian package of the collected files and `tools/deploy/debian`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::program::Program;
use super::tree::Tree;
use super::{VERSION, package_version};
use crate::run;

/// The libraries beyond glibc that a build for the host needs, and their packages.
const LIBRARIES: [(&str, &str); 2] = [
    ("libgcc_s", "libgcc-s1"),
    ("libcrypto", "libssl3 (>= 3.0.0) | libssl3t64"),
];

/// Adds the control files to `files`, packs them into `out`, and returns the package's path.
pub(super) fn pack(
    root: &Path,
    program: &Program,
    files: &Tree,
    out: &Tree,
    compression: &str,
) -> Result<PathBuf, String> {
    let source = root.join("tools/deploy/debian");
    let architecture = program.architecture.debian();
    for script in ["postinst", "prerm", "postrm"] {
        files.copy(&source.join(script), &format!("DEBIAN/{script}"), 0o755)?;
    }
    let mut packages = format!("libc6 (>= {})", program.glibc);
    for (_, package) in LIBRARIES.iter().filter(|(name, _)| program.needs(name)) {
        packages.extend([", ", package]);
    }
    let control = fs::read_to_string(source.join("control"))
        .map_err(|error| error.to_string())?
        .replace("VERSION", &package_version())
        .replace("ARCHITECTURE", architecture)
        .replace("LIBRARIES", &packages);
    files.write("DEBIAN/control", control)?;
    files.write("DEBIAN/conffiles", "/etc/ringscrape/ringscrape.yml\n")?;
    files.open_to_all()?;
    let package = out.prepare(&format!("ringscrape_{VERSION}_{architecture}.deb"))?;
    let mut command = Command::new("dpkg-deb");
    command.args(["--build", "--root-owner-group", &format!("-Z{compression}")]);
    run::output(command.arg(files.path()).arg(&package))?;
    Ok(package)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dpkg_installs_the_package_whatever_the_host_has_made_of_the_service() {
        let probe =
            "test $(id -u) = 0 && command -v deb-systemd-helper systemctl && unshare -m true";
        if run::output(Command::new("sh").args(["-c", probe])).is_err() {
            return eprintln!("skipped by the kernel: this needs root on Debian with systemd");
        }
        let root = crate::root();
        let folder = std::env::temp_dir().join(format!("ringscrape-dpkg-{}", std::process::id()));
        let [out, files] = ["out", "files"].map(|name| Tree::new(folder.join(name)).unwrap());
        let unit = root.join("tools/deploy/systemd/ringscrape.service");
        files
            .copy(&unit, "lib/systemd/system/ringscrape.service", 0o644)
            .unwrap();
        files.write("etc/ringscrape/ringscrape.yml", "{}").unwrap();
        let program = Program::read(Path::new("/bin/sh")).unwrap();
        let package = pack(&root, &program, &files, &out, "none").unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", include_str!("deb-cases.sh"), "sh"]);
        let result = run::output(command.arg(package).current_dir(out.path()));
        let _ = fs::remove_dir_all(&folder);
        result.unwrap_or_else(|error| panic!("{error}"));
    }

    #[test]
    fn the_package_has_program_service_manual_and_licences() {
        if run::output(Command::new("dpkg-deb").arg("--version")).is_err() {
            eprintln!("skipped: no dpkg-deb here");
            return;
        }
        let root = crate::root();
        let folder = std::env::temp_dir().join(format!("ringscrape-deb-{}", std::process::id()));
        let Some(program) = std::env::var_os("RINGSCRAPE_BIN").map(PathBuf::from) else {
            return eprintln!(
                "skipped: RINGSCRAPE_BIN names no program; `cargo xtask test` sets it"
            );
        };
        let program = Program::read(&program).unwrap();
        let [out, files] = ["out", "files"].map(|name| Tree::new(folder.join(name)).unwrap());
        crate::dist::contents::collect(&root, &program, &program.path, &files).unwrap();
        // Compressing a program with debug information would take longer than any other test.
        let package = pack(&root, &program, &files, &out, "none");
        let look = |words: &[&str]| {
            let package = package.as_ref().expect("it is packed");
            run::output(Command::new("dpkg-deb").args(words).arg(package)).expect("it can be read")
        };
        let info = look(&["--info"]);
        let contents = look(&["--contents"]);
        let _ = fs::remove_dir_all(&folder);
        assert!(info.contains("Package: ringscrape\n"), "{info}");
        assert!(
            info.contains(&format!("libc6 (>= {}), libgcc-s1", program.glibc))
                && !info.contains("VERSION"),
            "{info}"
        );
        for file in [
            "./usr/bin/ringscrape",
            "./etc/ringscrape/ringscrape.yml",
            "./lib/systemd/system/ringscrape.service",
            "./usr/share/man/man1/ringscrape.1.gz",
            "./usr/share/man/man1/ringscrape-run.1.gz",
            "./usr/share/bash-completion/completions/ringscrape",
            "./usr/share/doc/ringscrape/third-party-licences.txt",
        ] {
            assert!(contents.contains(file), "{contents}");
        }
    }
}
