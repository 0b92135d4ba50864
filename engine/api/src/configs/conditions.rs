//! Evaluates `If-Match` and `If-None-Match` for conditional reads and writes.
//!
//! A configuration's entity tag is its revision; the list's is the store's revision. Rules: RFC
//! 9110, 13.1.

use ringscrape_store::Condition;

/// The `If-Match` and `If-None-Match` headers of a request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Preconditions {
    if_match: Option<TagList>,
    if_none_match: Option<TagList>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum TagList {
    Any,
    Of(Vec<Tag>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Tag {
    is_weak: bool,
    text: String,
}

/// Formats a revision as an entity tag.
pub(super) fn tag(revision: u64) -> String {
    format!("\"{revision}\"")
}

impl Preconditions {
    /// Parses the two headers.
    ///
    /// # Errors
    /// A header is not a list of entity tags.
    pub(super) fn parse(
        if_match: Option<&[u8]>,
        if_none_match: Option<&[u8]>,
    ) -> Result<Self, String> {
        let parse_tag_list = |name: &str, field: Option<&[u8]>| {
            let Some(field) = field else { return Ok(None) };
            let text = str::from_utf8(field).ok();
            match text.and_then(list) {
                Some(parse_tag_list) => Ok(Some(parse_tag_list)),
                None => Err(format!(
                    "{name} must be * or a list of tags in double quotes, such as \"12\""
                )),
            }
        };
        Ok(Self {
            if_match: parse_tag_list("If-Match", if_match)?,
            if_none_match: parse_tag_list("If-None-Match", if_none_match)?,
        })
    }

    /// The condition under which the store may change a configuration that is now at revision
    /// `current`; `None` if the request's precondition already fails.
    pub(super) fn for_change(&self, current: Option<u64>) -> Option<Condition> {
        let as_now = current.map_or(Condition::Absent, Condition::Revision);
        let wanted = match &self.if_match {
            None => Condition::None,
            Some(TagList::Any) => Condition::Present,
            // One of the `If-Match` tags must name the current revision.
            Some(TagList::Of(tags)) => {
                let tag = tag(current?);
                let fits = tags
                    .iter()
                    .any(|other_tag| !other_tag.is_weak && other_tag.text == tag);
                fits.then_some(as_now)?
            }
        };
        match &self.if_none_match {
            None => Some(wanted),
            Some(TagList::Any) if wanted == Condition::None => Some(Condition::Absent),
            // The configuration cannot be required both to exist and not to exist.
            Some(TagList::Any) => None,
            Some(TagList::Of(_)) => {
                let is_named = current.is_some_and(|revision| self.is_cached_by_client(revision));
                (!is_named).then_some(as_now)
            }
        }
    }

    /// Whether `If-None-Match` covers `revision`.
    pub(super) fn is_cached_by_client(&self, revision: u64) -> bool {
        match &self.if_none_match {
            None => false,
            Some(TagList::Any) => true,
            Some(TagList::Of(tags)) => {
                let tag = tag(revision);
                tags.iter().any(|other_tag| other_tag.text == tag)
            }
        }
    }
}

fn list(text: &str) -> Option<TagList> {
    if text.trim() == "*" {
        return Some(TagList::Any);
    }
    // Splitting at commas is safe, because the entity tags that this API issues contain none.
    let tags = text.split(',').map(str::trim).filter(|tag| !tag.is_empty());
    let tags: Option<Vec<Tag>> = tags
        .map(|tag| {
            let (is_weak, quoted) = match tag.strip_prefix("W/") {
                Some(rest) => (true, rest),
                None => (false, tag),
            };
            let inner = quoted.strip_prefix('"')?.strip_suffix('"')?;
            (!inner.contains('"')).then(|| Tag {
                is_weak,
                text: quoted.to_owned(),
            })
        })
        .collect();
    tags.filter(|tags| !tags.is_empty()).map(TagList::Of)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tags(if_match: &str, if_none_match: &str) -> Preconditions {
        let field = |text: &'static str| (!text.is_empty()).then_some(text.as_bytes());
        let one = if_match.to_owned().leak();
        let other = if_none_match.to_owned().leak();
        Preconditions::parse(field(one), field(other)).unwrap()
    }

    #[test]
    fn conditions_of_changes() {
        use Condition::{Absent, None as Nothing, Present, Revision};
        for (if_match, if_none_match, current, wanted) in [
            ("", "", Some(3), Some(Nothing)),
            ("\"3\"", "", Some(3), Some(Revision(3))),
            ("\"2\", \"3\"", "", Some(3), Some(Revision(3))),
            ("\"2\"", "", Some(3), None),
            ("\"2\"", "", None, None),
            ("W/\"3\"", "", Some(3), None),
            ("*", "", Some(3), Some(Present)),
            ("", "*", None, Some(Absent)),
            ("", "*", Some(3), Some(Absent)),
            ("", "\"3\"", Some(3), None),
            ("", "W/\"3\"", Some(3), None),
            ("", "\"3\"", Some(4), Some(Revision(4))),
            ("", "\"3\"", None, Some(Absent)),
            ("*", "*", Some(3), None),
        ] {
            let have = tags(if_match, if_none_match).for_change(current);
            assert_eq!(have, wanted, "{if_match:?} {if_none_match:?} {current:?}");
        }
    }

    #[test]
    fn copies() {
        assert!(!tags("", "").is_cached_by_client(1));
        assert!(tags("", "*").is_cached_by_client(1));
        assert!(tags("", "\"2\", W/\"1\"").is_cached_by_client(1));
        assert!(!tags("", "\"2\"").is_cached_by_client(1));
    }

    #[test]
    fn what_is_no_tag_is_refused() {
        for wrong in ["3", "\"3", "3\"", "\"a\"b\"", ",", "w/\"3\"", "\u{e9}"] {
            let field = Some(wrong.as_bytes());
            assert!(Preconditions::parse(field, None).is_err(), "{wrong}");
            assert!(Preconditions::parse(None, field).is_err(), "{wrong}");
        }
        assert!(Preconditions::parse(Some(b"\"\xff\""), None).is_err());
    }
}
