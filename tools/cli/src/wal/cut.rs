//! `ringscrape wal cut`: removes part of a WAL that no process is using.

use super::directory::Directory;
use super::progress::Progress;
use super::report::{DamageView, SumView};
use super::{EXIT_DAMAGE, Failure, OutputFormat, print, timestamps};
use crate::text::{Text, count, or_dash, size};
use clap::Args;
use ringscrape_wal::error::DamageKind;
use ringscrape_wal::recovery::recover;
use ringscrape_wal::storage::FsStorage;
use ringscrape_wal::tools::cut::{CutPlan, apply, plan_before, plan_segment};
use ringscrape_wal::tools::segment_sizes;
use ringscrape_wal::tools::survey::Sum;
use ringscrape_wal::tools::walk::walk;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(super) struct CutArguments {
    /// Storage directory, as given to --storage.path.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    part: Part,
    /// Move removed segments to a `quarantine` directory next to them instead of deleting them.
    #[arg(long)]
    keep: bool,
    /// Actually remove the data.
    ///
    /// Any unsent samples in it are lost. Run without this flag first to see how many.
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Part {
    /// Remove samples scraped before this time.
    ///
    /// TIME is an age (2h), a date (2026-01-31T12:00:00Z) or Unix seconds. Segments with only older
    /// samples are deleted. In the next segment, the endpoints skip the older samples.
    #[arg(long, value_name = "TIME", value_parser = timestamps::parse)]
    before: Option<i64>,
    /// Truncate incomplete final writes and move unreadable files to `quarantine`.
    ///
    /// Damage between intact records stays in place and is skipped when reading.
    #[arg(long)]
    damaged: bool,
    /// Remove one segment, damaged or not, such as shard-000/7.
    #[arg(long, value_name = "SHARD/NUMBER", value_parser = segment)]
    segment: Option<(String, u64)>,
}

fn segment(text: &str) -> Result<(String, u64), String> {
    let parsed = text.rsplit_once('/').and_then(|(shard, number)| {
        let number = number.strip_suffix(".wal").unwrap_or(number);
        Some((shard.to_owned(), number.parse().ok()?))
    });
    parsed.ok_or_else(|| format!("{text:?} is not SHARD/NUMBER, as in shard-000/7"))
}

#[derive(Debug, Default, Serialize)]
struct CutView {
    directory: String,
    in_use_by: Option<u32>,
    done: bool,
    /// The files that are removed entirely.
    files: Vec<String>,
    disk_bytes: u64,
    removed: SumView,
    /// The removed samples that each endpoint has not received.
    lost: Vec<LostView>,
    /// The incomplete final writes that are truncated, and the files that are moved to the
    /// quarantine directory.
    damage_removed: Vec<DamageView>,
    /// Damaged ranges that stay in the WAL.
    damage_left: Vec<DamageView>,
}

#[derive(Debug, Serialize)]
struct LostView {
    endpoint: String,
    #[serde(flatten)]
    sum: SumView,
}

pub(super) fn run(arguments: &CutArguments, format: OutputFormat) -> Result<u8, Failure> {
    // Take the lock first, so that the WAL cannot change between planning the removal and
    // performing it.
    let _lock = match arguments.yes {
        true => Some(lock(&arguments.dir)?),
        false => None,
    };
    let directory = Directory::open(&arguments.dir)?;
    let mut view = CutView {
        directory: directory.path.display().to_string(),
        in_use_by: directory.in_use_by.filter(|_| !arguments.yes),
        done: arguments.yes,
        ..CutView::default()
    };
    if arguments.part.damaged {
        for (name, dir) in &directory.shards {
            find_damage(name, dir, &mut view)?;
            if arguments.yes {
                recover(&FsStorage, dir, u64::MAX)?;
            }
        }
    } else {
        let plans = plan(&directory, &arguments.part)?;
        add_to_view(&mut view, &plans);
        if arguments.yes {
            for (dir, plan) in &plans {
                apply(&FsStorage, dir, plan, arguments.keep)?;
            }
        }
    }
    print(format, &view, render);
    Ok(if arguments.yes { 0 } else { EXIT_DAMAGE })
}

/// Locks the storage directory, so that no ringscrape process can start using the WAL while data is
/// removed.
fn lock(dir: &Path) -> Result<ringscrape_engine::Storage, Failure> {
    if !dir.join("wal").is_dir() {
        return Err(Failure::Other(format!(
            "{}: no `wal` subdirectory; pass the directory that was given to --storage.path",
            dir.display()
        )));
    }
    Ok(ringscrape_engine::Storage::lock(dir)?)
}

fn plan(directory: &Directory, part: &Part) -> Result<Vec<(PathBuf, CutPlan)>, Failure> {
    let mut plans = Vec::new();
    for (name, dir) in &directory.shards {
        if let Some(before_ms) = part.before {
            plans.push((dir.clone(), plan_before(&FsStorage, dir, before_ms)?));
        } else if let Some((shard, number)) = &part.segment
            && shard == name
        {
            plans.push((dir.clone(), plan_segment(&FsStorage, dir, *number)?));
        }
    }
    if let (true, Some((shard, _))) = (plans.is_empty(), &part.segment) {
        let have: Vec<&str> = directory
            .shards
            .iter()
            .map(|shard| shard.0.as_str())
            .collect();
        let have = have.join(", ");
        return Err(Failure::Other(format!(
            "no shard {shard:?} in this WAL; it has {have}"
        )));
    }
    Ok(plans)
}

fn find_damage(name: &str, dir: &Path, view: &mut CutView) -> Result<(), Failure> {
    let files = segment_sizes(&FsStorage, dir)?;
    let mut progress = Progress::new(files.iter().map(|file| file.1).sum());
    for (segment, bytes) in files {
        let walked = walk(&FsStorage, dir, segment, &mut |_| {})?;
        for place in &walked.damage {
            let is_removed = match place.kind {
                DamageKind::TornTail => true,
                DamageKind::Version => false,
                _ => walked.created_ms.is_none(),
            };
            let list = match is_removed {
                true => &mut view.damage_removed,
                false => &mut view.damage_left,
            };
            list.push(DamageView::new(dir, place));
        }
        progress.add(bytes, name);
    }
    Ok(())
}

fn add_to_view(view: &mut CutView, plans: &[(PathBuf, CutPlan)]) {
    let mut removed = Sum::default();
    let mut lost: BTreeMap<&str, Sum> = BTreeMap::new();
    for (dir, plan) in plans {
        removed.add(&plan.removed);
        for (segment, bytes) in &plan.segments {
            view.files.push(super::report::file(dir, *segment));
            view.disk_bytes += bytes;
        }
        for (endpoint, sum) in &plan.lost {
            lost.entry(endpoint).or_default().add(sum);
        }
    }
    view.removed = SumView::from(&removed);
    view.lost = lost
        .into_iter()
        .map(|(endpoint, sum)| LostView {
            endpoint: endpoint.to_owned(),
            sum: SumView::from(&sum),
        })
        .collect();
}

fn render(out: &mut Text, view: &CutView) {
    writeln!(out, "WAL in {}", view.directory);
    let verb = if view.done { "removed" } else { "would remove" };
    if !view.files.is_empty() || view.removed.records > 0 {
        writeln!(
            out,
            "{verb} {}, {}, from {} to {}",
            count(view.removed.records, "scrape"),
            count(view.removed.samples, "sample"),
            or_dash(view.removed.oldest.as_deref()),
            or_dash(view.removed.newest.as_deref())
        );
        let files = count(view.files.len() as u64, "segment");
        match view.files.is_empty() {
            true => writeln!(
                out,
                "the segment also has newer samples, so it stays; endpoints skip the older ones"
            ),
            false => writeln!(out, "{verb} {files}, {} on disk:", size(view.disk_bytes)),
        }
        for file in &view.files {
            writeln!(out, "  {file}");
        }
    } else if view.damage_removed.is_empty() {
        writeln!(out, "nothing to remove");
    }
    for place in &view.damage_removed {
        let file = &place.file;
        let kind = place.kind;
        let from = place.from;
        let to = place.to;
        writeln!(out, "{verb} {kind} of {file}, bytes {from} to {to}");
    }
    for place in &view.damage_left {
        let file = &place.file;
        let kind = place.kind;
        let from = place.from;
        let to = place.to;
        let between = "it lies between intact records and is skipped";
        writeln!(
            out,
            "stays: {kind} in {file}, bytes {from} to {to}: {between}"
        );
    }
    if view.lost.is_empty() && view.removed.records > 0 {
        writeln!(out, "all endpoints have already received these samples");
    } else if !view.lost.is_empty() {
        writeln!(
            out,
            "{}",
            if view.done { "lost:" } else { "would be lost:" }
        );
        let rows = view.lost.iter().map(|lost| {
            vec![
                lost.endpoint.clone(),
                lost.sum.samples.to_string(),
                or_dash(lost.sum.oldest.as_deref()),
                or_dash(lost.sum.newest.as_deref()),
            ]
        });
        out.table("ENDPOINT, >SAMPLES, OLDEST, NEWEST", rows);
    }
    if let Some(id) = view.in_use_by {
        writeln!(
            out,
            "nothing was changed: process {id} has this WAL open, stop it first"
        );
    } else if !view.done {
        writeln!(out, "nothing was changed: add --yes to do it");
    }
}
