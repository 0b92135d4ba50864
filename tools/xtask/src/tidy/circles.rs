//! Reports import cycles between sibling modules.
//!
//! The check follows paths that begin with `crate` or `super`, and the parent's re-exports. A
//! module may use items that its parent defines. Tests and deprecated aliases (`compat`) are
//! exempt.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, code_end, is_test_file};

/// The path of a module or item: the `src` folder of its crate, followed by module and item names.
type ModulePath<'a> = Vec<&'a str>;
type Imports<'a> = BTreeMap<ModulePath<'a>, BTreeSet<ModulePath<'a>>>;

pub(super) fn check(files: &[File]) -> Vec<String> {
    let modules: BTreeMap<ModulePath<'_>, Vec<ModulePath<'_>>> = files
        .iter()
        .filter_map(|file| {
            let module = module_of(&file.path)?;
            let named = named_paths(&module, &file.text);
            Some((module, named))
        })
        .collect();
    let mut imports = Imports::new();
    for (module, named) in &modules {
        for path in named {
            let shared = module.iter().zip(path).take_while(|(a, b)| a == b).count();
            let (Some(from), Some(to)) = (module.get(..=shared), path.get(..=shared)) else {
                continue;
            };
            let parent = &module[..shared];
            let exports = modules.get(parent).into_iter().flatten();
            let origins = exports
                .filter(|export| export.starts_with(parent) && export.last() == to.last())
                .filter_map(|export| export.get(..=shared));
            let sibling = [to]
                .into_iter()
                .chain(origins)
                .find(|to| modules.contains_key(*to));
            if let Some(to) = sibling.filter(|to| *to != from) {
                imports
                    .entry(from.to_vec())
                    .or_default()
                    .insert(to.to_vec());
            }
        }
    }
    let mut reported = BTreeSet::new();
    let circles = imports.keys().filter_map(|start| circle(&imports, start));
    circles
        .filter(|circle| reported.insert(circle.iter().copied().collect::<BTreeSet<_>>()))
        .map(|circle| {
            let names: Vec<&str> = circle
                .iter()
                .filter_map(|path| path.last().copied())
                .collect();
            format!(
                "{}: {}: this is an import cycle; move the items that these modules share to a \
                 separate module",
                circle[0].join("/"),
                names.join(" uses ")
            )
        })
        .collect()
}

/// The shortest chain of imports from `start` back to it.
fn circle<'a>(
    imports: &'a Imports<'a>,
    start: &'a ModulePath<'a>,
) -> Option<Vec<&'a ModulePath<'a>>> {
    let mut seen = BTreeSet::new();
    let mut chains = std::collections::VecDeque::from([vec![start]]);
    while let Some(chain) = chains.pop_front() {
        for next in imports.get(*chain.last()?).into_iter().flatten() {
            let longer = [&chain[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                chains.push_back(longer);
            }
        }
    }
    None
}

fn module_of(path: &str) -> Option<ModulePath<'_>> {
    let stem = path.strip_suffix(".rs").filter(|_| !is_test_file(path))?;
    if stem.ends_with("/compat") {
        return None;
    }
    let (folder, inside) = stem.split_at(stem.find("/src/")? + "/src".len());
    let names = inside
        .split('/')
        .filter(|name| !["", "lib", "main", "mod"].contains(name));
    Some([folder].into_iter().chain(names).collect())
}

/// Every path that the code refers to, made absolute. `a::{b, c}` yields two paths.
fn named_paths<'a>(module: &ModulePath<'a>, text: &'a str) -> Vec<ModulePath<'a>> {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    let code = text.lines().take(code_end(text));
    let code = code.filter(|line| !line.trim_start().starts_with("//"));
    let mut paths = Vec::new();
    let mut groups: Vec<ModulePath<'a>> = Vec::new();
    let mut path = module.clone();
    let mut is_qualified = false;
    for token in code.flat_map(|line| line.split_inclusive(move |c| !is_name(c))) {
        let name = token.trim_end_matches(|c| !is_name(c));
        match name {
            "" | "self" => {}
            "crate" => path.truncate(1),
            "super" => path.truncate((path.len() - 1).max(1)),
            _ => path.push(name),
        }
        match &token[name.len()..] {
            ":" => is_qualified |= name.is_empty(),
            "{" if is_qualified && name.is_empty() => groups.push(path.clone()),
            end => {
                if is_qualified && !name.is_empty() {
                    paths.push(path);
                }
                if end == "}" {
                    groups.pop();
                }
                path = groups.last().unwrap_or(module).clone();
                is_qualified = !groups.is_empty();
            }
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(files: &[(&str, &str)]) -> Vec<String> {
        let file = |(path, text): &(&str, &str)| File {
            path: format!("x/src/{path}"),
            text: (*text).to_owned(),
        };
        check(&files.iter().map(file).collect::<Vec<_>>())
    }

    #[test]
    fn a_circle_is_found_however_its_imports_are_written() {
        for import in [
            "use crate::a::A;",
            "use super::super::{\n    a::{self, B},\n    d,\n};",
            "fn f(x: crate::a::A) {}",
            "use crate::A;",
        ] {
            let found = complaints(&[
                ("lib.rs", "pub use a::{A, B};"),
                ("a.rs", "use super::b::B;"),
                ("b/mod.rs", "mod c;"),
                ("b/c.rs", import),
            ]);
            assert_eq!(found.len(), 1, "{import}");
            assert!(found[0].starts_with("x/src/a: a uses b uses a: "));
        }
    }

    #[test]
    fn comments_tests_and_the_parent_make_no_circle() {
        let b = "// crate::a\nuse crate::Own;\n#[cfg(test)]\nmod tests {\nuse crate::a::A;";
        let files = [
            ("lib.rs", "use a::A; struct Own;"),
            ("a.rs", "use crate::b::B;"),
            ("b.rs", b),
        ];
        assert_eq!(complaints(&files), [""; 0]);
    }
}
