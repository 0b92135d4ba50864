//! Builds a container image of one program for this host, or of a release's programs.
//!
//! The archive is an OCI image layout with one layer for each architecture. Docker before version
//! 25 finds the first in `manifest.json`. No container engine is used.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::program::Program;
use super::tree::{Tree, tar};
use super::{LOCAL_IMAGE, VERSION, licences};
use crate::run;

/// The size limit of a release image's files.
const BYTES_MAX: u64 = 60_000_000;
/// The id of `nobody`. Kubernetes can verify `runAsNonRoot` only for a numeric user.
const USER: &str = "65534";
/// The release of Debian from which a release's image has its C library.
const SUITE: &str = "bookworm";
/// What is named `prometheus` is for manifests that were written for its image.
const VOLUMES: [&str; 2] = ["data", "prometheus"];
const PROGRAM: &str = "/usr/bin/ringscrape";
const ARGUMENTS: [&str; 4] = [
    "run",
    "--config.file=/etc/ringscrape/ringscrape.yml",
    "--storage.path=/data",
    "--web.listen-address=:9095",
];
/// Where distributions keep the certificate authorities. The image uses the first path.
const AUTHORITIES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
];
/// The Debian packages whose files the image contains, for their copyright notices.
/// Since Debian 13, `libssl3` is named `libssl3t64` and needs zlib and zstd.
const PACKAGES: [&str; 7] = [
    "libc6",
    "libgcc-s1",
    "libssl3",
    "libssl3t64",
    "zlib1g",
    "libzstd1",
    "ca-certificates",
];

/// A finished image.
pub(crate) struct Image {
    pub(crate) archive: PathBuf,
    /// The size of the largest layer without compression.
    bytes: u64,
}

impl Image {
    pub(super) fn check_size(&self) -> Result<(), String> {
        let archive = self.archive.display();
        let megabytes = self.bytes as f64 / 1e6;
        run::say(&format!(
            "{archive}: {LOCAL_IMAGE}:{VERSION}, {megabytes:.1} MB unpacked"
        ));
        match self.bytes < BYTES_MAX {
            true => Ok(()),
            false => Err(format!("the image has more than {BYTES_MAX} bytes")),
        }
    }
}

/// Packs an image in `folder`, which is emptied first. The first program must run on this host.
///
/// A single program gets the host's libraries, and its files stay in the subfolder `root`. Several
/// get Debian's, in `root-ARCHITECTURE`.
pub(crate) fn pack(root: &Path, programs: &[Program], folder: &Path) -> Result<Image, String> {
    Tree::new(folder.to_owned())?;
    let layout = Layout(Tree::new(folder.join("layout"))?);
    let tag = format!("{LOCAL_IMAGE}:{VERSION}");
    let version = run::output(Command::new(&programs[0].path).arg("--version"))?;
    let revision = version.split(['(', ')']).nth(1).unwrap_or_default();
    let mut manifests = Vec::new();
    let mut bytes = 0;
    for program in programs {
        let architecture = program.architecture.debian();
        let files = match programs {
            [_] => host_libraries(program, folder)?,
            _ => debian_libraries(root, program, folder)?,
        };
        collect_files(root, &program.path, &files)?;
        let layer = folder.join("layer.tar");
        let mut of_root = files.names()?;
        of_root.retain(|name| !VOLUMES.iter().any(|volume| name == volume));
        run::output(tar("--create", &layer, files.path(), "0").args(of_root))?;
        // A new volume takes over the owner of the folder that it is mounted on. OpenShift runs
        // containers as a random user of group 0.
        let mut volumes = tar("--append", &layer, files.path(), USER);
        run::output(volumes.arg("--mode=g+w").args(VOLUMES))?;
        bytes = size(&layer)?.max(bytes);
        let config = config(architecture, revision, &sha256(&layer)?);
        run::output(Command::new("gzip").arg("--no-name").arg(&layer))?;

        let layer = layout.add_blob(&folder.join("layer.tar.gz"), "layer.v1.tar+gzip")?;
        let config = layout.add_json(&config, "config.v1+json")?;
        if manifests.is_empty() {
            let for_docker = json!([{
                "Config": blob_path(&config),
                "RepoTags": [tag],
                "Layers": [blob_path(&layer)],
            }]);
            layout.0.write("manifest.json", for_docker.to_string())?;
        }
        let mut manifest =
            layout.add_list(json!({"config": config, "layers": [layer]}), "manifest")?;
        manifest["platform"] = json!({"os": "linux", "architecture": architecture});
        manifests.push(manifest);
    }
    let mut top = match &manifests[..] {
        [only] => only.clone(),
        _ => layout.add_list(json!({"manifests": manifests}), "index")?,
    };
    top["annotations"] = json!({
        "org.opencontainers.image.ref.name": VERSION,
        "io.containerd.image.name": tag,
    });
    let (index, layout) = (json!({"schemaVersion": 2, "manifests": [top]}), layout.0);
    layout.write("index.json", index.to_string())?;
    layout.write("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let archive = folder.join("ringscrape.tar");
    run::output(tar("--create", &archive, layout.path(), "0").args(layout.names()?))?;
    Ok(Image { archive, bytes })
}

fn host_libraries(program: &Program, folder: &Path) -> Result<Tree, String> {
    let files = Tree::new(folder.join("root"))?;
    for library in libraries(&run::output(Command::new("ldd").arg(&program.path))?)? {
        files.copy(Path::new(library), library, 0o755)?;
    }
    Ok(files)
}

fn debian_libraries(root: &Path, program: &Program, folder: &Path) -> Result<Tree, String> {
    let architecture = program.architecture.debian();
    let debian = folder.join("debian");
    let files = Tree::new(folder.join(format!("root-{architecture}")))?;
    let mut fetch = run::script(root, "fetch-debian");
    run::output(
        fetch
            .arg(&debian)
            .args([SUITE, architecture, "libc6", "base-files"]),
    )?;
    let libraries = format!("lib/{}-linux-gnu", program.architecture.machine());
    for name in &program.libraries {
        let path = format!("{libraries}/{name}");
        files.copy(&debian.join(&path), &path, 0o755)?;
    }
    let loader = Path::new(&program.loader).file_name().unwrap_or_default();
    files.copy(&debian.join(libraries).join(loader), &program.loader, 0o755)?;
    for record in [
        "var/lib/dpkg/status.d/libc6",
        "etc/os-release",
        "etc/debian_version",
    ] {
        files.copy(&debian.join(record), record, 0o644)?;
    }
    Ok(files)
}

/// Adds all files of the image but the libraries.
fn collect_files(root: &Path, program: &Path, files: &Tree) -> Result<(), String> {
    files.copy(program, PROGRAM, 0o755)?;
    let mut authorities = AUTHORITIES.iter().map(Path::new);
    let authorities = authorities
        .find(|path| path.exists())
        .ok_or("this host has no certificate authorities: install ca-certificates")?;
    files.copy(authorities, AUTHORITIES[0], 0o644)?;
    let config = root.join("tools/deploy/debian/ringscrape.yml");
    files.copy(&config, "etc/ringscrape/ringscrape.yml", 0o644)?;
    let account = format!("nobody:x:{USER}:{USER}:nobody:/data:/sbin/nologin\n");
    files.write("etc/passwd", account)?;
    files.write("etc/group", format!("nogroup:x:{USER}:\n"))?;

    let licence = "usr/share/doc/ringscrape/LICENSE";
    files.copy(&root.join("LICENSE"), licence, 0o644)?;
    let texts = files.prepare("usr/share/doc/ringscrape/third-party-licences.txt")?;
    licences::write(root, &texts)?;
    for package in PACKAGES {
        let notice = format!("/usr/share/doc/{package}/copyright");
        if Path::new(&notice).exists() {
            files.copy(Path::new(&notice), &notice, 0o644)?;
        }
    }
    for volume in VOLUMES {
        fs::create_dir(files.path().join(volume)).map_err(|error| error.to_string())?;
    }
    for (link, to) in [("usr/bin/prometheus", "ringscrape"), ("bin", "usr/bin")] {
        symlink(to, files.path().join(link)).map_err(|error| format!("{link}: {error}"))?;
    }
    files.open_to_all()
}

/// The paths of the shared libraries and of the loader in the output of `ldd`.
fn libraries(listing: &str) -> Result<Vec<&str>, String> {
    if let Some(line) = listing.lines().find(|line| line.contains("not found")) {
        return Err(format!("the program needs a library: {}", line.trim()));
    }
    let words = listing.split_whitespace();
    Ok(words.filter(|word| word.starts_with('/')).collect())
}

/// The image's configuration. `layer_id` is the digest of its layer without compression.
fn config(architecture: &str, revision: &str, layer_id: &str) -> Value {
    json!({
        "architecture": architecture,
        "os": "linux",
        "config": {
            "User": format!("{USER}:{USER}"),
            "Env": ["PATH=/usr/bin", "TMPDIR=/data"],
            "Entrypoint": [PROGRAM],
            "Cmd": ARGUMENTS,
            "Volumes": {"/data": {}, "/prometheus": {}},
            "ExposedPorts": {"9095/tcp": {}},
            "Labels": {
                "org.opencontainers.image.title": "ringscrape",
                "org.opencontainers.image.version": VERSION,
                "org.opencontainers.image.revision": revision,
                "org.opencontainers.image.licenses": env!("CARGO_PKG_LICENSE"),
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [layer_id]},
    })
}

/// An OCI image layout that is being filled.
struct Layout(Tree);

impl Layout {
    /// Moves `file` among the blobs, and returns its descriptor.
    fn add_blob(&self, file: &Path, media_type: &str) -> Result<Value, String> {
        let descriptor = json!({
            "mediaType": format!("application/vnd.oci.image.{media_type}"),
            "digest": sha256(file)?,
            "size": size(file)?,
        });
        fs::rename(file, self.0.prepare(&blob_path(&descriptor))?)
            .map_err(|error| format!("cannot move {}: {error}", file.display()))?;
        Ok(descriptor)
    }

    /// Adds a manifest or an index with these `fields`.
    fn add_list(&self, mut fields: Value, kind: &str) -> Result<Value, String> {
        fields["schemaVersion"] = 2.into();
        fields["mediaType"] = format!("application/vnd.oci.image.{kind}.v1+json").into();
        self.add_json(&fields, &format!("{kind}.v1+json"))
    }

    fn add_json(&self, value: &Value, media_type: &str) -> Result<Value, String> {
        self.0.write("blob", value.to_string())?;
        self.add_blob(&self.0.path().join("blob"), media_type)
    }
}

fn blob_path(descriptor: &Value) -> String {
    let digest = descriptor["digest"].as_str().unwrap_or_default();
    format!("blobs/{}", digest.replace(':', "/"))
}

fn sha256(file: &Path) -> Result<String, String> {
    let line = run::output(Command::new("sha256sum").arg("--zero").arg(file))?;
    let (digest, _) = line.split_once(' ').unwrap_or_default();
    Ok(format!("sha256:{digest}"))
}

fn size(file: &Path) -> Result<u64, String> {
    let metadata = fs::metadata(file).map_err(|error| format!("{}: {error}", file.display()));
    Ok(metadata?.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_and_the_loader_are_found() {
        let listing = "\tlinux-vdso.so.1 (0x7f01)\n\tlibc.so.6 => /lib/libc.so.6 (0x7f02)\n\
                       \t/lib64/ld-linux-x86-64.so.2 (0x7f03)\n";
        let expected = vec!["/lib/libc.so.6", "/lib64/ld-linux-x86-64.so.2"];
        assert_eq!(libraries(listing), Ok(expected));
        let error = libraries("\tlibz.so.1 => not found\n").expect_err("one is missing");
        assert!(error.contains("libz.so.1"), "{error}");
    }

    #[test]
    fn the_containerfile_starts_the_program_in_the_same_way() {
        let text = include_str!("../../../deploy/container/Containerfile").replace("\\\n", "");
        let instruction = |name: &str| {
            let rest = text.lines().find_map(|line| line.strip_prefix(name));
            rest.expect(name).trim()
        };
        let list = |name| serde_json::from_str::<Value>(instruction(name)).expect(name);
        let config = config("amd64", "", "")["config"].take();
        assert_eq!(list("ENTRYPOINT"), config["Entrypoint"]);
        assert_eq!(list("CMD"), config["Cmd"]);
        assert_eq!(instruction("USER"), config["User"]);
        let variables: Value = instruction("ENV").split(' ').collect();
        assert_eq!(variables, config["Env"]);
    }
}
