//! Receives remote write requests, verifies their samples and reports any errors in them.

mod args;
pub mod decode;
mod labels;
mod protocol;
mod report;
mod serve;
mod symbols;
mod table;
mod targets;
pub mod verify;

/// The error of the protobuf decoder.
pub mod protobuf {
    pub use crate::protobuf::DecodeError;
}

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

#[doc(hidden)]
pub use args::Arguments;
pub use args::SinkArgs;
pub use protocol::Protocol;
pub use report::{
    Completeness, Defect, Findings, LostScrapes, ProtocolUse, SinkReport, SinkWindow,
};

use crate::error::Error;
use crate::fleet;
use crate::http::server::{Settings, serve};
use crate::http::thread::ServerThread;
use crate::replay::Recording;
use crate::{output, sys};

/// The maximum size of a compressed request body.
const BODY_BYTES_MAX: usize = 64 << 20;

/// A running remote write receiver that verifies samples, on one thread of this process. Dropping
/// it stops the thread.
pub struct Sink {
    address: SocketAddr,
    down: Arc<AtomicBool>,
    thread: ServerThread<SinkReport>,
}

impl Sink {
    /// Starts the sink. Once this returns `Ok`, it accepts requests.
    ///
    /// # Errors
    /// `Io` if the address is in use, `Invalid` if a flag has an invalid value.
    pub fn start(args: &SinkArgs) -> Result<Sink, Error> {
        Sink::verifying(args, None)
    }

    /// Like `start`, for a fleet that may replay a recording.
    pub(crate) fn verifying(
        args: &SinkArgs,
        recording: Option<Arc<Recording>>,
    ) -> Result<Sink, Error> {
        sys::raise_open_files();
        let down = Arc::new(AtomicBool::new(false));
        let mut handler = serve::SinkHandler::new(args, args.verifier(recording)?, down.clone());
        let listener = fleet::bind(args.listen, 1024)?;
        let address = listener
            .local_addr()
            .map_err(Error::io("read the sink's address"))?;
        let settings = Settings {
            tls: None,
            body_bytes_max: BODY_BYTES_MAX,
            coalesce: Duration::ZERO,
        };
        let thread = ServerThread::spawn("sink", move |stop| {
            serve(vec![listener], &mut handler, settings, stop)?;
            // The sender is stopped before the sink, so no samples are outstanding.
            Ok(handler.report(Some(i64::MAX)))
        })?;
        if let Some(path) = &args.ready_file {
            fleet::write_ready(path, &[address])?;
        }
        Ok(Sink {
            address,
            down,
            thread,
        })
    }

    /// The address that the receiver listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL that a sender writes to.
    pub fn url(&self) -> String {
        format!("http://{}/api/v1/write", self.address)
    }

    /// A cheap report, with only the verification failures that are detected as a sample arrives.
    ///
    /// # Errors
    /// `Http` when the sink's thread is gone.
    pub fn stats(&self) -> Result<SinkReport, Error> {
        output::fetch(self.address, "/stats")
    }

    /// A full report, which takes a pass over all series.
    ///
    /// # Errors
    /// `Http` when the sink's thread is gone.
    pub fn report(&self) -> Result<SinkReport, Error> {
        output::fetch(self.address, "/report")
    }

    /// Statistics on the requests received since the previous call.
    ///
    /// # Errors
    /// `Http` when the sink's thread is gone.
    pub fn window(&self) -> Result<SinkWindow, Error> {
        output::fetch(self.address, "/window")
    }

    /// Starts or ends an outage, during which write requests are closed unanswered.
    pub fn set_down(&self, down: bool) {
        self.down.store(down, Ordering::Relaxed);
    }

    /// Stops receiving and returns the final report. Stop the sender first.
    ///
    /// # Errors
    /// The error that ended the server thread early.
    pub fn stop(self) -> Result<SinkReport, Error> {
        self.thread.stop()
    }
}

/// Runs `ringscrape load sink`: receives until the duration is over or SIGINT or SIGTERM is
/// received, then prints the report as JSON. The exit code is 0 if everything was verified.
/// Otherwise it is 1, and the reason goes to standard error.
///
/// # Errors
/// A flag has an invalid value, the address is in use, or the report cannot be written.
pub fn run(args: SinkArgs) -> Result<ExitCode, Error> {
    run_with(&args, None)
}

/// Like [`run`], with all flags.
#[doc(hidden)]
pub fn command(arguments: Arguments) -> Result<ExitCode, Error> {
    run_with(&arguments.sink, arguments.recording()?)
}

fn run_with(args: &SinkArgs, recording: Option<Arc<Recording>>) -> Result<ExitCode, Error> {
    sys::catch_signals();
    let sink = Sink::verifying(args, recording)?;
    output::note(&format!(
        "sink: accepting remote write at {}; report at http://{}/report; exits after {:?}",
        sink.url(),
        sink.address,
        args.duration
    ));
    let end = Instant::now() + args.duration;
    while !sys::signalled() && Instant::now() < end && !sink.thread.has_ended() {
        std::thread::sleep(Duration::from_millis(50));
    }
    let report = sink.stop()?;
    output::report(&report, args.report.as_deref())?;
    if report.verified {
        return Ok(ExitCode::SUCCESS);
    }
    output::note(&format!("not verified: {}", report.reason));
    Ok(ExitCode::FAILURE)
}
