//! A set of sample line indices, stored as ranges so that consecutive lines take little memory.

/// Ascending ranges of line indices that do not touch.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LineSet(Box<[(u32, u32)]>);

impl LineSet {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, line: u32) -> bool {
        let next = self.0.partition_point(|&(_, to)| to <= line);
        self.0.get(next).is_some_and(|&(from, _)| from <= line)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}

/// The lines must ascend.
impl FromIterator<u32> for LineSet {
    fn from_iter<I: IntoIterator<Item = u32>>(lines: I) -> Self {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for line in lines {
            match ranges.last_mut() {
                Some((_, to)) if *to == line => *to += 1,
                _ => ranges.push((line, line + 1)),
            }
        }
        Self(ranges.into())
    }
}
