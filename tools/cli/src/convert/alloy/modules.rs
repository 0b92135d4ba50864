//! Reads Alloy's files and folders, and finds each use of a module that they declare or import.
//!
//! Source: <https://grafana.com/docs/alloy/latest/get-started/modules/>.

use super::syntax::{self, Block};
use crate::convert::read_file;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Bounds the nesting of modules, which may use or import themselves.
const DEPTH_MAX: usize = 20;
const SCOPES_MAX: usize = 10_000;

/// Blocks that were written together: the top level, an imported module, or a `declare`.
pub(super) struct ModuleBody {
    blocks: Vec<Rc<Block>>,
    /// The value of `module_path`.
    folder: PathBuf,
    /// Where to look for the modules that this body does not declare or import itself.
    outer: Option<Rc<ModuleBody>>,
}

/// The top level, or one use of a module.
pub(super) struct Scope {
    body: Rc<ModuleBody>,
    by_id: BTreeMap<String, Rc<Block>>,
    /// The prefix of the IDs of this scope's components.
    pub(super) prefix: String,
    /// The index of the scope that uses the module, and the block with the arguments.
    pub(super) caller: Option<(usize, Rc<Block>)>,
    /// The scopes of the modules that this one uses, by the ID of the using block.
    pub(super) child_scopes: BTreeMap<String, usize>,
}

/// What is needed to resolve an `import` block.
#[derive(Clone, Copy)]
pub(super) struct Importer<'a> {
    /// Evaluates the attribute with this name, given the folder of its file.
    pub(super) evaluate_constant: fn(&Block, &str, &Path) -> Option<String>,
    /// The user's clones of the repositories of `import.git`.
    pub(super) repositories: &'a [PathBuf],
}

impl Scope {
    fn new(
        body: Rc<ModuleBody>,
        prefix: String,
        user: Option<(usize, Rc<Block>)>,
    ) -> Result<Self, String> {
        let mut by_id = BTreeMap::new();
        for block in &body.blocks {
            if by_id.insert(block.id.clone(), block.clone()).is_some() {
                return Err(format!("{}: it is defined twice", block.place));
            }
        }
        Ok(Self {
            body,
            by_id,
            prefix,
            caller: user,
            child_scopes: BTreeMap::new(),
        })
    }

    /// A scope without blocks.
    pub(super) fn empty(folder: &Path) -> Self {
        Self {
            body: ModuleBody::new(Vec::new(), folder, None),
            by_id: BTreeMap::new(),
            prefix: String::new(),
            caller: None,
            child_scopes: BTreeMap::new(),
        }
    }

    pub(super) fn blocks(&self) -> &[Rc<Block>] {
        &self.body.blocks
    }

    pub(super) fn block(&self, id: &str) -> Option<&Block> {
        self.by_id.get(id).map(|block| &**block)
    }

    pub(super) fn folder(&self) -> &Path {
        &self.body.folder
    }
}

impl ModuleBody {
    fn new(blocks: Vec<Rc<Block>>, folder: &Path, outer: Option<Rc<Self>>) -> Rc<Self> {
        Rc::new(Self {
            blocks,
            folder: folder.to_owned(),
            outer,
        })
    }

    /// Reads files, and the `*.alloy` files directly in folders.
    fn read(paths: &[PathBuf]) -> Result<Rc<Self>, String> {
        let mut blocks = Vec::new();
        for path in paths {
            for file in files_of(path)? {
                blocks.extend(syntax::parse(&file.to_string_lossy(), &read_file(&file)?)?);
            }
        }
        let first = paths.first().map_or(Path::new(""), PathBuf::as_path);
        let folder = first.parent().filter(|_| !first.is_dir()).unwrap_or(first);
        Ok(Self::new(blocks, folder, None))
    }

    /// The body of the module `name` that this body itself declares.
    fn declared_module(self: &Rc<Self>, name: &str) -> Option<Rc<Self>> {
        let mut blocks = self.blocks.iter();
        let declare = blocks.find(|block| block.name == "declare" && block.label == name)?;
        let blocks = declare.blocks.clone();
        let outer = Some(self.clone());
        Some(Self::new(blocks, &self.folder, outer))
    }

    /// The body of the module that a block named `name` uses, if it uses one that can be read.
    fn module(self: &Rc<Self>, name: &str, importer: Importer) -> Result<Option<Rc<Self>>, String> {
        let (namespace, inner) = name.split_once('.').unwrap_or_default();
        for body in std::iter::successors(Some(self), |body| body.outer.as_ref()) {
            if let Some(declared_module) = body.declared_module(name) {
                return Ok(Some(declared_module));
            }
            let mut imports = body
                .blocks
                .iter()
                .filter(|block| block.name.starts_with("import."));
            if let Some(import) = imports.find(|import| import.label == namespace) {
                let imported_module = body.imported_module(import, importer)?;
                return Ok(imported_module.and_then(|body| body.declared_module(inner)));
            }
        }
        Ok(None)
    }

    fn imported_module(
        &self,
        import: &Block,
        importer: Importer,
    ) -> Result<Option<Rc<Self>>, String> {
        let text = |name| (importer.evaluate_constant)(import, name, &self.folder);
        if let Some(content) = text("content").filter(|_| import.name == "import.string") {
            let blocks = syntax::parse(&import.place, &content)?;
            return Ok(Some(Self::new(blocks, &self.folder, None)));
        }
        let paths = match (import.name.as_str(), text("filename").or(text("path"))) {
            // Alloy's working directory is often the folder of its configuration.
            ("import.file", Some(path)) => vec![PathBuf::from(&path), self.folder.join(&path)],
            ("import.git", Some(path)) => {
                let clones = importer.repositories.iter();
                Vec::from_iter(clones.map(|clone| clone.join(path.trim_start_matches('/'))))
            }
            _ => Vec::new(),
        };
        let path = paths.into_iter().find(|path| path.exists());
        path.map(|path| Self::read(&[path])).transpose()
    }
}

fn files_of(path: &Path) -> Result<BTreeSet<PathBuf>, String> {
    if !path.is_dir() {
        return Ok(BTreeSet::from([path.to_owned()]));
    }
    let unreadable = |error| format!("cannot read {}: {error}", path.display());
    let mut files = BTreeSet::new();
    for entry in path.read_dir().map_err(unreadable)? {
        files.insert(entry.map_err(unreadable)?.path());
    }
    // `.river` is the ending of Grafana Agent's Flow mode.
    let is_wanted = |ending: &std::ffi::OsStr| ending == "alloy" || ending == "river";
    files.retain(|file| file.extension().is_some_and(is_wanted) && !file.is_dir());
    match files.is_empty() {
        true => Err(format!("{} has no *.alloy file", path.display())),
        false => Ok(files),
    }
}

/// Reads a configuration. The first scope is its top level.
pub(super) fn scopes(paths: &[PathBuf], importer: Importer) -> Result<Vec<Scope>, String> {
    let mut scopes = vec![Scope::new(ModuleBody::read(paths)?, String::new(), None)?];
    let mut index = 0;
    while let Some(scope) = scopes.get(index) {
        let body = scope.body.clone();
        let prefix = scope.prefix.clone();
        for block in &body.blocks {
            let Some(module) = body.module(&block.name, importer)? else {
                continue;
            };
            if prefix.matches('/').count() >= DEPTH_MAX || scopes.len() >= SCOPES_MAX {
                return Err(format!(
                    "{}: modules are nested more than {DEPTH_MAX} deep or used more than \
                     {SCOPES_MAX} times; does one use itself?",
                    block.place
                ));
            }
            let prefix = format!("{prefix}{}/", block.id);
            let next = scopes.len();
            scopes[index].child_scopes.insert(block.id.clone(), next);
            scopes.push(Scope::new(module, prefix, Some((index, block.clone())))?);
        }
        index += 1;
    }
    Ok(scopes)
}
