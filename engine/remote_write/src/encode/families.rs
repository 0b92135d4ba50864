//! Finds a series' metric family, and its role in the family, among the families that some blocks
//! declare.

use ahash::AHashMap;
use ringscrape_base::prefetch::prefetch;
use ringscrape_wal::definition::{Block, Family, FamilyKind};

/// What a series contributes to its OTLP point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The whole value. In a histogram family, this is a native histogram.
    Value,
    Bucket,
    Quantile,
    Sum,
    Count,
    Created,
    /// A part of a family for which OTLP has no point type, or whose relabelled name no longer
    /// shows its role.
    Unsupported,
}

impl Role {
    /// The name of the label that holds the bucket's bound or the quantile.
    pub(crate) fn bound_name(self) -> Option<&'static str> {
        match self {
            Self::Bucket => Some("le"),
            Self::Quantile => Some("quantile"),
            _ => None,
        }
    }
}

/// The families of some blocks, by name.
#[derive(Default)]
pub(crate) struct Families<'a> {
    by_name: AHashMap<&'a str, &'a Family>,
    /// Families whose name was taken by a family of another type. Their suffixed series still
    /// belong to them.
    shadowed: AHashMap<&'a str, &'a Family>,
}

impl<'a> Families<'a> {
    /// Indexes the blocks' families. A block keeps families that its target no longer exposes, so
    /// the newest block wins.
    pub(crate) fn of(mut blocks: Vec<&'a Block>) -> Self {
        blocks.sort_unstable_by_key(|block| block.id);
        let all = blocks.iter().flat_map(|block| block.all_families());
        let mut by_name =
            AHashMap::with_capacity(all.clone().inspect(|family| prefetch(*family)).count());
        for family in all.clone() {
            prefetch(&*family.name);
            prefetch(&*family.help);
        }
        let mut shadowed = AHashMap::new();
        for family in all {
            let older: Option<&Family> = by_name.insert(&*family.name, family);
            match older.filter(|other_family| {
                other_family.kind != family.kind && other_family.kind != FamilyKind::Unknown
            }) {
                // A HELP line that is separate from its TYPE line declares no type, so keep the
                // typed family.
                Some(own) if family.kind == FamilyKind::Unknown => by_name.insert(&own.name, own),
                Some(own) => shadowed.insert(&*own.name, own),
                None => None,
            };
        }
        Self { by_name, shadowed }
    }

    /// Resolves each name that has two types in favour of the newest block that has such a series.
    /// Rules may have dropped the other family's series. `blocks` lists each block with the names
    /// of its series.
    pub(crate) fn resolve_conflicts(
        &mut self,
        blocks: impl Iterator<Item = (&'a Block, impl Iterator<Item = &'a str>)>,
    ) {
        if self.shadowed.is_empty() {
            return;
        }
        let all = blocks.flat_map(|(block, names)| names.map(move |name| (block, name)));
        let mut disputed = Vec::from_iter(all.filter(|(_, name)| self.shadowed.contains_key(name)));
        disputed.sort_by_key(|(block, _)| block.id);
        for (block, name) in disputed {
            let is_it =
                |family: &&Family| *family.name == *name && family.kind != FamilyKind::Unknown;
            if let Some(own) = block.all_families().filter(is_it).last()
                && let Some(other) = self.by_name.insert(name, own)
                && other.kind != own.kind
            {
                self.shadowed.insert(name, other);
            }
        }
    }

    /// The family of a series, its role in the family, and the suffix of its name that shows the
    /// role.
    pub(crate) fn find(&self, name: &'a str) -> Option<(&'a Family, Role, &'a str)> {
        let Some(&family) = self.by_name.get(name) else {
            return self.find_by_stem(name);
        };
        let whole = Some((family, Role::Value, ""));
        match family.kind {
            FamilyKind::Summary => Some((family, Role::Quantile, "")),
            FamilyKind::Unknown if name.ends_with("_total") => self.find_by_stem(name).or(whole),
            _ => whole,
        }
    }

    fn find_by_stem(&self, name: &'a str) -> Option<(&'a Family, Role, &'a str)> {
        use FamilyKind::{Counter, GaugeHistogram, Histogram, Info, Summary};
        let (stem, suffix) = name.split_at(name.rfind('_')?);
        let with_role = |family: &'a Family| {
            let role = match (family.kind, suffix) {
                (Counter, "_total") | (Info, "_info") => return Some((family, Role::Value, "")),
                (Histogram, "_bucket") => Role::Bucket,
                (Histogram | Summary, "_sum") => Role::Sum,
                (Histogram | Summary, "_count") => Role::Count,
                (Counter | Histogram | Summary, "_created") => Role::Created,
                (GaugeHistogram, "_bucket" | "_gsum" | "_gcount" | "_sum" | "_count") => {
                    Role::Unsupported
                }
                _ => return None,
            };
            Some((family, role, suffix))
        };
        with_role(self.by_name.get(stem)?).or_else(|| with_role(self.shadowed.get(stem)?))
    }
}
