//! Serves a fleet of simulated scrape targets, and reports when and how often they were scraped.

mod args;
mod certificate;
mod faults;
mod report;
mod sd;
mod serve;
mod slots;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

#[doc(hidden)]
pub use args::Arguments;
pub use args::{ExpositionFormat, FleetArgs};
pub use faults::FaultArgs;
pub use report::{FleetReport, OffGrid, Spread};
#[cfg(test)]
pub(crate) use sd::instance;
pub(crate) use sd::{bind, config, read_instance, write, write_ready};

use crate::error::Error;
use crate::http::server::{Settings, serve};
use crate::http::thread::ServerThread;
use crate::replay::Bodies;
use crate::{output, sys};

/// A set of simulated scrape targets, served by one thread of this process. Dropping it stops the
/// thread.
pub struct Fleet {
    addresses: Vec<SocketAddr>,
    file_sd: String,
    thread: ServerThread<FleetReport>,
}

impl Fleet {
    /// Opens the listeners, writes the files that `args` ask for and starts to serve.
    ///
    /// Once this returns `Ok`, every target accepts scrapes.
    ///
    /// # Errors
    /// `Invalid` when flags contradict each other or the limit of open files is too low; `Io` when
    /// a port is taken or a file cannot be written.
    pub fn start(args: &FleetArgs) -> Result<Fleet, Error> {
        Fleet::serving(args, None)
    }

    /// Like `start`. With `bodies`, the targets replay those.
    pub(crate) fn serving(args: &FleetArgs, bodies: Option<Arc<Bodies>>) -> Result<Fleet, Error> {
        args.check()?;
        sys::need_open_files(
            u64::from(args.connections.unwrap_or(args.targets)) + u64::from(args.ports) + 64,
            &format!("a fleet of {} targets (one connection each)", args.targets),
        )?;
        let list = args.file_sd.as_deref().filter(|_| args.https);
        let tls = list
            .map(|list| certificate::server_config(args.listen_ip, &certificate::ca_file(list)))
            .transpose()?;
        let listeners = sd::listen(args)?;
        let addresses = listeners.addresses.clone();
        let file_sd = sd::file_sd(args, bodies.as_deref(), &listeners);
        sd::write_files(args, bodies.as_deref(), &file_sd)?;
        let mut handler =
            serve::FleetHandler::new(args, bodies, file_sd.clone(), addresses.clone());
        let settings = Settings {
            tls,
            body_bytes_max: 0,
            coalesce: args.coalesce,
        };
        let thread = ServerThread::spawn("fleet", move |stop| {
            let _closed = listeners.closed;
            serve(listeners.open, &mut handler, settings, stop)?;
            Ok(handler.report(None))
        })?;
        if let Some(path) = &args.ready_file {
            sd::write_ready(path, &addresses)?;
        }
        Ok(Fleet {
            addresses,
            file_sd,
            thread,
        })
    }

    /// The fleet's listen addresses. The first also serves `/report`, `/sd` and `/-/ready`.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// All targets as the JSON of `file_sd_configs` and `http_sd_configs`.
    pub fn file_sd(&self) -> &str {
        &self.file_sd
    }

    /// The report so far. With `since`, the statistics on scrape timing cover only the most recent
    /// period of that length.
    ///
    /// # Errors
    /// `Http` if the server thread has ended.
    pub fn report(&self, since: Option<Duration>) -> Result<FleetReport, Error> {
        let since = since.map_or(String::new(), |since| {
            format!("?since_ms={}", since.as_millis())
        });
        output::fetch(self.addresses[0], &format!("/report{since}"))
    }

    /// Stops serving and returns the final report.
    ///
    /// # Errors
    /// The error that ended the server thread early.
    pub fn stop(self) -> Result<FleetReport, Error> {
        self.thread.stop()
    }
}

/// Runs `ringscrape load fleet`: serves until the duration is over or SIGINT or SIGTERM is
/// received, then prints the report as JSON. The exit code is 0.
///
/// # Errors
/// The flags are invalid, the limit on open files is too low, a port is in use, or a file or the
/// report cannot be written.
pub fn run(args: FleetArgs) -> Result<ExitCode, Error> {
    run_with(&args, None)
}

/// Like [`run`], with all flags.
#[doc(hidden)]
pub fn command(arguments: Arguments) -> Result<ExitCode, Error> {
    let (args, bodies) = arguments.prepared()?;
    run_with(&args, bodies)
}

fn run_with(args: &FleetArgs, bodies: Option<Arc<Bodies>>) -> Result<ExitCode, Error> {
    sys::catch_signals();
    let fleet = Fleet::serving(args, bodies)?;
    output::note(&format!(
        "fleet: {} targets x {} series on {} port(s); target list at http://{}/sd, scrape \
         report at http://{}/report; exits after {:?}",
        args.targets,
        args.series,
        args.ports,
        fleet.addresses[0],
        fleet.addresses[0],
        args.duration
    ));
    let end = Instant::now() + args.duration;
    let absent = (f64::from(args.targets) * args.absent_percent / 100.0).ceil() as usize;
    let list = args.file_sd.as_ref().filter(|_| absent > 0);
    let mut turn = 0;
    let mut due = Instant::now() + args.absent_for;
    while !sys::signalled() && Instant::now() < end && !fleet.thread.has_ended() {
        std::thread::sleep(Duration::from_millis(50));
        if let Some(path) = list
            && Instant::now() >= due
        {
            sd::write_whole(path, &sd::without(&fleet.file_sd, absent, turn))?;
            turn += 1;
            due += args.absent_for;
        }
    }
    let report = fleet.stop()?;
    output::report(&report, args.report.as_deref())?;
    Ok(ExitCode::SUCCESS)
}
