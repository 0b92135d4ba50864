//! Formats tables, times and sizes for a terminal.

use ringscrape_model::shown;

/// Text for a terminal. Control characters, which the terminal would obey, are escaped.
#[derive(Default)]
pub(crate) struct Text(String);

impl Text {
    /// Calls `render` with an empty `Text` and returns what it wrote.
    pub(crate) fn of(render: impl FnOnce(&mut Self)) -> String {
        let mut text = Self::default();
        render(&mut text);
        text.0
    }

    /// Lets `writeln!` append one line: each line feed but a final one is escaped.
    pub(crate) fn write_fmt(&mut self, arguments: std::fmt::Arguments<'_>) {
        let text = arguments.to_string();
        let line = text.strip_suffix('\n').unwrap_or(&text);
        self.0.extend([&*shown::line(line), &text[line.len()..]]);
    }

    /// Appends aligned columns. In `head`, commas separate the titles, and `>` aligns a column to
    /// the right.
    pub(crate) fn table(&mut self, head: &str, rows: impl Iterator<Item = Vec<String>>) {
        let titles = head.split(", ").map(|t| t.trim_start_matches('>').into());
        let rows: Vec<Vec<String>> = [titles.collect()].into_iter().chain(rows).collect();
        let mut lines = vec![String::new(); rows.len()];
        for (column, title) in head.split(", ").enumerate() {
            let length = |row: &Vec<String>| shown::line(&row[column]).chars().count();
            let width = rows.iter().map(length).max().unwrap_or(0);
            for (line, row) in lines.iter_mut().zip(&rows) {
                let cell = shown::line(&row[column]).into_owned();
                let padding = " ".repeat(width - length(row));
                match title.starts_with('>') {
                    true => line.extend([&padding, &cell, "  "]),
                    false => line.extend([&cell, &padding, "  "]),
                }
            }
        }
        for line in lines {
            writeln!(self, "{}", line.trim_end());
        }
    }
}

/// A number with its noun, such as `1 shard` or `2 shards`.
pub(crate) fn count(number: u64, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// A table cell that shows a dash for a missing or empty value.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    let text = value.map(|value| value.to_string());
    text.filter(|text| !text.is_empty()).unwrap_or("-".into())
}

/// Formats a time relative to `now_ms`, such as `12s ago` or `in 12s`.
pub(crate) fn ago(ms: i64, now_ms: i64) -> String {
    let age_ms = now_ms.saturating_sub(ms);
    match age_ms < 0 {
        true => format!("in {}", format_duration(age_ms.unsigned_abs())),
        false => format!("{} ago", format_duration(age_ms.unsigned_abs())),
    }
}

/// Formats a duration using its two largest units, such as hours and minutes.
pub(crate) fn format_duration(ms: u64) -> String {
    let s = ms / 1_000;
    match s {
        0 => format!("{ms}ms"),
        1..10 => format!("{}.{}s", s, ms % 1_000 / 100),
        10..60 => format!("{s}s"),
        60..3_600 => format!("{}m{}s", s / 60, s % 60),
        3_600..86_400 => format!("{}h{}m", s / 3_600, s % 3_600 / 60),
        _ => format!("{}d{}h", s / 86_400, s % 86_400 / 3_600),
    }
}

/// Formats a byte count with a binary unit, such as `1.5 KiB`.
pub(crate) fn size(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"];
    let mut rest = bytes as f64 / 1024.0;
    if rest < 1.0 {
        return format!("{bytes} B");
    }
    let mut unit = 0;
    while rest >= 1024.0 && unit + 1 < units.len() {
        rest /= 1024.0;
        unit += 1;
    }
    format!("{rest:.1} {}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_can_neither_begin_a_line_nor_shift_a_column() {
        let value = "a\n\u{1b}";
        let text = Text::of(|out| {
            writeln!(out, "is {value}\n");
            out.table("A, B", [vec![value.into(), "b".into()]].into_iter());
        });
        assert_eq!(text, "is a\\n\\u001b\\n\nA          B\na\\n\\u001b  b\n");
    }

    #[test]
    fn sizes_have_one_decimal_and_a_unit() {
        let all = [0, 1023, 1024, 1536, 1 << 20, 5 << 30, u64::MAX].map(size);
        let wanted = "0 B, 1023 B, 1.0 KiB, 1.5 KiB, 1.0 MiB, 5.0 GiB, 16777216.0 TiB";
        assert_eq!(all.join(", "), wanted);
    }
}
