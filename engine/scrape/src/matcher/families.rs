//! Reads the metadata of the metric families in a block, and stores equal metadata only once per
//! shard.
//!
//! A family's comments are stored with its first line. If that line has a host-specific label, such
//! as a device, each host would otherwise have its own copy of the help text.

use super::RC_BYTES;
use super::lines::Lines;
use super::run::TextRun;
use super::text_block::NewLines;
use ahash::{AHashMap, AHashSet};
use ringscrape_exposition::{self as exposition, Comment, Dialect};
use ringscrape_wal::definition::{Block, Family, FamilyKind, next_id};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

const RENAMED_TEXT_BYTES_MAX: usize = 512;
const SEARCHED_MAX: usize = 64;

/// The families of one shard's blocks.
#[derive(Debug, Default)]
pub(super) struct SharedFamilies(RefCell<AHashSet<Arc<Family>>>);

impl SharedFamilies {
    /// Gives `block` the shared copies of its families.
    pub(super) fn share(&self, block: &mut Block) {
        let mut all = self.0.borrow_mut();
        block.share_families(|family| {
            all.get(&family).cloned().unwrap_or_else(|| {
                let family = Arc::new(family);
                all.insert(family.clone());
                family
            })
        });
    }

    /// Drops the families that no block has.
    pub(super) fn sweep(&self) {
        let mut all = self.0.borrow_mut();
        all.retain(|family| Arc::strong_count(family) > 1);
        let capacity = 2 * all.len();
        all.shrink_to(capacity);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let all = self.0.borrow();
        all.iter()
            .map(|family| RC_BYTES + family_bytes(family))
            .sum()
    }
}

pub(super) fn family_bytes(family: &Family) -> usize {
    size_of::<Family>() + family.name.len() + family.help.len() + family.unit.len()
}

/// HELP, TYPE and UNIT of the families that a block's text declares. As in Prometheus, the last
/// comments for a name count, unless the block `feeds_otlp`.
pub(super) fn declared_families(dialect: Dialect, lines: &Lines, feeds_otlp: bool) -> Vec<Family> {
    let has_comments = |index: &u32| {
        let (start, _) = lines.series[*index as usize];
        lines.text[lines.start(*index)..start as usize].contains(&b'#')
    };
    let commented = (0..lines.ends.len() as u32).filter(has_comments);
    let prefixes = commented.map(|index| lines.prefix(index));
    let (mut all, shared_names) = merge_families(dialect, prefixes.clone());
    if feeds_otlp && !shared_names.is_empty() {
        let apart = prefixes.flat_map(|prefix| declared_by(dialect, [prefix].into_iter()));
        let mut apart = Vec::from_iter(apart.filter(|family| shared_names.contains(&family.name)));
        // A series with the bare name belongs to the last one.
        apart.sort_by_key(|family| family.kind != FamilyKind::Counter);
        all.retain(|family| !shared_names.contains(&family.name));
        all.extend(apart);
    }
    all
}

/// If relabelling has changed the metric name of `series` to `name`, adds a copy of its family to
/// `renamed`, so that the series keeps its type.
pub(super) fn follow_renaming(
    families: &[Family],
    renamed: &mut Vec<Family>,
    dialect: Dialect,
    series: &[u8],
    name: &str,
) {
    let rest = series.strip_prefix(name.as_bytes());
    if families.is_empty() || matches!(rest, Some([] | [b'{' | b' ', ..])) {
        return;
    }
    let labels = exposition::exposed_labels(dialect, series);
    let Some(exposed) = labels.iter().find(|label| label.name == "__name__") else {
        return;
    };
    if exposed.value == name {
        return;
    }
    let is_free = |stem: &&str| families.iter().all(|family| *family.name != **stem);
    let found = families.iter().filter_map(|family| {
        let name = match (family.kind, exposed.value.strip_prefix(&*family.name)?) {
            (_, "") => name,
            (FamilyKind::Counter, end @ "_total") | (FamilyKind::Info, end @ "_info") => {
                name.strip_suffix(end).filter(is_free).unwrap_or(name)
            }
            (
                FamilyKind::Histogram | FamilyKind::Summary,
                end @ ("_bucket" | "_sum" | "_count"),
            ) => name.strip_suffix(end)?,
            _ => return None,
        };
        Some((family, name))
    });
    let found =
        found.max_by_key(|(family, _)| (family.kind != FamilyKind::Unknown, family.name.len()));
    if let Some((family, name)) = found
        && renamed
            .iter()
            .all(|other_family| *other_family.name != *name || other_family.kind != family.kind)
    {
        // A rule can give every series a different name, so truncate the texts that are copied for
        // each name.
        let short = |text: &str| text[..text.floor_char_boundary(RENAMED_TEXT_BYTES_MAX)].into();
        // As in `declared`, counters go first.
        let at = if family.kind == FamilyKind::Counter {
            0
        } else {
            renamed.len()
        };
        renamed.insert(
            at,
            Family {
                name: name.into(),
                help: short(&family.help),
                unit: short(&family.unit),
                kind: family.kind,
            },
        );
    }
}

/// Whether a block of `runs` holds metadata for a family that differs from what the new lines
/// declare. This can happen because a block keeps the families of lines that the body no longer
/// has.
///
/// Blocks that were sorted by object are left out: they share their families with others, so
/// copying their lines would not help.
pub(super) fn are_outdated(dialect: Dialect, runs: &[TextRun], new_lines: &NewLines) -> bool {
    let commented = (0..new_lines.len()).filter(|line| new_lines.comments(*line).contains(&b'#'));
    let of_line = |line| declared_by(dialect, [&*new_lines.prefix(line)].into_iter());
    let new = Vec::from_iter(commented.flat_map(of_line));
    if new.is_empty() {
        return false;
    }
    let new = AHashMap::from_iter(new.iter().map(|family| (&*family.name, family)));
    let pass = Some(next_id());
    runs.iter()
        .filter(|run| run.block.last_pass.replace(pass) != pass && run.derived.locations.is_empty())
        .flat_map(|run| &run.derived.blocks)
        .any(|block| {
            // For OTLP, a block may have two families of one name.
            let is_missing = |new: &Family| block.all_families().all(|family| family != new);
            block.all_families().any(|old| {
                new.get(&*old.name)
                    .is_some_and(|new| *new != old && is_missing(new))
            })
        })
}

/// The families in the comments of lines, each given by its text before the value.
pub(super) fn declared_by<'a>(
    dialect: Dialect,
    prefixes: impl Iterator<Item = &'a [u8]>,
) -> Vec<Family> {
    merge_families(dialect, prefixes).0
}

/// Also returns the names that have had two types. In OpenMetrics, Go declares a gauge `x` and a
/// counter `x_total` under the same name.
fn merge_families<'a>(
    dialect: Dialect,
    prefixes: impl Iterator<Item = &'a [u8]>,
) -> (Vec<Family>, BTreeSet<Box<str>>) {
    let mut families = Vec::<Family>::new();
    let mut shared_names = BTreeSet::new();
    // Linear search is too slow only for a body that has all its comments in one place. This map
    // handles that case.
    let mut later = AHashMap::<Box<str>, usize>::new();
    let mut family = |name: &str, set: &mut dyn FnMut(&mut Family)| {
        let found = later.get(name).copied().or_else(|| {
            let mut first = families.iter().take(SEARCHED_MAX);
            first.rposition(|family| *family.name == *name)
        });
        let index = found.unwrap_or_else(|| {
            if families.len() >= SEARCHED_MAX {
                later.insert(name.into(), families.len());
            }
            families.push(Family {
                name: name.into(),
                ..Default::default()
            });
            families.len() - 1
        });
        set(&mut families[index]);
    };
    for prefix in prefixes {
        for comment in exposition::comments(dialect, prefix) {
            match comment {
                Comment::Help(name, help) => family(&name, &mut |f| f.help = (*help).into()),
                Comment::Type(name, kind) => family(&name, &mut |f| {
                    if f.kind != kind && f.kind != FamilyKind::Unknown {
                        shared_names.insert(f.name.clone());
                    }
                    f.kind = kind;
                }),
                Comment::Unit(name, unit) => family(&name, &mut |f| f.unit = (*unit).into()),
            }
        }
    }
    (families, shared_names)
}
