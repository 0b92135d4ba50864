//! Finds a series' family, and its role in that, among those that some blocks declare.

use ahash::AHashMap;
use ringscrape_base::prefetch::prefetch;
use ringscrape_wal::definition::{Block, Family, FamilyKind};

/// What a series gives to its point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// All of it. For a histogram, that is a native one.
    Value,
    Bucket,
    Quantile,
    Sum,
    Count,
    Created,
    /// It is one of several, but OTLP has no point for them, or its new name does not say which.
    Misfit,
}

impl Role {
    /// The label that has its bound.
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
    /// Those whose name one of another type has taken. They still have their endings.
    hidden: AHashMap<&'a str, &'a Family>,
}

impl<'a> Families<'a> {
    /// A block keeps the families of lines that its page no longer has, so the newest one counts.
    pub(crate) fn of(mut blocks: Vec<&'a Block>) -> Self {
        blocks.sort_unstable_by_key(|block| block.id);
        let all = blocks.iter().flat_map(|block| block.all_families());
        let mut by_name =
            AHashMap::with_capacity(all.clone().inspect(|own| prefetch(*own)).count());
        for family in all.clone() {
            prefetch(&*family.name);
            prefetch(&*family.help);
        }
        let mut hidden = AHashMap::new();
        for family in all {
            let older: Option<&Family> = by_name.insert(&*family.name, family);
            match older.filter(|own| own.kind != family.kind && own.kind != FamilyKind::Unknown) {
                // A HELP apart from its TYPE declares no type.
                Some(own) if family.kind == FamilyKind::Unknown => by_name.insert(&own.name, own),
                Some(own) => hidden.insert(&*own.name, own),
                None => None,
            };
        }
        Self { by_name, hidden }
    }

    /// Gives a name with two types that of the newest block that has such a series. Rules may have
    /// dropped the other family's series. `blocks` lists each with the names of its series.
    pub(crate) fn settle(
        &mut self,
        blocks: impl Iterator<Item = (&'a Block, impl Iterator<Item = &'a str>)>,
    ) {
        if self.hidden.is_empty() {
            return;
        }
        let all = blocks.flat_map(|(block, names)| names.map(move |name| (block, name)));
        let mut disputed = Vec::from_iter(all.filter(|(_, name)| self.hidden.contains_key(name)));
        disputed.sort_by_key(|(block, _)| block.id);
        for (block, name) in disputed {
            let is_it = |own: &&Family| *own.name == *name && own.kind != FamilyKind::Unknown;
            if let Some(own) = block.all_families().filter(is_it).last()
                && let Some(other) = self.by_name.insert(name, own)
                && other.kind != own.kind
            {
                self.hidden.insert(name, other);
            }
        }
    }

    /// The family of a series, its role in that, and the ending of its name that tells the role.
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
        let (stem, ending) = name.split_at(name.rfind('_')?);
        let with_role = |family: &'a Family| {
            let role = match (family.kind, ending) {
                (Counter, "_total") | (Info, "_info") => return Some((family, Role::Value, "")),
                (Histogram, "_bucket") => Role::Bucket,
                (Histogram | Summary, "_sum") => Role::Sum,
                (Histogram | Summary, "_count") => Role::Count,
                (Counter | Histogram | Summary, "_created") => Role::Created,
                (GaugeHistogram, "_bucket" | "_gsum" | "_gcount" | "_sum" | "_count") => {
                    Role::Misfit
                }
                _ => return None,
            };
            Some((family, role, ending))
        };
        with_role(self.by_name.get(stem)?).or_else(|| with_role(self.hidden.get(stem)?))
    }
}
