//! Collects the messages for the user about a configuration conversion, and formats them as lines
//! or as a YAML comment.

/// The messages about a conversion. They name flags and keys but never their values, which may be
/// secrets.
#[derive(Default)]
pub(super) struct Report {
    losses: Vec<String>,
    notes: Vec<String>,
    run_flags: Vec<String>,
}

impl Report {
    /// Records a feature of the input that could not be converted.
    pub(super) fn not_converted(&mut self, what: &str, reason: &str) {
        add_once(&mut self.losses, format!("not converted: {what}: {reason}"));
    }

    /// Records a setting that needs no conversion, because it only tunes vmagent or Alloy itself.
    pub(super) fn not_needed(&mut self, what: &str) {
        add_once(&mut self.notes, format!("not needed: {what}"));
    }

    /// Records data other than scraped metrics, for which the old agent has to keep running.
    pub(super) fn needs_old_agent(&mut self, agent: &str, what: &str) {
        add_once(&mut self.notes, format!("stays in {agent}: {what}"));
    }

    /// Records that a converted setting behaves differently than it did in the input.
    pub(super) fn note(&mut self, what: &str, text: &str) {
        add_once(&mut self.notes, format!("note: {what}: {text}"));
    }

    /// Adds a flag to the suggested `ringscrape run`, quoted for a shell.
    pub(super) fn run_flag(&mut self, flag: &str) {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,".contains(c);
        let quoted = match flag.chars().all(is_plain) {
            true => format!(" {flag}"),
            false => format!(" '{}'", flag.replace('\'', r"'\''")),
        };
        add_once(&mut self.run_flags, quoted);
    }

    pub(super) fn has_run_flag(&self, flag: &str) -> bool {
        self.run_flags.iter().any(|have| have.trim_start() == flag)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.losses.is_empty()
    }

    /// Formats the notes, one per line: first the features that could not be converted, and last
    /// the command to run.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = [&self.losses[..], &self.notes].concat();
        let flags = self.run_flags.concat();
        notes.push(format!(
            "run with: ringscrape run --config.file=FILE{flags}"
        ));
        notes
            .iter()
            .map(|note| ringscrape_model::shown::line(note).into_owned())
            .collect()
    }

    pub(super) fn header(&self) -> String {
        self.notes()
            .iter()
            .map(|note| format!("# {note}\n"))
            .collect()
    }
}

fn add_once(notes: &mut Vec<String>, note: String) {
    if !notes.contains(&note) {
        notes.push(note);
    }
}
