//! Formats log events as logfmt `key=value` lines, as Prometheus does.

use std::fmt::{self, Debug, Write};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::registry::LookupSpan;

/// The logfmt formatter. Example: `time=2026-01-02T03:04:05.678901Z level=INFO msg=ready shards=2`.
pub(crate) struct Logfmt;

impl<S, N> FormatEvent<S, N> for Logfmt
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        writer.write_str("time=")?;
        SystemTime.format_time(&mut writer)?;
        write!(writer, " level={}", event.metadata().level())?;
        let mut pairs = Pairs::default();
        event.record(&mut pairs);
        writeln!(writer, " msg={}{}", pairs.message, pairs.others)
    }
}

#[derive(Default)]
struct Pairs {
    message: String,
    others: String,
}

impl Pairs {
    fn add(&mut self, field: &Field, text: &str) {
        let is_plain = |c: char| !c.is_control() && !c.is_whitespace() && !"=\"".contains(c);
        let text = match !text.is_empty() && text.chars().all(is_plain) {
            true => text.to_owned(),
            false => format!("{text:?}"),
        };
        match field.name() {
            "message" => self.message = text,
            // Writing to a `String` cannot fail.
            name => drop(write!(self.others, " {name}={text}")),
        }
    }
}

impl Visit for Pairs {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.add(field, &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_its_time_level_message_and_fields() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .event_format(Logfmt)
            .with_writer(file.reopen().unwrap())
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(file = "a b=\"c\".yml", count = 3, at = %"x:1", "it is\nso");
        });
        let line = std::fs::read_to_string(file).unwrap();
        let (time, rest) = line.split_once(' ').unwrap();
        assert!(time.starts_with("time=20") && time.ends_with('Z'), "{line}");
        let expected = "level=WARN msg=\"it is\\nso\" file=\"a b=\\\"c\\\".yml\" count=3 at=x:1\n";
        assert_eq!(rest, expected);
    }
}
