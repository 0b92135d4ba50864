//! `--log.level` and `--log.format` -> log lines on standard error.

use crate::logfmt::Logfmt;
use crate::options::{LogFormat, LogLevel};
use std::io::{self, Write};
use tracing_subscriber::EnvFilter;

/// Standard error, or nowhere: a line that cannot be written, as on a full disk, is lost, and the
/// process goes on.
struct Lines;

impl Write for Lines {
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
        LogLevel::Debug => "debug",
        LogLevel::Info => "info",
        LogLevel::Warn => "warn",
        LogLevel::Error => "error",
    };
    // Who changed what is written down at any level.
    // The executor warns once per thread about buffers that a low memlock limit keeps it from
    // registering; it works without them.
    let filter = EnvFilter::new(format!(
        "{level},audit=info,glommio=error,hyper=info,h2=info"
    ));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .log_internal_errors(false)
        .with_writer(|| Lines);
    match format {
        LogFormat::Human => {
            use std::io::IsTerminal;
            builder
                .with_target(false)
                .with_ansi(std::io::stderr().is_terminal())
                .init();
        }
        LogFormat::Logfmt => builder.event_format(Logfmt).init(),
        LogFormat::Json => builder.json().flatten_event(true).with_target(false).init(),
    }
}
