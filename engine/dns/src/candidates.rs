//! Turns a name into the fully qualified names to try, by the `search` and `ndots` settings.

/// The fully qualified names to try, in order.
pub(crate) fn candidates(resolver: &resolv_conf::Config, name: &str) -> Vec<String> {
    if name.ends_with('.') {
        return vec![name.to_owned()];
    }
    let domains = resolver
        .get_last_search_or_domain()
        .map(|domain| domain.trim_matches('.'));
    let mut names: Vec<String> = domains
        .filter(|domain| !domain.is_empty())
        .map(|domain| format!("{name}.{domain}."))
        .collect();
    let is_first = name.matches('.').count() >= resolver.ndots as usize;
    names.insert(if is_first { 0 } else { names.len() }, format!("{name}."));
    names
}

/// Returns the fully qualified names to try for an SRV lookup: those of [`candidates`], then `name`
/// with the host's own domain appended.
pub(crate) fn service_candidates(resolver: &resolv_conf::Config, name: &str) -> Vec<String> {
    let mut names = candidates(resolver, name);
    let domain = resolver
        .get_system_domain()
        .filter(|_| !name.ends_with('.'));
    let own = domain.map(|domain| format!("{name}.{}.", domain.trim_matches('.')));
    names.extend(own.filter(|candidate| !names.contains(candidate)));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_domains_come_first_for_names_with_few_dots() {
        let resolver = resolv_conf::Config::parse("search x y.\noptions ndots:2").unwrap();
        assert_eq!(candidates(&resolver, "a.b"), ["a.b.x.", "a.b.y.", "a.b."]);
        assert_eq!(
            candidates(&resolver, "a.b.c"),
            ["a.b.c.", "a.b.c.x.", "a.b.c.y."]
        );
        assert_eq!(candidates(&resolver, "a."), ["a."]);
    }

    #[test]
    fn services_are_also_searched_in_the_own_domain() {
        let resolver = resolv_conf::Config::parse("domain own\nsearch x").unwrap();
        assert_eq!(service_candidates(&resolver, "a"), ["a.x.", "a.", "a.own."]);
        assert_eq!(service_candidates(&resolver, "a."), ["a."]);
    }
}
