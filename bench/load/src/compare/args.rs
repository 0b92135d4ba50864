//! Defines the flags of `ringscrape load compare`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, ValueEnum};

use super::scenario::{Choice, Scenario};
use crate::sink::Protocol;
use crate::units::{default_args, parse_duration};

/// The ID of `--scenario`.
const SCENARIOS: &str = "scenarios";

/// Run several agents under the same load and compare their resource use.
#[derive(Args, Clone, Debug)]
pub struct CompareArgs {
    /// Load scenario to run. May be repeated.
    #[arg(long = "scenario", value_enum, default_values_t = [Scenario::Wide])]
    pub scenarios: Vec<Scenario>,
    /// Agent to run. May be repeated; agents run in the given order.
    ///
    /// AGENT is `ringscrape`, `prometheus` or `vmagent`; or NAME=PROGRAM, with the path to another
    /// build of one of these; or NAME=COMMAND, with a full command line. By default, all three
    /// built-in agents run.
    ///
    /// COMMAND may use the placeholders {config}, {scrape_config}, {remote_write_url}, {data_dir}
    /// and {listen}. {scrape_config} is {config} without its remote_write section.
    #[arg(long = "agent", value_name = "AGENT")]
    pub agents: Vec<String>,
    /// Version to report for an agent that does not print its own. May be repeated.
    #[arg(long = "agent-version", value_name = "NAME=VERSION")]
    pub agent_versions: Vec<String>,
    /// Number of times to run each agent.
    ///
    /// The agents take turns, so that changing conditions on the machine affect them equally.
    /// Results are medians over the windows of all rounds.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// Override the scenario's number of targets.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub targets: Option<u32>,
    /// Override the scenario's number of series per target.
    #[arg(long, value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
    pub series: Option<u32>,
    /// Override the scenario's scrape interval.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub scrape_interval: Option<Duration>,
    /// Give each target its own label values, so that no two share a series.
    #[arg(long)]
    pub unlike: bool,
    /// Comma-separated protocols that the receiver accepts.
    ///
    /// An agent that prefers another protocol has to fall back to one of these.
    #[arg(long, value_name = "PROTOCOL", value_enum, value_delimiter = ',')]
    #[arg(default_values_t = Protocol::ALL)]
    pub accept: Vec<Protocol>,
    /// Configure the agents to use remote write 2.0.
    ///
    /// This sets `protobuf_message`, which vmagent does not support.
    #[arg(long = "remote-write-2.0")]
    pub remote_write_v2: bool,
    /// Time to wait before measuring, once every target has been delivered.
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Number of measurement windows per round.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub windows: u32,
    /// Length of each measurement window, in seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub window_seconds: u32,
    /// Also measure the CPU time of ringscrape's WAL. Requires `perf`.
    ///
    /// This adds one window per round, which is not used for any other result.
    #[arg(long)]
    pub log_cpu: bool,
    /// Directory for the agents' data. Defaults to a temporary directory.
    ///
    /// Use a real disk: writes to tmpfs are not counted.
    #[arg(long, value_name = "PATH")]
    pub dir: Option<PathBuf>,
    /// Write all results to this file as JSON.
    #[arg(long, value_name = "PATH")]
    pub report: Option<PathBuf>,
    /// Also write the Markdown tables to this file.
    #[arg(long, value_name = "PATH")]
    pub markdown: Option<PathBuf>,
}

impl Default for CompareArgs {
    fn default() -> CompareArgs {
        default_args()
    }
}

/// All flags of `ringscrape load compare`.
#[doc(hidden)]
#[derive(Args, Clone, Debug)]
#[command(mut_arg(SCENARIOS, Choices::allow_all))]
pub struct Arguments {
    // This must come before `common`, which takes the values away.
    #[command(flatten)]
    pub(super) choices: Choices,
    #[command(flatten)]
    pub(super) common: CompareArgs,
    /// Run the agents at the same time, each with its own targets and receiver.
    ///
    /// This is quicker and gives all the same conditions, but the machine must have room for all.
    #[arg(long)]
    pub(super) side_by_side: bool,
    /// Let the `real` scenarios replay what `load record` put into this directory. May be repeated.
    ///
    /// Without it, they first record the programs that are installed.
    #[arg(long, value_name = "PATH")]
    pub(super) pages: Vec<PathBuf>,
    /// Directory in which to look for the programs to record, before PATH. May be repeated.
    #[arg(long, value_name = "PATH", conflicts_with = "pages")]
    pub(super) programs: Vec<PathBuf>,
    /// Time between the 12 answers that are recorded of each program.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub(super) record_interval: Duration,
    /// In the `real` scenarios, let all targets of a program give its responses unchanged.
    #[arg(long)]
    pub(super) alike: bool,
}

impl From<CompareArgs> for Arguments {
    fn from(common: CompareArgs) -> Self {
        let choices = common.scenarios.iter().copied().map(Choice::Generated);
        Self {
            choices: Choices(choices.collect()),
            common,
            ..default_args()
        }
    }
}

/// The values of `--scenario`. [`CompareArgs`] defines the flag, but its public type has room only
/// for a [`Scenario`].
#[derive(Clone, Debug)]
pub(super) struct Choices(pub(super) Vec<Choice>);

impl Choices {
    fn allow_all(flag: Arg) -> Arg {
        let names = PossibleValuesParser::new(Choice::all().map(Choice::value));
        let unused = |name: String| Scenario::from_str(&name, false).unwrap_or(Scenario::Wide);
        flag.value_parser(names.map(unused))
    }
}

impl FromArgMatches for Choices {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let names = matches.get_raw(SCENARIOS).into_iter().flatten();
        let choices = names.filter_map(|name| Choice::all().find(|choice| *name == *choice.name()));
        Ok(Self(choices.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|choices| *self = choices)
    }
}

impl Args for Choices {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_can_be_chosen_and_the_order_is_kept() {
        let chosen = |names: Vec<String>| {
            let flags = names.iter().map(|name| format!("--scenario={name}"));
            let command = Arguments::augment_args(Command::new("compare").no_binary_name(true));
            let mut matches = command.try_get_matches_from(flags).ok()?;
            Some(
                Arguments::from_arg_matches_mut(&mut matches)
                    .ok()?
                    .choices
                    .0,
            )
        };
        let mut all = Vec::from_iter(Choice::all());
        all.reverse();
        assert_eq!(
            chosen(all.iter().map(|choice| choice.name()).collect()),
            Some(all)
        );
        let usual = vec![Choice::Generated(Scenario::Wide)];
        assert_eq!(chosen(Vec::new()), Some(usual.clone()));
        assert_eq!(Arguments::from(CompareArgs::default()).choices.0, usual);
        assert_eq!(chosen(vec!["unreal".into()]), None);
    }
}
