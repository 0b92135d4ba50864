//! Builds the programs of a release, and reads from any program what it needs of its host.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::guided::{self, Recipe};
use crate::run;

/// That of RHEL 8 and Debian 10.
const OLDEST_GLIBC: Glibc = Glibc(28);
/// How the names of glibc's libraries begin.
const OF_GLIBC: [&str; 6] = [
    "ld-linux",
    "libc.",
    "libdl.",
    "libm.",
    "libpthread.",
    "librt.",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    /// Its name in Debian packages and images.
    pub(super) fn debian(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Its name for compilers and RPM.
    pub(super) fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }
}

/// A minor version of glibc 2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Glibc(u32);

impl fmt::Display for Glibc {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "2.{}", self.0)
    }
}

#[derive(Debug)]
pub(crate) struct Program {
    pub(super) path: PathBuf,
    pub(super) architecture: Architecture,
    /// The version of its newest symbol.
    pub(super) glibc: Glibc,
    /// The file names of its shared libraries, and the path of their loader.
    pub(super) libraries: Vec<String>,
    pub(super) loader: String,
}

impl Program {
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let mut readelf = Command::new("readelf");
        readelf.args(["--file-header", "--segments", "--dynamic", "--version-info"]);
        Self::parse(path, &run::output(readelf.env("LC_ALL", "C").arg(path))?).ok_or_else(|| {
            format!(
                "{} is no program for glibc on amd64 or arm64",
                path.display()
            )
        })
    }

    fn parse(path: &Path, text: &str) -> Option<Self> {
        let after = |start: &'static str, ends: &'static [char]| {
            text.split(start)
                .skip(1)
                .filter_map(move |rest| rest.split(ends).next())
        };
        let versions = after("GLIBC_2.", &[' ', '.', ')']).filter_map(|minor| minor.parse().ok());
        Some(Self {
            path: path.to_owned(),
            architecture: match after("Machine:", &['\n']).next()?.trim() {
                "Advanced Micro Devices X86-64" => Architecture::Amd64,
                "AArch64" => Architecture::Arm64,
                _ => return None,
            },
            glibc: Glibc(versions.max()?),
            libraries: after("Shared library: [", &[']'])
                .map(str::to_owned)
                .collect(),
            loader: after("program interpreter: ", &[']']).next()?.to_owned(),
        })
    }

    /// Builds the fastest program that needs nothing but an old glibc.
    pub(super) fn for_release(root: &Path, architecture: Architecture) -> Result<Self, String> {
        let machine = architecture.machine();
        let cargo = |arguments: [&str; 3]| {
            let mut command = run::script(root, "cross-cargo");
            command.arg(machine).args(arguments);
            command
        };
        let built = format!("{machine}-unknown-linux-gnu/release/ringscrape");
        let mut recipe = Recipe {
            clean: cargo(["clean", "--release", "--workspace"]),
            build: cargo(["build", "--release", "--features=vendored"]),
            program: run::target_dir(root).join(built),
        };
        let path = match architecture {
            Architecture::Amd64 => guided::train_and_build(root, recipe)?,
            // It would have to be trained in an emulator.
            Architecture::Arm64 => {
                run::checked(recipe.build.env("CARGO_PROFILE_RELEASE_LTO", "thin"))?;
                recipe.program
            }
        };
        let program = Self::read(&path)?;
        match program.is_portable() {
            true => Ok(program),
            false => Err(format!(
                "a release may need only glibc {OLDEST_GLIBC}: {program:?}"
            )),
        }
    }

    fn is_portable(&self) -> bool {
        let is_of_glibc = |name: &String| OF_GLIBC.iter().any(|start| name.starts_with(start));
        self.glibc <= OLDEST_GLIBC && self.libraries.iter().all(is_of_glibc)
    }

    pub(super) fn needs(&self, library: &str) -> bool {
        self.libraries.iter().any(|name| name.starts_with(library))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_symbol_or_another_library_makes_a_program_unfit_for_release() {
        let read = |more: &str| {
            let text = format!(
                "Machine:  AArch64\n[Requesting program interpreter: /lib/ld.so]\n\
                 Shared library: [libc.so.6]\n2 (GLIBC_2.3.4) 3 (GLIBC_2.28)\n{more}"
            );
            Program::parse(Path::new("program"), &text).unwrap()
        };
        assert_eq!(read("").glibc.to_string(), "2.28");
        assert!(read("").is_portable());
        assert!(!read("Name: GLIBC_2.34  Flags").is_portable());
        assert!(!read("Shared library: [libcrypto.so.3]").is_portable());
    }

    #[test]
    fn a_real_program_is_read() {
        let own = Program::read(&std::env::current_exe().unwrap()).unwrap();
        assert_eq!(own.architecture.machine(), std::env::consts::ARCH);
        assert!(own.needs("libc.so") && Path::new(&own.loader).exists());
    }
}
