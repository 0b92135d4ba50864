//! Parses vmagent's command line into flags that can be looked up by name.
//!
//! A flag is removed when it is converted, so those that remain can be reported.

use ringscrape_config::{format_duration, parse_duration_ms};

pub(super) struct Flags(Vec<(String, String)>);

impl Flags {
    /// Reads `-name=value`, `-name value` and `-name`, with one dash or two. The program's name may
    /// come first.
    pub(super) fn parse(words: &[String]) -> Result<Self, String> {
        let mut flags = Vec::new();
        let mut words = words.iter().zip(1..).peekable();
        words.next_if(|(word, _)| {
            !word.starts_with('-') && word.contains("vmagent") && !word.contains('=')
        });
        while let Some((word, number)) = words.next() {
            let flag = word.strip_prefix("--").or(word.strip_prefix('-'));
            let flag = flag.ok_or_else(|| {
                format!("argument {number} is not a flag: pass each of vmagent's flags as a separate argument, such as -remoteWrite.url=URL")
            })?;
            let (name, value) = flag.split_once(['=', ' ']).unwrap_or_else(|| {
                let value = words.next_if(|(word, _)| !word.starts_with('-'));
                (flag, value.map_or("true", |(word, _)| word))
            });
            flags.push((name.to_owned(), value.to_owned()));
        }
        Ok(Self(flags))
    }

    fn take_all(&mut self, name: &str) -> Vec<String> {
        let taken = self.0.extract_if(.., |(given, _)| given == name);
        taken.map(|(_, value)| value).collect()
    }

    /// The last value of a flag, unless it is empty.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.take_all(name).pop().filter(|value| !value.is_empty())
    }

    pub(super) fn take_switch(&mut self, name: &str) -> bool {
        self.take(name).is_some_and(|value| is_true(&value))
    }

    /// The values of a flag that may be repeated or separated by commas.
    pub(super) fn take_array(&mut self, name: &str) -> Vec<String> {
        self.take_all(name)
            .iter()
            .flat_map(|value| split_array(value))
            .collect()
    }

    /// The values of `-remoteWrite.NAME`, each with the index of its URL. A single value applies to
    /// all URLs.
    pub(super) fn take_per_url(&mut self, name: &str, urls: usize) -> Vec<(usize, String)> {
        let mut values = self.take_array(&format!("remoteWrite.{name}"));
        if let [only] = &values[..] {
            values = vec![only.clone(); urls];
        }
        (0..urls)
            .zip(values)
            .filter(|(_, value)| !value.is_empty())
            .collect()
    }

    /// Like [`Flags::take_array`], but leaves the flag.
    pub(super) fn array(&self, name: &str) -> Vec<String> {
        let given = self.0.iter().filter(|(given, _)| given == name);
        given.flat_map(|(_, value)| split_array(value)).collect()
    }

    pub(super) fn push(&mut self, name: String, value: String) {
        self.0.push((name, value));
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = (&str, &mut String)> {
        self.0
            .iter_mut()
            .map(|(name, value)| (name.as_str(), value))
    }

    pub(super) fn remaining(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }
}

/// Whether `value` means true in a Go flag or in YAML.
pub(super) fn is_true(value: &str) -> bool {
    ["1", "t", "true", "y", "yes", "on"].contains(&value.to_ascii_lowercase().as_str())
}

/// Splits at commas outside quotes and brackets, and unquotes the parts.
pub(super) fn split_array(value: &str) -> Vec<String> {
    let mut closers = Vec::new();
    let mut is_escaped = false;
    let parts = value.split(|next| {
        let is_quoted = matches!(closers.last(), Some('"' | '\''));
        match next {
            _ if std::mem::take(&mut is_escaped) => {}
            '\\' => is_escaped = is_quoted,
            _ if closers.last() == Some(&next) => drop(closers.pop()),
            _ if is_quoted => {}
            '"' | '\'' => closers.push(next),
            '(' => closers.push(')'),
            '[' => closers.push(']'),
            '{' => closers.push('}'),
            _ => return next == ',' && closers.is_empty(),
        }
        false
    });
    let unquoted = |part: &str| {
        let inner = ['"', '\'']
            .iter()
            .find_map(|quote| part.strip_prefix(*quote)?.strip_suffix(*quote));
        serde_json::from_str(part).unwrap_or_else(|_| inner.unwrap_or(part).to_owned())
    };
    parts.map(unquoted).collect()
}

/// Converts a vmagent size to bytes, because `MB` is a power of 1000 in vmagent but of 1024 in
/// Prometheus.
pub(super) fn size(value: &str) -> String {
    let number = value.trim_end_matches(char::is_alphabetic);
    let units = ["", "KB", "MB", "GB", "TB"];
    let unit = &value[number.len()..];
    let power = units
        .iter()
        .position(|known| known.eq_ignore_ascii_case(unit));
    match (number.parse::<f64>(), power) {
        (Ok(number), Some(power)) => format!("{:.0}B", number * 1000_f64.powi(power as i32)),
        _ => value.to_owned(),
    }
}

/// Converts a duration that only vmagent accepts, such as `30` or `1.5m`.
pub(super) fn duration(value: &str) -> String {
    let number = value.trim_end_matches(char::is_alphabetic);
    let unit = Some(&value[number.len()..]).filter(|unit| !unit.is_empty());
    let unit_ms = parse_duration_ms(&format!("1{}", unit.unwrap_or("s").to_ascii_lowercase()));
    match (parse_duration_ms(value), number.parse::<f64>(), unit_ms) {
        (None, Ok(count @ 0.0..), Some(ms)) => format_duration((count * ms as f64) as u64),
        _ => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_get_whole_numbers_and_units() {
        let converted = ["30", "1.5m", "1m0s", "0", "soon"].map(duration);
        assert_eq!(converted, ["30s", "1m30s", "1m0s", "0", "soon"]);
    }

    #[test]
    fn commas_in_quotes_and_brackets_do_not_split() {
        let parts = split_array(r#"a,,"b,\"c",'d,e',{"f":"}","g":[1,2]}"#);
        assert_eq!(parts, ["a", "", "b,\"c", "d,e", r#"{"f":"}","g":[1,2]}"#]);
    }
}
