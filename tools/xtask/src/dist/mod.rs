//! Makes all files of a release under `target/dist`, or one package of a build for this host.

mod contents;
mod deb;
pub(crate) mod image;
pub(crate) mod licences;
pub(crate) mod program;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run;
use program::{Architecture, Program};
use tree::{Tree, tar};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Without a host, container engines would disagree on the image's full name.
pub(crate) const LOCAL_IMAGE: &str = "localhost/ringscrape";

/// Makes a release, whose chart uses the image in this `repository` by default.
pub(crate) fn release(root: &Path, repository: &str) -> Result<(), String> {
    for tool in ["micromamba", "dpkg-deb", "rpmbuild", "perl"] {
        run::output(Command::new(tool).arg("--version"))
            .map_err(|error| format!("install {tool}, which a release needs: {error}"))?;
    }
    let target = run::target_dir(root);
    let out = Tree::new(target.join("dist"))?;
    let work = Tree::new(target.join("packing"))?;
    chart(root, repository, &work, &out)?;
    let programs = [
        Program::for_release(root, Architecture::Amd64)?,
        Program::for_release(root, Architecture::Arm64)?,
    ];
    for program in &programs {
        let name = format!(
            "ringscrape-{VERSION}-linux-{}",
            program.architecture.debian()
        );
        let files = Tree::new(work.path().join(&name))?;
        contents::collect(root, program, &programs[0].path, &files)?;
        archive(&name, &files, &out)?;
        rpm(root, program, &files, &out)?;
        deb::pack(root, program, &files, &out, "gzip")?;
    }
    let image = image::pack(root, &programs, &work.path().join("image"))?;
    image.check_size()?;
    out.copy(
        &image.archive,
        &format!("ringscrape-{VERSION}-image.tar"),
        0o644,
    )?;
    licences::write(root, &out.prepare("third-party-licences.txt")?)?;
    let materials = licences::bill_of_materials(root)?;
    out.write(
        &format!("ringscrape-{VERSION}.cdx.json"),
        format!("{materials:#}\n"),
    )?;
    let sums = run::output(
        Command::new("sha256sum")
            .current_dir(out.path())
            .args(out.names()?),
    )?;
    run::say(&format!("{}:\n{sums}", out.path().display()));
    out.write("SHA256SUMS", sums)
}

/// Makes a Debian package of the given program, or else of a build for this host.
pub(crate) fn local_deb(root: &Path, program: Option<&str>) -> Result<(), String> {
    let program = Program::read(&given_or_built(root, program)?)?;
    let out = Tree::new(run::target_dir(root).join("debian"))?;
    let files = Tree::new(out.path().join("ringscrape"))?;
    contents::collect(root, &program, &program.path, &files)?;
    run::say(&deb::pack(root, &program, &files, &out, "gzip")?.to_string_lossy());
    Ok(())
}

/// Like `local_deb`, for an image.
pub(crate) fn local_image(root: &Path, program: Option<&str>) -> Result<(), String> {
    let program = Program::read(&given_or_built(root, program)?)?;
    image::pack(root, &[program], &run::target_dir(root).join("image"))?.check_size()
}

fn given_or_built(root: &Path, program: Option<&str>) -> Result<PathBuf, String> {
    if let Some(program) = program {
        return Ok(program.into());
    }
    run::checked(&mut run::cargo(root, &["build", "--release", "--locked"]))?;
    Ok(run::target_dir(root).join("release/ringscrape"))
}

/// A version as dpkg and rpm need it, to sort a candidate before its release.
fn package_version() -> String {
    VERSION.replace('-', "~")
}

fn archive(name: &str, files: &Tree, out: &Tree) -> Result<(), String> {
    let mut command = tar(
        "--create",
        &out.prepare(&format!("{name}.tar.gz"))?,
        files.path(),
        "0",
    );
    let folders = "usr/bin|usr|etc/ringscrape|lib/systemd/system";
    command.args(["--gzip", &format!("--transform=s,^({folders}),{name},x")]);
    command.args([
        "usr/bin/ringscrape",
        "usr/share",
        "etc/ringscrape/ringscrape.yml",
    ]);
    run::output(command.arg("lib/systemd/system/ringscrape.service")).map(drop)
}

fn rpm(root: &Path, program: &Program, files: &Tree, out: &Tree) -> Result<(), String> {
    let mut command = Command::new("rpmbuild");
    let machine = program.architecture.machine();
    command.args(["-bb", "--target", &format!("{machine}-linux")]);
    for definition in [
        format!("release_version {}", package_version()),
        format!("glibc {}", program.glibc),
        format!("tree {}", files.path().display()),
        format!("_topdir {}-rpm", files.path().display()),
        format!("_rpmdir {}", out.path().display()),
        format!("_rpmfilename ringscrape-{VERSION}-1.{machine}.rpm"),
        "_buildhost localhost".to_owned(),
    ] {
        command.args(["--define", &definition]);
    }
    run::output(command.arg(root.join("tools/deploy/rpm/ringscrape.spec"))).map(drop)
}

fn chart(root: &Path, repository: &str, work: &Tree, out: &Tree) -> Result<(), String> {
    let tools = run::target_dir(root).join("tools/helm");
    if !tools.join("bin/helm").exists() {
        let mut conda = Command::new("micromamba");
        conda.args([
            "create",
            "--quiet",
            "--yes",
            "--channel",
            "conda-forge",
            "kubernetes-helm",
        ]);
        run::output(conda.arg("--prefix").arg(&tools))?;
    }
    let source = root.join("tools/deploy/helm");
    let copy = work.prepare("chart")?;
    run::output(Command::new("cp").arg("-RL").arg(&source).arg(&copy))?;
    let about = fs::read_to_string(source.join("Chart.yaml")).map_err(|error| error.to_string())?;
    work.write(
        "chart/Chart.yaml",
        format!("{about}annotations:\n  image: {repository:?}\n"),
    )?;
    let mut helm = Command::new(tools.join("bin/helm"));
    helm.args([
        "package",
        "--version",
        VERSION,
        "--app-version",
        VERSION,
        "--destination",
    ]);
    run::output(helm.arg(out.path()).arg(copy)).map(drop)
}
