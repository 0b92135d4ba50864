//! `ringscrape wal verify`: reads every byte of a WAL, and prints where it is damaged.

use super::directory::Directory;
use super::report::{self, DamageView};
use super::{EXIT_DAMAGE, Failure, OutputFormat, print};
use crate::text::{Text, count, size};
use ringscrape_wal::error::{Damage, DamageKind};
use ringscrape_wal::format::{CURSOR_FILE, Kind};
use ringscrape_wal::storage::FsStorage;
use ringscrape_wal::tools::{IndexState, SegmentReport, cursors, segment_sizes, verify};
use serde::Serialize;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

#[derive(Debug, Default, Serialize)]
struct VerifyView {
    directory: String,
    in_use_by: Option<u32>,
    sound: bool,
    segments: u64,
    disk_bytes: u64,
    records: u64,
    samples: u64,
    /// Segments whose index does not match their content.
    wrong_indexes: Vec<String>,
    /// The files of endpoint positions (cursors) in which one of the two saved copies cannot be
    /// read.
    damaged_cursors: Vec<String>,
    damage: Vec<DamageView>,
}

pub(super) fn run(dir: &Path, format: OutputFormat) -> Result<u8, Failure> {
    let directory = Directory::open(dir)?;
    let view = read(&directory)?;
    let code = if view.sound { 0 } else { EXIT_DAMAGE };
    print(format, &view, |out, view| {
        render(out, view, directory.notice())
    });
    Ok(code)
}

fn read(directory: &Directory) -> Result<VerifyView, Failure> {
    let mut view = VerifyView {
        directory: directory.path.display().to_string(),
        in_use_by: directory.in_use_by,
        ..VerifyView::default()
    };
    let mut progress = directory.progress()?;
    for (name, dir) in &directory.shards {
        let files = segment_sizes(&FsStorage, dir)?;
        // The cursor file holds two copies of the cursors. A running process may be overwriting one
        // right now, so tolerate one unreadable copy in that case.
        if cursors(&FsStorage, dir)?.slots_damaged > u32::from(directory.in_use_by.is_some()) {
            view.damaged_cursors
                .push(dir.join(CURSOR_FILE).display().to_string());
        }
        let newest = files.last().map(|file| file.0);
        for (segment, bytes) in files {
            let report = match verify(Arc::new(FsStorage), dir, segment) {
                Ok(report) => report,
                // A running ringscrape has just deleted the segment, because all endpoints
                // acknowledged it.
                Err(error) if error.source.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(error.into()),
            };
            let is_active = directory.in_use_by.is_some() && Some(segment) == newest;
            add_to_view(&mut view, dir, &report, is_active);
            progress.add(bytes, name);
        }
    }
    view.sound =
        view.damage.is_empty() && view.wrong_indexes.is_empty() && view.damaged_cursors.is_empty();
    Ok(view)
}

/// Adds one segment's result. If `is_active`, a process is appending to the segment, so an
/// incomplete write at its end is not damage.
fn add_to_view(view: &mut VerifyView, dir: &Path, report: &SegmentReport, is_active: bool) {
    view.segments += 1;
    view.disk_bytes += report.bytes;
    view.records += report.frames[Kind::Record as usize].frames;
    view.samples += report.samples;
    // The index also counts the records that were lost to damage, so it cannot match in a damaged
    // segment.
    if report.index == IndexState::Wrong && !is_active && report.damage.is_empty() {
        view.wrong_indexes.push(report::file(dir, report.segment));
    }
    let counts = |place: &&Damage| !(is_active && place.kind == DamageKind::TornTail);
    let places = report.damage.iter().filter(counts);
    view.damage
        .extend(places.map(|place| DamageView::new(dir, place)));
}

fn render(out: &mut Text, view: &VerifyView, notice: Option<String>) {
    writeln!(out, "WAL in {}", view.directory);
    if let Some(notice) = notice {
        writeln!(out, "{notice}");
    }
    writeln!(
        out,
        "{}, {}, {} scrapes, {} samples read",
        count(view.segments, "segment"),
        size(view.disk_bytes),
        view.records,
        view.samples
    );
    for file in &view.damaged_cursors {
        writeln!(
            out,
            "{file}: damaged; if one of the two copies in it is intact, it is used, otherwise \
             everything in this directory is sent again"
        );
    }
    for file in &view.wrong_indexes {
        writeln!(
            out,
            "{file}: the index does not match the content, so some records may not be sent. \
             Please report this as a bug"
        );
    }
    report::damage(out, &view.damage);
}
