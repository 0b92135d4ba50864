//! Records successive responses of real exporters, for a fleet to replay.
//!
//! `curl` does the requests, so that every kind of TLS, proxy and credentials is at hand.

pub(crate) mod programs;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use clap::Args;

use crate::error::Error;
use crate::replay::{Format, Program, RESPONSE_BYTES_MAX, RESPONSES_MAX, plain_name};
use crate::units::parse_duration;
use crate::{output, sys};

/// Record successive answers of real exporters, for `load fleet` and `load compare` to replay.
#[derive(Args, Clone, Debug)]
pub struct RecordArgs {
    /// URL of a metrics page, or NAME=URL. The default name is the URL's host and port.
    #[arg(value_name = "URL", required = true)]
    pub urls: Vec<String>,
    /// Directory in which each URL gets a new directory with its name.
    #[arg(long, value_name = "PATH", default_value = "pages")]
    pub into: PathBuf,
    /// Number of responses to record of each URL.
    #[arg(long, default_value_t = 12)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(RESPONSES_MAX)))]
    pub answers: u32,
    /// Time between two responses.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub interval: Duration,
    /// File with options for curl, such as `cacert`, `user` or `header`. See `curl --config`.
    #[arg(long, value_name = "PATH")]
    pub curl_config: Option<PathBuf>,
}

/// A metrics page, and the folder for its responses.
struct Source {
    url: String,
    folder: PathBuf,
    curl_config: Option<PathBuf>,
}

/// Runs `ringscrape load record`.
///
/// # Errors
/// A URL is invalid or gives no metrics page, curl is missing, or a folder exists already.
pub fn run(args: RecordArgs) -> Result<ExitCode, Error> {
    sys::catch_signals();
    let mut sources: Vec<Source> = Vec::new();
    for (place, flag) in (1..).zip(&args.urls) {
        let (name, url) = name_and_url(flag).ok_or_else(|| {
            Error::Invalid(format!("URL {place} must begin with http:// or https://"))
        })?;
        let folder = args.into.join(name);
        if folder.exists() || sources.iter().any(|other| other.folder == folder) {
            return Err(Error::Invalid(format!(
                "{} is taken: remove it, or choose another name with NAME=URL",
                folder.display()
            )));
        }
        sources.push(Source {
            url: url.to_owned(),
            folder,
            curl_config: args.curl_config.clone(),
        });
    }
    record(&sources, args.answers, args.interval, &mut || ())?;
    Ok(ExitCode::SUCCESS)
}

fn name_and_url(flag: &str) -> Option<(String, &str)> {
    let is_url = |text: &str| text.starts_with("http://") || text.starts_with("https://");
    if is_url(flag) {
        return Some((plain_name(host_of(flag)), flag));
    }
    let (name, url) = flag.split_once('=')?;
    (!name.is_empty() && is_url(url)).then(|| (plain_name(name), url))
}

/// The host and port of `url`. Its other parts may hold secrets.
fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}

/// Records `responses` responses of each source, and calls `between` after each round.
fn record(
    sources: &[Source],
    responses: u32,
    interval: Duration,
    between: &mut dyn FnMut(),
) -> Result<(), Error> {
    let start = Instant::now();
    for number in 0..responses {
        sleep_until(start + interval * number)?;
        for source in sources {
            for format in Format::ALL {
                source.save(number, format)?;
            }
        }
        between();
    }
    for source in sources {
        let program = Program::read(&source.folder)?;
        output::note(&format!(
            "{}: {} series; {} responses in text and {} in protobuf",
            source.folder.display(),
            program.series.len(),
            program.range(Format::Text).len(),
            program.range(Format::Protobuf).len()
        ));
    }
    Ok(())
}

fn sleep_until(end: Instant) -> Result<(), Error> {
    while !sys::signalled() {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        std::thread::sleep(left.min(Duration::from_millis(50)));
    }
    Err(Error::Child("the recording was interrupted".into()))
}

impl Source {
    /// Saves a response as it was sent. Saves nothing if the exporter does not offer protobuf.
    fn save(&self, number: u32, format: Format) -> Result<(), Error> {
        let accept = format!("Accept: {}, */*;q=0.1", format.content_type());
        let options = ["--header", &accept, "--header", "Accept-Encoding: gzip"];
        let (content_type, body) = curl(&self.url, self.curl_config.as_deref(), &options)?;
        if format == Format::Protobuf && !content_type.contains("vnd.google.protobuf") {
            return Ok(());
        }
        if format == Format::Text
            && !content_type.is_empty()
            && !content_type.contains("text/plain")
        {
            return Err(Error::Http {
                url: host_of(&self.url).to_owned(),
                reason: format!("it responds with {content_type:?}; is this its metrics page?"),
            });
        }
        let gzip = body.starts_with(&[0x1f, 0x8b, 8]);
        let path = self.folder.join(format.file(number, gzip));
        std::fs::create_dir_all(&self.folder)
            .and_then(|()| std::fs::write(&path, body))
            .map_err(Error::io(format!("write {}", path.display())))
    }
}

/// Does one request, and returns the content type and the body of a successful response.
fn curl(url: &str, config: Option<&Path>, options: &[&str]) -> Result<(String, Vec<u8>), Error> {
    let mut command = Command::new("curl");
    command
        .args(["--disable", "--silent", "--show-error", "--fail"])
        .args(["--location", "--globoff", "--max-time", "30"])
        .args(["--max-filesize", &RESPONSE_BYTES_MAX.to_string()])
        .args(["--write-out", "%{stderr}\n%{content_type}"])
        .args(options);
    if let Some(config) = config {
        command.arg("--config").arg(config);
    }
    let done = command.args(["--url", url]).stdin(Stdio::null()).output();
    let done = done.map_err(Error::io("run curl, which recording needs"))?;
    let said = String::from_utf8_lossy(&done.stderr);
    if !done.status.success() {
        let first = said.lines().next().unwrap_or_default();
        return Err(Error::Http {
            url: host_of(url).to_owned(),
            reason: first.replace(char::is_control, " "),
        });
    }
    let content_type = said.rsplit('\n').next().unwrap_or_default();
    Ok((content_type.to_owned(), done.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_no_secret_and_no_path() {
        for (flag, name) in [
            ("http://a.example:9100/metrics?x=1", Some("a-example-9100")),
            ("https://user:se=cret@db/metrics", Some("db")),
            ("../x=http://a/", Some("---x")),
            ("a:9100/metrics", None),
            ("=http://a/", None),
            ("x=file:///etc/hostname", None),
        ] {
            let found = name_and_url(flag).map(|(name, _)| name);
            assert_eq!(found.as_deref(), name, "{flag}");
        }
    }
}
