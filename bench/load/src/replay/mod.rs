//! Reads recorded responses of real exporters, which a fleet replays and a sink verifies.
//!
//! A recording is a folder for each program, with files `NN.txt` and `NN.pb`, or `NN.txt.gz` and
//! `NN.pb.gz` if the program compressed them. Target `t` replays program `t mod programs`, as a
//! [`Host`] of its own. Each response begins with two series of the fleet: the response counter of
//! [`crate::scheme`], and [`RESPONSE`], from which the sink knows the value of every other series.

mod bodies;
pub(crate) mod company;
mod delimited;
mod host;
mod template;
mod text;

#[cfg(test)]
mod tests;

use std::fmt;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use crate::body::SharedPart;
use crate::error::Error;
pub(crate) use bodies::Bodies;
use company::Company;
pub(crate) use host::{Host, TARGET_LABELS, read_instance};
use template::{Builder, Catalog, Template};
pub(crate) use template::{Series, identity};

/// The name of the series whose value is the index of the replayed response in
/// [`Program::responses`].
pub(crate) const RESPONSE: &str = "fleet_recorded_answer";
/// The most responses that a recording has in one format.
pub(crate) const RESPONSES_MAX: u32 = 100;
/// The largest size of a response, inflated.
pub(crate) const RESPONSE_BYTES_MAX: u64 = 256 << 20;

/// The formats in which responses are recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Protobuf,
}

impl Format {
    pub(crate) const ALL: [Format; 2] = [Format::Text, Format::Protobuf];

    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Format::Text => "text/plain; version=0.0.4; charset=utf-8",
            Format::Protobuf => {
                "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; \
                 encoding=delimited"
            }
        }
    }

    /// The name of the file that holds response `number`.
    pub(crate) fn file(self, number: u32, gzip: bool) -> String {
        let extension = match self {
            Format::Text => "txt",
            Format::Protobuf => "pb",
        };
        format!("{number:02}.{extension}{}", if gzip { ".gz" } else { "" })
    }
}

/// The recorded responses of some programs, or else the made-up ones of a company.
pub(crate) struct Recording {
    pub(crate) programs: Vec<Program>,
    /// Whether all targets of a program give its responses unchanged.
    alike: bool,
    pub(crate) company: Option<Company>,
}

/// The recorded responses of one program.
pub(crate) struct Program {
    pub(crate) name: String,
    /// The series of all responses.
    pub(crate) series: Vec<Series>,
    /// The responses in text, followed by those in protobuf.
    pub(crate) responses: Vec<RecordedResponse>,
}

/// One recorded response.
pub(crate) struct RecordedResponse {
    pub(crate) format: Format,
    template: Template,
    /// The size of the file, if the program compressed the response.
    gzip_bytes: Option<usize>,
    /// The program's own deflate stream, unless the replay leaves out a part of the response.
    deflated: Option<SharedPart>,
}

impl fmt::Debug for Recording {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.programs.iter().map(|program| &program.name);
        out.debug_list().entries(names).finish()
    }
}

impl Recording {
    /// Reads the programs in `paths`: see [`program_folders`].
    ///
    /// # Errors
    /// A folder has no responses, or a file cannot be read or is malformed.
    pub(crate) fn read(paths: &[PathBuf], alike: bool) -> Result<Recording, Error> {
        let folders = program_folders(paths)?;
        let programs = folders.iter().map(|folder| Program::read(folder));
        let programs = programs.collect::<Result<Vec<_>, _>>()?;
        assert!(!programs.is_empty(), "BUG: a recording without a path");
        Ok(Recording {
            programs,
            alike,
            company: None,
        })
    }

    pub(crate) fn of_company(company: Company) -> Recording {
        Recording {
            programs: Vec::new(),
            alike: false,
            company: Some(company),
        }
    }

    /// Whether the samples of `target` have timestamps.
    pub(crate) fn is_stamped(&self, target: u32) -> bool {
        match &self.company {
            Some(company) => company.is_stamped(target),
            None => self.program(target).is_stamped(),
        }
    }

    /// The program that `target` replays.
    pub(crate) fn program(&self, target: u32) -> &Program {
        &self.programs[target as usize % self.programs.len()]
    }

    /// How `target` differs from the recording. The first target of each program does not.
    pub(crate) fn host(&self, target: u32) -> Host {
        Host::new(
            target,
            self.alike || (target as usize) < self.programs.len(),
        )
    }

    /// The labels that discovery gives `target`, with `instance` first.
    pub(crate) fn target_labels(&self, target: u32) -> Vec<(&'static str, String)> {
        if let Some(company) = &self.company {
            return company.labels(target);
        }
        let values = host::target_labels(target, &self.program(target).name);
        TARGET_LABELS.into_iter().zip(values).collect()
    }

    pub(crate) fn instance(&self, target: u32) -> String {
        self.target_labels(target).swap_remove(0).1
    }

    /// The mean number of series in a text response of the first `targets` targets.
    pub(crate) fn series_per_target(&self, targets: u32) -> u32 {
        if let Some(company) = &self.company {
            return (company.series_count() / u64::from(company.positions())) as u32 + 2;
        }
        // The mean of this many targets is near enough, and costs little with a million.
        let targets = targets.clamp(1, 1000);
        let mut series = 0;
        for target in 0..targets {
            let program = self.program(target);
            let counts = program.counts(self.host(target));
            let text = &counts[program.range(Format::Text)];
            series += text.iter().map(|count| u64::from(*count)).sum::<u64>() / text.len() as u64;
        }
        (series / u64::from(targets)) as u32 + 2
    }
}

/// The folders of the programs in `paths`. Each path is a program's folder, or holds such folders.
///
/// # Errors
/// A path cannot be listed or has no responses.
pub(crate) fn program_folders(paths: &[PathBuf]) -> Result<Vec<PathBuf>, Error> {
    let has_responses = |folder: &Path| find(folder, Format::Text, 0).is_some();
    let mut folders = Vec::new();
    for path in paths {
        if has_responses(path) {
            folders.push(path.clone());
            continue;
        }
        let entries =
            std::fs::read_dir(path).map_err(Error::io(format!("list {}", path.display())))?;
        let mut inner: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        inner.retain(|folder| has_responses(folder));
        if inner.is_empty() {
            return Err(Error::Invalid(format!(
                "{} has no recorded responses: run `ringscrape load record --into {0} URL`",
                path.display()
            )));
        }
        inner.sort();
        folders.extend(inner);
    }
    Ok(folders)
}

/// The name of the program that is recorded in `folder`.
pub(crate) fn program_name(folder: &Path) -> String {
    let whole = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    plain_name(&whole.file_name().unwrap_or_default().to_string_lossy())
}

/// Replaces the characters of `name` that a file name, a label or JSON would need to escape.
pub(crate) fn plain_name(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-")
}

/// The file of response `number`, and whether it is compressed.
fn find(folder: &Path, format: Format, number: u32) -> Option<(PathBuf, bool)> {
    let files = [true, false].map(|gzip| (folder.join(format.file(number, gzip)), gzip));
    files.into_iter().find(|(path, _)| path.is_file())
}

impl Program {
    /// # Errors
    /// A file cannot be read or is malformed.
    pub(crate) fn read(folder: &Path) -> Result<Program, Error> {
        let mut catalog = Catalog::default();
        let mut responses = Vec::new();
        for format in Format::ALL {
            for (path, gzip) in (0..RESPONSES_MAX).map_while(|number| find(folder, format, number))
            {
                let bytes =
                    std::fs::read(&path).map_err(Error::io(format!("read {}", path.display())))?;
                let response = RecordedResponse::read(&bytes, format, gzip, &mut catalog);
                responses.push(response.map_err(|reason| {
                    Error::Invalid(format!("cannot replay {}: {reason}", path.display()))
                })?);
            }
        }
        Ok(Program {
            name: program_name(folder),
            series: catalog.finish(),
            responses,
        })
    }

    /// Whether its samples are replayed in text with the time of the response as a timestamp.
    pub(crate) fn is_stamped(&self) -> bool {
        self.responses[0].template.is_stamped
    }

    /// The indexes of the responses in `format`.
    pub(crate) fn range(&self, format: Format) -> std::ops::Range<usize> {
        let text = self.responses.partition_point(|a| a.format == Format::Text);
        match format {
            Format::Text => 0..text,
            Format::Protobuf => text..self.responses.len(),
        }
    }

    /// The value that `host` gives a series in a response, or `None` if the response lacks the
    /// series.
    pub(crate) fn value(&self, host: Host, response: usize, series: u32) -> Option<f64> {
        let recorded = self.responses.get(response)?.template.value(series)?;
        Some(recorded.on(host, &self.series[series as usize]))
    }

    /// How many series `host` has in each response.
    pub(crate) fn counts(&self, host: Host) -> Vec<u32> {
        let kept = self.kept(host);
        let count = |response: &RecordedResponse| {
            let all = (0..).zip(&kept);
            all.filter(|(series, kept)| **kept && response.template.value(*series).is_some())
                .count() as u32
        };
        self.responses.iter().map(count).collect()
    }

    /// For each series, whether `host` has it.
    pub(crate) fn kept(&self, host: Host) -> Vec<bool> {
        self.series
            .iter()
            .map(|series| series.is_on(host))
            .collect()
    }
}

impl RecordedResponse {
    fn read(
        bytes: &[u8],
        format: Format,
        gzip: bool,
        catalog: &mut Catalog,
    ) -> Result<RecordedResponse, String> {
        let mut inflated = Vec::new();
        if gzip {
            flate2::read::MultiGzDecoder::new(bytes)
                .take(RESPONSE_BYTES_MAX + 1)
                .read_to_end(&mut inflated)
                .map_err(|error| format!("invalid gzip: {error}"))?;
        }
        let plain = if gzip { &inflated } else { bytes };
        if plain.len() as u64 > RESPONSE_BYTES_MAX {
            return Err(format!("it is larger than {RESPONSE_BYTES_MAX} bytes"));
        }
        let mut builder = Builder::new(catalog);
        let parts = match format {
            Format::Text => text::parse(plain, &mut builder)?,
            Format::Protobuf => delimited::parse(plain, &mut builder)?,
        };
        let is_whole = builder.is_whole;
        Ok(RecordedResponse {
            format,
            template: builder.finish(parts),
            gzip_bytes: gzip.then_some(bytes.len()),
            deflated: SharedPart::of_gzip(bytes, plain).filter(|_| gzip && is_whole),
        })
    }
}
