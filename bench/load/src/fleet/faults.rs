//! Injects faults into the simulated targets: defines the `--fault-*` flags and decides which
//! responses fail.

use std::time::Duration;

use clap::Args;

use crate::error::Error;
use crate::profile::scatter;
use crate::units::{parse_duration, parse_percent};

/// The percentage of targets that get each fault. A target has at most one fault, which depends
/// only on its number.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Faults")]
pub struct FaultArgs {
    /// Percentage of targets that respond with status 500.
    #[arg(long = "fault-500", value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub status_500: f64,
    /// Percentage of targets that respond after --slow-delay.
    #[arg(long = "fault-slow", value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub slow: f64,
    /// Percentage of targets that send the response in 16 pieces, --slow-delay apart.
    #[arg(long = "fault-dribble", value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub dribble: f64,
    /// Percentage of targets that close the connection halfway through the body.
    #[arg(long = "fault-truncate", value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub truncate: f64,
    /// Percentage of targets that refuse connections.
    ///
    /// With --fault-from, --fault-for or --fault-every, they instead accept the connection and
    /// close it without responding.
    #[arg(long = "fault-down", value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    pub down: f64,
    /// Delay used by --fault-slow and --fault-dribble.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration)]
    pub slow_delay: Duration,
    /// Make faulty targets fail only every Nth request.
    #[arg(long = "fault-every", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub every: u32,
    /// Start injecting faults this long after startup.
    #[arg(long = "fault-from", value_name = "DURATION", value_parser = parse_duration)]
    pub from: Option<Duration>,
    /// Stop injecting faults after this long. By default they never stop.
    #[arg(long = "fault-for", value_name = "DURATION", value_parser = parse_duration)]
    pub lasting: Option<Duration>,
}

/// What is wrong with a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Status500,
    Slow,
    Dribble,
    Truncate,
    Down,
}

impl FaultArgs {
    pub(super) fn check(&self) -> Result<(), Error> {
        let sum = self.status_500 + self.slow + self.dribble + self.truncate + self.down;
        if sum > 100.0 {
            return Err(Error::Invalid(format!(
                "the --fault percentages add up to {sum} %; the maximum is 100"
            )));
        }
        Ok(())
    }

    /// The fault assigned to `target`, even if it is not active at the moment.
    pub(super) fn of(&self, target: u32) -> Option<Fault> {
        let mut draw = (scatter(u64::from(target) ^ 0xfa017) % 1_000_000) as f64 / 1e4;
        for (share, fault) in [
            (self.status_500, Fault::Status500),
            (self.slow, Fault::Slow),
            (self.dribble, Fault::Dribble),
            (self.truncate, Fault::Truncate),
            (self.down, Fault::Down),
        ] {
            if draw < share {
                return Some(fault);
            }
            draw -= share;
        }
        None
    }

    /// Whether the `nth` request (counted from 1) to a faulty target fails, when the fleet has been
    /// running for `age`.
    pub(super) fn strikes(&self, nth: u64, age: Duration) -> bool {
        let from = self.from.unwrap_or_default();
        let over = self.lasting.is_some_and(|lasting| age >= from + lasting);
        age >= from && !over && nth.is_multiple_of(u64::from(self.every))
    }

    /// Whether `target` refuses connections for the whole run.
    pub(super) fn refuses(&self, target: u32) -> bool {
        self.from.is_none()
            && self.lasting.is_none()
            && self.every == 1
            && self.of(target) == Some(Fault::Down)
    }
}

#[cfg(test)]
mod tests {
    use crate::fleet::FleetArgs;

    use super::*;

    #[test]
    fn shares_are_met_and_exclusive() {
        let args = FaultArgs {
            status_500: 10.0,
            slow: 5.0,
            truncate: 20.0,
            ..FleetArgs::default().faults
        };
        let mut counts = [0; 4];
        for target in 0..100_000 {
            match args.of(target) {
                Some(Fault::Status500) => counts[0] += 1,
                Some(Fault::Slow) => counts[1] += 1,
                Some(Fault::Truncate) => counts[2] += 1,
                Some(other) => panic!("{other:?}"),
                None => counts[3] += 1,
            }
        }
        for (count, percent) in counts.into_iter().zip([10, 5, 20, 65]) {
            assert!(
                (count - percent * 1000_i32).abs() < 800,
                "{count} for {percent} %"
            );
        }
    }

    #[test]
    fn faults_strike_every_nth_request_within_their_time() {
        let second = Duration::from_secs;
        let args = FaultArgs {
            every: 3,
            from: Some(second(10)),
            lasting: Some(second(5)),
            ..FleetArgs::default().faults
        };
        assert!(!args.strikes(3, second(9)));
        assert!(args.strikes(3, second(10)));
        assert!(!args.strikes(4, second(10)));
        assert!(!args.strikes(6, second(15)));
    }
}
