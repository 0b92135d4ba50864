//! Turns an `--agent` flag into the command line that runs that agent.

use std::path::{Path, PathBuf};

use super::machine;
use super::scenario::Setting;
use crate::error::Error;

/// A scraping program that can be benchmarked, such as ringscrape, Prometheus or vmagent.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Agent {
    pub(super) name: String,
    /// The program's version, which the method `identify` fills in.
    pub(super) version: String,
    pub(super) setting: Setting,
    program: PathBuf,
    arguments: Vec<String>,
}

const RINGSCRAPE: &str =
    "run --config.file={config} --storage.path={data_dir} --web.listen-address={listen}";
const PROMETHEUS: &str = "{agent_mode} --config.file={config} --storage.agent.path={data_dir} \
    --web.listen-address={listen}";
// vmagent's default arguments. They raise its 16 MiB limit on response bodies, which a target with
// 100,000 series exceeds.
const VMAGENT: &str = "-promscrape.config={scrape_config} \
    -remoteWrite.url={remote_write_url} -remoteWrite.tmpDataPath={data_dir} \
    -httpListenAddr={listen} -promscrape.maxScrapeSize=268435456";

/// Parses the `--agent` flags. Without any, returns the three built-in agents.
///
/// # Errors
/// `Invalid`, naming the malformed flag.
pub(super) fn select(flags: &[String]) -> Result<Vec<Agent>, Error> {
    if flags.is_empty() {
        return ["ringscrape", "prometheus", "vmagent"]
            .into_iter()
            .map(read)
            .collect();
    }
    flags.iter().map(|flag| read(flag)).collect()
}

fn read(flag: &str) -> Result<Agent, Error> {
    let agent = |name: &str, program: &Path, arguments: &str| Agent {
        name: name.to_owned(),
        version: String::new(),
        setting: Setting::Plain,
        program: program.to_owned(),
        arguments: arguments.split_whitespace().map(str::to_owned).collect(),
    };
    if flag == "ringscrape" {
        let program = std::env::current_exe().map_err(Error::io("find this program"))?;
        return Ok(agent(flag, &program, RINGSCRAPE));
    }
    let invalid = || {
        Error::Invalid(format!(
            "invalid --agent `{flag}`: expected ringscrape, prometheus, vmagent, NAME=PROGRAM with \
             the path to one of these, or NAME=COMMAND"
        ))
    };
    let (name, command) = flag.split_once('=').unwrap_or((flag, flag));
    let is_name = |c: char| c.is_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || !name.chars().all(is_name) {
        return Err(invalid());
    }
    let command = command.trim();
    let (program, arguments) = command
        .split_once(char::is_whitespace)
        .unwrap_or((command, ""));
    let program = Path::new(program);
    if !arguments.is_empty() {
        return Ok(agent(name, program, arguments));
    }
    let arguments = built_in(program).ok_or_else(invalid)?;
    Ok(agent(name, program, arguments))
}

/// The default arguments for ringscrape, Prometheus or vmagent, recognised by file name.
fn built_in(program: &Path) -> Option<&'static str> {
    match program.file_name()?.to_str()? {
        "ringscrape" => Some(RINGSCRAPE),
        "prometheus" => Some(PROMETHEUS),
        "vmagent" => Some(VMAGENT),
        _ => None,
    }
}

impl Agent {
    /// This agent once with each setting.
    pub(super) fn with_each_setting(&self) -> Vec<Agent> {
        let with = |(name, setting): (&str, Setting)| {
            let mut agent = Agent {
                name: name.to_owned(),
                setting,
                ..self.clone()
            };
            if setting == Setting::ManyCores {
                agent.arguments.push("--shards.max=64".to_owned());
            }
            agent
        };
        Setting::ALL.map(with).into()
    }

    /// This agent, set to take remote write instead of scraping.
    pub(super) fn as_relay(&self) -> Agent {
        let mut agent = self.clone();
        agent.setting = Setting::Relay;
        if self
            .arguments
            .iter()
            .any(|word| word.starts_with("--config.file"))
        {
            agent
                .arguments
                .push("--web.enable-remote-write-receiver".to_owned());
        }
        agent
    }

    pub(super) fn program(&self) -> &Path {
        &self.program
    }

    /// Sets the version from a NAME=VERSION entry in `versions`, or else by running a known program
    /// with `--version`.
    ///
    /// # Errors
    /// `Io` if the program is missing or not executable.
    pub(super) fn identify(&mut self, versions: &[String]) -> Result<(), Error> {
        let mut versions = versions
            .iter()
            .filter_map(|versions| versions.split_once('='));
        let versions = versions.rfind(|(name, _)| *name == self.name);
        self.version = match versions {
            Some((_, version)) => version.to_owned(),
            // An unknown program might do anything on `--version`.
            None if built_in(&self.program).is_none() => String::new(),
            None => machine::version(&self.program)
                .map_err(Error::io(format!("start {}", self.program.display())))?,
        };
        Ok(())
    }

    /// Prometheus' flag for its agent mode was renamed in version 3.
    fn agent_mode(&self) -> &'static str {
        let major = self.version.split('.').next().unwrap_or_default();
        if major.parse().is_ok_and(|major: u32| major >= 3) {
            "--agent"
        } else {
            "--enable-feature=agent"
        }
    }

    /// The command line, with placeholders instead of the paths and addresses of this run.
    pub(super) fn command(&self) -> String {
        let program = self.program.file_name().unwrap_or_default();
        format!("{} {}", program.display(), self.arguments(&[]).join(" "))
    }

    /// The arguments, with each placeholder replaced by its value.
    pub(super) fn arguments(&self, placeholders: &[(&str, String)]) -> Vec<String> {
        let fill = |word: &String| {
            let mut word = word.replace("{agent_mode}", self.agent_mode());
            for (name, value) in placeholders {
                word = word.replace(name, value);
            }
            word
        };
        self.arguments.iter().map(fill).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_and_own() {
        let names: Vec<_> = select(&[])
            .unwrap()
            .into_iter()
            .map(|agent| agent.name)
            .collect();
        assert_eq!(names, ["ringscrape", "prometheus", "vmagent"]);
        let own = &select(&["x=/bin/x --a={config} -l {listen}".into()]).unwrap()[0];
        let values = [("{config}", "C".into()), ("{listen}", "L".into())];
        assert_eq!(own.arguments(&values), ["--a=C", "-l", "L"]);
        for flag in ["other", "=x", "x=", "a/b=x", "x=/bin/true", "=vmagent"] {
            assert!(select(&[flag.into()]).is_err(), "{flag}");
        }
    }

    #[test]
    fn programs_elsewhere_have_the_built_in_arguments() {
        let mut agents = select(&["new=/x/prometheus".into(), "prometheus".into()]).unwrap();
        let versions = ["new=3.5.0".to_owned(), "prometheus=2.42.0".to_owned()];
        for agent in &mut agents {
            agent.identify(&versions).unwrap();
        }
        assert!(agents[0].identify(&[]).is_err(), "it is not there");
        assert_eq!(agents[0].program(), Path::new("/x/prometheus"));
        let arguments =
            |mode: &str| format!("prometheus {}", PROMETHEUS.replace("{agent_mode}", mode));
        assert_eq!(agents[0].command(), arguments("--agent"));
        assert_eq!(agents[1].command(), arguments("--enable-feature=agent"));
    }
}
