//! Builds test programs and runs them with cargo-nextest, as `.config/nextest.toml` schedules them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::report::Report;
use crate::tools::Tool;
use crate::{admission, checked, junit, run};

const NEXTEST: Tool = Tool {
    name: "cargo-nextest",
    version: "0.9.132",
    may_be_newer: true,
    is_prebuilt: true,
};

/// Test programs that are built. Running them needs no cargo, so another build may go on meanwhile.
#[derive(Debug)]
pub(crate) struct Programs {
    root: PathBuf,
    nextest: PathBuf,
    /// nextest's list of the programs.
    list: PathBuf,
    /// Cargo's description of the workspace.
    workspace: PathBuf,
}

impl Programs {
    /// Builds the tests that the cargo flags in `selection` name. `priority` is one of those in
    /// [`run`], and `name` tells the lists of two builds apart.
    pub(crate) fn build(
        root: &Path,
        name: &str,
        selection: &[&str],
        priority: fn(&Command) -> Command,
    ) -> Result<Self, String> {
        let folder = reports(root);
        let programs = Self {
            root: root.to_owned(),
            nextest: NEXTEST.find(root)?,
            list: folder.join(format!("{name}-programs.json")),
            workspace: folder.join(format!("{name}-workspace.json")),
        };
        let mut list = programs.nextest("list");
        list.args(["--list-type=binaries-only", "--message-format=json"]);
        list.args(["--cargo-profile", checked::PROFILE]);
        checked::share_build(root, list.args(selection));
        let list = run::output(priority(&list).stderr(Stdio::inherit()))?;
        let workspace = run::metadata(root, &["--no-deps"])?.to_string();
        std::fs::create_dir_all(&folder)
            .and_then(|()| std::fs::write(&programs.list, list))
            .and_then(|()| std::fs::write(&programs.workspace, workspace))
            .map_err(|error| format!("cannot write to {}: {error}", folder.display()))?;
        Ok(programs)
    }

    /// Runs the tests of a nextest profile. `finish` may add flags and variables to the command.
    pub(crate) fn run(
        &self,
        profile: &str,
        finish: impl FnOnce(Command) -> Command,
        report: &mut Report,
    ) {
        let results = reports(&self.root).join(profile).join("junit.xml");
        // A run that fails early must not show the results of the last one.
        let _ = std::fs::remove_file(&results);
        let mut command = self.nextest("run");
        command.args(["--profile", profile]);
        // Two runs may share the terminal.
        command.args(["--show-progress=none", "--no-input-handler"]);
        command.arg("--binaries-metadata").arg(&self.list);
        command.arg("--cargo-metadata").arg(&self.workspace);
        let slots = reports(&self.root).join(format!("{profile}-slots"));
        command.arg(admission::nextest_flag(&slots));
        let name = format!("{profile} tests");
        let mut complaints = report.timed(&name, |_| {
            admission::control(&slots, || run::shown(&mut finish(command))).unwrap_or_else(
                |error| {
                    vec![format!(
                        "cannot pace the tests in {}: {error}",
                        slots.display()
                    )]
                },
            )
        });
        let failed_before = report.failed();
        let xml = std::fs::read_to_string(&results).map_err(|error| error.to_string());
        match xml.and_then(|xml| junit::read(&xml).map_err(|error| error.to_string())) {
            Ok(tests) => tests.into_iter().for_each(|test| report.test(test)),
            Err(error) => complaints.push(format!("cannot read {}: {error}", results.display())),
        }
        if !complaints.is_empty() && report.failed() == failed_before {
            report.step(&name, &complaints);
        }
    }

    fn nextest(&self, action: &str) -> Command {
        let mut command = run::as_by_hand(&self.root, &self.nextest);
        command.args(["nextest", action]);
        command
    }
}

/// Where nextest writes its reports. It does not follow `CARGO_TARGET_DIR`.
fn reports(root: &Path) -> PathBuf {
    root.join("target/nextest")
}
