//! Defines four usual rules of relabelling, and predicts what they make of a series.

/// The end of a job's configuration.
pub(crate) const RULES: &str = r"    metric_relabel_configs:
      - {source_labels: [__name__], regex: 'container_.*_(19|29)', action: drop}
      - {source_labels: [__name__, le], regex: '.*_bucket;(0\.005|0\.025|2\.5)', action: drop}
      - {source_labels: [pod], regex: '(.+)-[^-]+', target_label: workload}
      - {regex: endpoint, action: labeldrop}
";

/// The label of every target that the rules remove.
pub(super) const DROPPED_LABEL: &str = "endpoint";

/// Applies the first three rules. Returns whether the series is kept.
pub(super) fn apply(labels: &mut Vec<(&str, &str)>) -> bool {
    let value = |name| {
        labels
            .iter()
            .find(|label| label.0 == name)
            .map_or("", |label| label.1)
    };
    let name = value("__name__");
    let bound = value("le");
    let pod = value("pod");
    labels.extend(pod.rsplit_once('-').map(|(start, _)| ("workload", start)));
    let is_unwanted =
        name.starts_with("container_") && (name.ends_with("_19") || name.ends_with("_29"));
    let is_too_fine = name.ends_with("_bucket") && ["0.005", "0.025", "2.5"].contains(&bound);
    !is_unwanted && !is_too_fine
}
