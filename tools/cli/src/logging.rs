//! Sets up logging to standard error according to `--log.level` and `--log.format`.

use crate::logfmt::Logfmt;
use crate::options::{LogFormat, LogLevel};
use std::io::{self, IsTerminal, Write};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

/// Writes to standard error and ignores failures, such as a full disk.
struct LossyStderr;

impl Write for LossyStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = io::stderr().write_all(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let _ = io::stderr().flush();
        Ok(())
    }
}

/// Installs the process's logger.
pub(crate) fn start(level: LogLevel, format: LogFormat) {
    let level = match level {
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
    };
    let filter = Targets::new().with_default(level).with_targets([
        // Audit messages are logged whatever `--log.level` is set to.
        ("audit", LevelFilter::INFO),
        // The glommio runtime warns once per thread if a low locked-memory limit stops it from
        // registering io_uring buffers. Hide that warning, because it works without them.
        ("glommio", LevelFilter::ERROR),
        // The hickory crates warn of each line of /etc/hosts that they skip.
        ("hickory", LevelFilter::OFF),
        ("hyper", LevelFilter::INFO),
        ("h2", LevelFilter::INFO),
    ]);
    let lines = tracing_subscriber::fmt::layer()
        .log_internal_errors(false)
        .with_target(false)
        .with_writer(|| LossyStderr);
    let lines = match format {
        LogFormat::Human => lines.with_ansi(io::stderr().is_terminal()).boxed(),
        LogFormat::Logfmt => lines.event_format(Logfmt).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry()
        .with(lines)
        .with(filter)
        .init();
}
