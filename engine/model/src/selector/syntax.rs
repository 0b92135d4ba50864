//! Parses the text of a selector into its filters.
//!
//! Source: VictoriaMetrics/metricsql, `parseMetricExpr` and the lexer. `WITH` templates are not
//! supported.

const METRIC_NAME: &str = "__name__";
/// The longest selector. The metric name is copied into each alternative.
const TEXT_BYTES_MAX: usize = 1 << 20;
const NAME_BYTES_MAX: usize = 1 << 10;
/// The most filters in one selector.
const FILTERS_MAX: usize = 10_000;

/// One comparison, such as `label!~"value"`.
#[derive(Debug, Clone)]
pub(super) struct Filter {
    pub(super) label: String,
    pub(super) is_negated: bool,
    pub(super) is_regex: bool,
    pub(super) value: String,
}

impl Filter {
    fn of_metric(name: String) -> Self {
        Self {
            label: METRIC_NAME.to_owned(),
            is_negated: false,
            is_regex: false,
            value: name,
        }
    }

    /// The metric name, if this filter allows only one.
    fn metric(&self) -> Option<&str> {
        let is_name = self.label == METRIC_NAME && !self.is_negated && !self.is_regex;
        is_name.then_some(&self.value)
    }
}

/// Returns the filters of each part between `or`.
pub(super) fn parse(text: &str) -> Result<Vec<Vec<Filter>>, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("it is longer than {TEXT_BYTES_MAX} bytes"));
    }
    let mut parser = Parser { rest: text };
    let metric = parser.name().map(Filter::of_metric);
    let mut alternatives = match parser.eat("{") {
        true => parser.alternatives()?,
        false if metric.is_some() => Vec::new(),
        false => return Err(parser.expected("a metric name or `{`")),
    };
    parser.skip_blanks();
    if !parser.rest.is_empty() {
        return Err(parser.expected("the end"));
    }
    if metric.is_some() && alternatives.is_empty() {
        alternatives.push(Vec::new());
    }
    let all = metric.iter().chain(alternatives.iter().flatten());
    if all
        .filter_map(Filter::metric)
        .any(|name| name.len() > NAME_BYTES_MAX)
    {
        return Err(format!("a metric name has over {NAME_BYTES_MAX} bytes"));
    }
    for filters in &mut alternatives {
        filters.splice(..0, metric.clone());
    }
    share_metric(&mut alternatives);
    Ok(alternatives)
}

/// If all alternatives that name a metric name the same one, it applies to those without a filter
/// on `__name__` too.
fn share_metric(alternatives: &mut [Vec<Filter>]) {
    let mut names = alternatives.iter().flatten().filter_map(Filter::metric);
    let Some(first) = names.next().filter(|name| !name.is_empty()) else {
        return;
    };
    if names.any(|name| name != first) {
        return;
    }
    let shared = Filter::of_metric(first.to_owned());
    for filters in alternatives {
        if filters.iter().all(|filter| filter.label != METRIC_NAME) {
            filters.insert(0, shared.clone());
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    /// Parses from after `{` to after `}`.
    fn alternatives(&mut self) -> Result<Vec<Vec<Filter>>, String> {
        let mut all = Vec::new();
        let mut filters = Vec::new();
        if self.eat("}") {
            return Ok(all);
        }
        for _ in 0..FILTERS_MAX {
            filters.push(self.filter()?);
            let has_comma = self.eat(",");
            if self.eat("}") {
                all.push(filters);
                return Ok(all);
            }
            if has_comma {
                continue;
            }
            let before = self.rest;
            if !self
                .name()
                .is_some_and(|word| word.eq_ignore_ascii_case("or"))
            {
                self.rest = before;
                return Err(self.expected("`,`, `or` or `}`"));
            }
            all.push(std::mem::take(&mut filters));
        }
        Err(format!("it has more than {FILTERS_MAX} filters"))
    }

    fn filter(&mut self) -> Result<Filter, String> {
        let (label, is_quoted) = match self.name() {
            Some(name) => (name, false),
            None => (self.string("a label name")?, true),
        };
        let Some(operator) = ["=~", "!~", "!=", "="].into_iter().find(|op| self.eat(op)) else {
            return match is_quoted {
                true => Ok(Filter::of_metric(label)),
                false => Err(self.expected("`=`, `!=`, `=~` or `!~`")),
            };
        };
        let mut value = self.string("a value in quotes")?;
        while self.eat("+") {
            value += &self.string("a value in quotes")?;
        }
        Ok(Filter {
            label,
            is_negated: operator.starts_with('!'),
            is_regex: operator.ends_with('~'),
            value,
        })
    }

    /// Parses an unquoted name, in which `\` allows any character.
    fn name(&mut self) -> Option<String> {
        self.skip_blanks();
        let mut name = String::new();
        loop {
            let mut ahead = Parser { rest: self.rest };
            let next = ahead.next().and_then(|next| match next {
                '\\' => match ahead.next()? {
                    'x' | 'X' => ahead.code(2, 16).and_then(char::from_u32),
                    'u' | 'U' => ahead.code(4, 16).and_then(char::from_u32),
                    other => Some(other),
                },
                '0'..='9' | '.' => (!name.is_empty()).then_some(next),
                _ => (next.is_alphabetic() || next == '_' || next == ':').then_some(next),
            });
            let Some(next) = next else {
                return (!name.is_empty()).then_some(name);
            };
            name.push(next);
            self.rest = ahead.rest;
        }
    }

    /// Parses a string with Go's escapes in `"` or `'`, or one without escapes in backticks.
    fn string(&mut self, what: &str) -> Result<String, String> {
        let Some(quote) = ["\"", "'", "`"].into_iter().find(|quote| self.eat(quote)) else {
            return Err(self.expected(what));
        };
        let mut bytes = Vec::new();
        loop {
            match self.next().ok_or("a quote is not closed")? {
                next if quote.starts_with(next) => break,
                '\\' if quote != "`" => self.escape(&mut bytes).ok_or(
                    "a `\\` starts no escape: write `\\\\` for the `\\` of a regular expression",
                )?,
                next => bytes.extend(next.encode_utf8(&mut [0; 4]).bytes()),
            }
        }
        String::from_utf8(bytes).map_err(|_| "a value is not UTF-8".to_owned())
    }

    /// Parses what follows a `\` in a string.
    fn escape(&mut self, out: &mut Vec<u8>) -> Option<()> {
        if self.rest.starts_with(|next: char| next.is_digit(8)) {
            out.push(self.code(3, 8)?.try_into().ok()?);
            return Some(());
        }
        let meant = match self.next()? {
            'x' => {
                out.push(self.code(2, 16)?.try_into().ok()?);
                return Some(());
            }
            'u' => char::from_u32(self.code(4, 16)?)?,
            'U' => char::from_u32(self.code(8, 16)?)?,
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            same @ ('\\' | '"' | '\'') => same,
            _ => return None,
        };
        out.extend(meant.encode_utf8(&mut [0; 4]).bytes());
        Some(())
    }

    fn code(&mut self, digits: usize, radix: u32) -> Option<u32> {
        (0..digits).try_fold(0, |code, _| {
            Some(code * radix + self.next()?.to_digit(radix)?)
        })
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    /// Skips white space and comments.
    fn skip_blanks(&mut self) {
        self.rest = self.rest.trim_start();
        while let Some(comment) = self.rest.strip_prefix('#') {
            self.rest = comment.split_once('\n').map_or("", |(_, after)| after);
            self.rest = self.rest.trim_start();
        }
    }

    fn eat(&mut self, token: &str) -> bool {
        self.skip_blanks();
        let after = self.rest.strip_prefix(token);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn expected(&self, what: &str) -> String {
        let found: String = self.rest.trim_start().chars().take(20).collect();
        match found.is_empty() {
            true => format!("expected {what}, found the end"),
            false => format!("expected {what}, found {found:?}"),
        }
    }
}
