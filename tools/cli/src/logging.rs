//! Sets up logging to standard error according to `--log.level` and `--log.format`.

use crate::logfmt::Logfmt;
use crate::options::{LogFormat, LogLevel};
use ringscrape_model::shown;
use std::io::{self, IsTerminal, Write};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::prelude::*;

/// Writes to standard error and ignores failures, such as a full disk. Each write is one event.
struct LossyStderr {
    /// Whether to escape the control characters that a format leaves, as JSON does with U+009B.
    /// The human format cannot be escaped here, because it has colours.
    escapes_controls: bool,
    /// Whether to give JSON the keys of Prometheus, which the formatter has no setting for.
    uses_prometheus_keys: bool,
}

impl Write for LossyStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut text = String::from_utf8_lossy(line);
        if self.uses_prometheus_keys {
            // Quotes within values are escaped, so only keys can match.
            let timed = text.replacen(r#"{"timestamp":"#, r#"{"time":"#, 1);
            text = timed.replacen(r#","message":"#, r#","msg":"#, 1).into();
        }
        let _ = match self.escapes_controls {
            true => io::stderr().write_all(shown::lines(&text).as_bytes()),
            false => io::stderr().write_all(line),
        };
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let _ = io::stderr().flush();
        Ok(())
    }
}

/// Formats the message and the fields of the human format, with control characters escaped.
struct EscapedFields;

impl FormatFields<'_> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'_>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        out.write_str(&shown::line(&text))
    }
}

/// Installs the process's logger. With `emulates_prometheus`, JSON output has Prometheus' keys.
pub(crate) fn start(level: LogLevel, format: LogFormat, emulates_prometheus: bool) {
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
    let escapes = !matches!(format, LogFormat::Human);
    let renames = emulates_prometheus && matches!(format, LogFormat::Json);
    let lines = tracing_subscriber::fmt::layer()
        .log_internal_errors(false)
        .with_target(false)
        .with_writer(move || LossyStderr {
            escapes_controls: escapes,
            uses_prometheus_keys: renames,
        });
    let lines = match format {
        LogFormat::Human => lines
            .fmt_fields(EscapedFields)
            .with_ansi(io::stderr().is_terminal())
            .boxed(),
        LogFormat::Logfmt => lines.event_format(Logfmt).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry()
        .with(lines)
        .with(filter)
        .init();
}
