//! Loads the jobs in the files of `scrape_config_files`.
//!
//! Source: Prometheus config/config.go, `GetScrapeConfigs`: a missing file has no jobs, and
//! relative paths in a file are resolved against its own directory.

use super::document::Document;
use super::error::ConfigError;
use super::section::{Fields, Section, key};
use super::yaml::Value;
use super::{Config, Features, file_checks, scrape, text, variables};
use ringscrape_model::http_client::Secret;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The keys of a file that `scrape_config_files` names.
pub(crate) const JOB_FILE: Section = Section::new(
    "scrape_config_files[]",
    &[key("scrape_configs", "list", "none").doc("Jobs, as in the configuration file.")],
);

/// Reads the patterns of `scrape_config_files`, resolved against `folder`.
pub(crate) fn patterns(file: &Fields<'_>, folder: &Path) -> Vec<PathBuf> {
    for item in file.list("scrape_config_files").unwrap_or_default() {
        if let Value::Text(pattern) = &item.value
            && let Some((folders, _)) = pattern.rsplit_once('/')
            && folders.contains('*')
        {
            let message = format!("path {pattern:?}: may have a `*` in its last element only");
            file.refuse_at(item.at, message);
        }
    }
    let patterns = file.texts("scrape_config_files").unwrap_or_default();
    patterns
        .iter()
        .map(|pattern| folder.join(pattern))
        .collect()
}

/// Returns `pattern` itself if such a file exists, and otherwise the files that match it as a glob.
pub fn matching(pattern: &Path) -> Vec<PathBuf> {
    if pattern.exists() {
        return vec![pattern.to_owned()];
    }
    let found = glob::glob(&pattern.to_string_lossy());
    // Unreadable directories are skipped.
    let found = found.into_iter().flatten().flatten();
    found.filter(|path| path.is_file()).collect()
}

impl Config {
    /// Adds the jobs of all files that `scrape_config_files` names. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is invalid.
    pub(crate) fn add_job_files(&mut self, features: Features) -> Result<(), ConfigError> {
        let patterns = self.scrape_config_files.clone();
        let mut bytes = 0;
        for path in patterns.iter().flat_map(|pattern| matching(pattern)) {
            let text = text::read(&path).map_err(|cause| {
                let message = format!("cannot read this file of `scrape_config_files`: {cause}");
                ConfigError::of_file(&path, message)
            })?;
            bytes += text.len() as u64;
            if bytes > text::DOCUMENT_BYTES_MAX {
                let most = text::DOCUMENT_BYTES_MAX;
                let message = format!("with it, `scrape_config_files` have more than {most} bytes");
                return Err(ConfigError::of_file(&path, message));
            }
            self.add_jobs(&path, &text, features)?;
            self.keep_text(&path, text);
        }
        Ok(())
    }

    pub(crate) fn keep_text(&mut self, path: &Path, text: String) {
        self.texts.push((path.to_owned(), Secret::new(text).into()));
    }

    fn add_jobs(&mut self, path: &Path, text: &str, features: Features) -> Result<(), ConfigError> {
        let document = Document::parse(path, text, features, &variables::of_process)?;
        let root = &document.root;
        let problems = &document.problems;
        let fields = Fields::new(root, &JOB_FILE, problems);
        let folder = path.parent().unwrap_or(Path::new(""));
        let jobs = scrape::read(&fields, &self.defaults, folder, &self.scrape_configs);
        self.not_done
            .extend(file_checks::ignored_settings(path, root, features));
        let of_file = Arc::make_mut(&mut self.defaults.file_extras);
        of_file.notes.extend(document.notes());
        document.finish()?;
        self.scrape_configs.extend(jobs);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_come_from_several_files_with_the_defaults_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let load = || {
            let config = Config::load(dir.path().join("main.yml"));
            config.map_err(|error| error.to_string().replace(dir.path().to_str().unwrap(), ""))
        };
        let main = "global: {scrape_interval: 7s}\n\
                    scrape_config_files: ['jobs/*.yml', not-there.yml]\n\
                    scrape_configs: [{job_name: a}]\n";
        write("main.yml", main);
        write("jobs/b.yml", "scrape_configs: [{job_name: b}]\n");
        let with_files = "scrape_configs:\n- job_name: c\n  scrape_interval: 3s\n  \
                          file_sd_configs: [{files: [t.json]}]\n";
        write("jobs/c.yml", with_files);
        let config = load().unwrap();
        let jobs = config.scrape_configs.iter();
        let jobs: Vec<_> = jobs
            .map(|job| (job.job_name.as_str(), job.scrape_interval_ms))
            .collect();
        assert_eq!(jobs, [("a", 7_000), ("b", 7_000), ("c", 3_000)]);
        let files = &config.scrape_configs[2].file_sd_configs[0].files;
        assert_eq!(*files, [dir.path().join("jobs/t.json")]);

        write("jobs/d.yml", "scrape_configs: [{job_name: a}]\n");
        let taken = "/jobs/d.yml:1:29: job name \"a\" is taken by a job of another file";
        assert_eq!(load().unwrap_err(), taken);
        write("jobs/d.yml", "global: {}\n");
        assert!(load().unwrap_err().starts_with("/jobs/d.yml:1:1: "));
        write("main.yml", "scrape_config_files: ['*/a.yml']\n");
        let places = "/main.yml:1:23: path \"*/a.yml\": may have a `*` in its last element only";
        assert_eq!(load().unwrap_err(), places);
    }
}
