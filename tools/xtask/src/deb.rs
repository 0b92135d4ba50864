//! Builds a Debian package under `target/debian` from the program and `tools/deploy/debian`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::report::Report;
use crate::{licences, run};

/// The files to package: path in the repository, path in the package, and file mode.
const FILES: [(&str, &str, u32); 10] = [
    ("tools/deploy/debian/postinst", "DEBIAN/postinst", 0o755),
    ("tools/deploy/debian/prerm", "DEBIAN/prerm", 0o755),
    ("tools/deploy/debian/postrm", "DEBIAN/postrm", 0o755),
    (
        "tools/deploy/debian/ringscrape.yml",
        "etc/ringscrape/ringscrape.yml",
        0o644,
    ),
    (
        "tools/deploy/systemd/ringscrape.service",
        "lib/systemd/system/ringscrape.service",
        0o644,
    ),
    (
        "tools/deploy/systemd/cluster.conf",
        "usr/share/ringscrape/cluster.conf",
        0o644,
    ),
    (
        "tools/deploy/README.md",
        "usr/share/doc/ringscrape/cluster.md",
        0o644,
    ),
    (
        "engine/docs/configuration.md",
        "usr/share/doc/ringscrape/configuration.md",
        0o644,
    ),
    ("README.md", "usr/share/doc/ringscrape/README.md", 0o644),
    ("LICENSE", "usr/share/doc/ringscrape/copyright", 0o644),
];

/// Shells, and where each looks for completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/ringscrape"),
    ("zsh", "usr/share/zsh/vendor-completions/_ringscrape"),
    (
        "fish",
        "usr/share/fish/vendor_completions.d/ringscrape.fish",
    ),
];

/// Builds the program with the release profile, and packages it as a `.deb`.
pub(crate) fn run(root: &Path, report: &mut Report) {
    let built = run::shown(&mut run::cargo(root, &["build", "--release", "--locked"]));
    report.step("build", &built);
    if !built.is_empty() {
        return;
    }
    run_with(
        root,
        &run::target_dir(root).join("release/ringscrape"),
        report,
    );
}

/// Packages `program` as a `.deb`.
pub(crate) fn run_with(root: &Path, program: &Path, report: &mut Report) {
    match pack(root, program, &run::target_dir(root).join("debian"), "gzip") {
        Ok(package) => {
            run::say(&package.display().to_string());
            report.step("package", &[]);
        }
        Err(error) => report.step("package", &[error]),
    }
}

/// Builds a `.deb` of `program` in `folder`, and returns the package's path.
///
/// # Errors
/// A file cannot be copied, or a command fails.
fn pack(root: &Path, program: &Path, folder: &Path, compression: &str) -> Result<PathBuf, String> {
    let tree = folder.join("ringscrape");
    let _ = fs::remove_dir_all(&tree);
    let put = |from: &Path, to: &str, mode: u32| {
        let to = tree.join(to);
        let parent = to.parent().unwrap_or(&tree);
        fs::create_dir_all(parent)
            .and_then(|()| fs::copy(from, &to))
            .and_then(|_| fs::set_permissions(&to, fs::Permissions::from_mode(mode)))
            .map_err(|error| format!("cannot copy {}: {error}", from.display()))
    };
    for (from, to, mode) in FILES {
        put(&root.join(from), to, mode)?;
    }
    put(program, "usr/bin/ringscrape", 0o755)?;
    let generated = folder.join("generated");
    let texts = "usr/share/doc/ringscrape/third-party-licences.txt";
    licences::write(root, &generated)?;
    put(&generated, texts, 0o644)?;
    for (shell, to) in COMPLETIONS {
        let script = run::output(Command::new(program).args(["generate", "completions", shell]))?;
        fs::write(&generated, script).map_err(|error| error.to_string())?;
        put(&generated, to, 0o644)?;
    }
    let pages = tree.join("usr/share/man/man1");
    run::output(Command::new(program).args(["generate", "man"]).arg(&pages))?;
    run::output(Command::new("gzip").args(["-9nr"]).arg(&pages))?;
    let of_dpkg = |program: &str, words: &[&str]| run::output(Command::new(program).args(words));
    let architecture = of_dpkg("dpkg", &["--print-architecture"])?;
    // The package depends on the libc that the program was linked with.
    let libc = of_dpkg(
        "dpkg-query",
        &["--show", "--showformat=${Version}", "libc6"],
    )?;
    let control = fs::read_to_string(root.join("tools/deploy/debian/control"));
    let control = control
        .map_err(|error| error.to_string())?
        .replace("VERSION", env!("CARGO_PKG_VERSION"))
        .replace("ARCHITECTURE", architecture.trim())
        .replace("LIBC", libc.trim().split('-').next().unwrap_or_default());
    let write = |name: &str, text: &str| {
        fs::write(tree.join("DEBIAN").join(name), text).map_err(|error| error.to_string())
    };
    write("control", &control)?;
    write("conffiles", "/etc/ringscrape/ringscrape.yml\n")?;
    let name = format!(
        "ringscrape_{}_{}.deb",
        env!("CARGO_PKG_VERSION"),
        architecture.trim()
    );
    let package = folder.join(name);
    let mut command = Command::new("dpkg-deb");
    command.args(["--build", "--root-owner-group", &format!("-Z{compression}")]);
    run::output(command.arg(&tree).arg(&package))?;
    Ok(package)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        // Compressing a program with debug information would take longer than any other test.
        let package = pack(&root, &program, &folder, "none");
        let look = |words: &[&str]| {
            let package = package.as_ref().expect("it is packed");
            run::output(Command::new("dpkg-deb").args(words).arg(package)).expect("it can be read")
        };
        let (info, contents) = (look(&["--info"]), look(&["--contents"]));
        let _ = fs::remove_dir_all(&folder);
        assert!(info.contains("Package: ringscrape\n"), "{info}");
        assert!(
            !info.contains("LIBC") && !info.contains("VERSION"),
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
