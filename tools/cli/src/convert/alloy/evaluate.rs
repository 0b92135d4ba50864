//! Evaluates the attributes of all blocks, through the arguments and exports of modules.

use super::functions;
use super::modules::{self, Importer, Scope};
use super::syntax::{Block, Expression};
use super::value::{Component, Value};
use super::variables::{Variables, has_placeholder};
use std::path::{Path, PathBuf};

/// Bounds the recursion where arguments and exports refer to each other.
const DEPTH_MAX: usize = 200;
/// Bounds the time and memory of the whole evaluation. Each step is charged `STEP_BYTES` plus the
/// size of the text that it produces.
const BYTES_MAX: usize = 256 << 20;
const STEP_BYTES: usize = 64;
/// The blocks that define modules. Nothing is left of them once the modules are expanded.
const MODULE_BLOCKS: [&str; 3] = ["declare", "argument", "export"];

/// Reads a configuration, and returns its components with those of all modules that it uses.
pub(super) fn components(
    paths: &[PathBuf],
    repositories: &[PathBuf],
) -> Result<(Vec<Component>, Variables), String> {
    let importer = Importer {
        evaluate_constant: constant,
        repositories,
    };
    let scopes = modules::scopes(paths, importer)?;
    let mut evaluator = Evaluator::new(&scopes);
    let mut components = Vec::new();
    for (index, scope) in scopes.iter().enumerate() {
        for block in scope.blocks() {
            if MODULE_BLOCKS.contains(&block.name.as_str())
                || scope.child_scopes.contains_key(&block.id)
            {
                continue;
            }
            components.push(evaluator.component(block, index));
            if evaluator.bytes > BYTES_MAX {
                let place = &block.place;
                return Err(format!("{place}: the values grow beyond 256 MiB"));
            }
        }
    }
    Ok((components, evaluator.variables))
}

/// The text of an attribute, if it depends on no other block.
fn constant(block: &Block, name: &str, folder: &Path) -> Option<String> {
    let scopes = [Scope::empty(folder)];
    let mut evaluator = Evaluator::new(&scopes);
    let text = evaluator.value(block.attribute(name)?, 0).scalar().ok()?;
    // The text of a module would end up in the new file, with the values of its variables.
    let is_safe = name != "content" || !has_placeholder(&text);
    evaluator
        .variables
        .with_current_values(&text)
        .filter(|_| is_safe)
}

struct Evaluator<'a> {
    scopes: &'a [Scope],
    variables: Variables,
    depth: usize,
    bytes: usize,
}

impl<'a> Evaluator<'a> {
    fn new(scopes: &'a [Scope]) -> Self {
        Self {
            scopes,
            variables: Variables::default(),
            depth: 0,
            bytes: 0,
        }
    }

    fn component(&mut self, block: &Block, scope: usize) -> Component {
        let mut component = Component {
            name: block.name.clone(),
            label: block.label.clone(),
            id: format!("{}{}", self.scopes[scope].prefix, block.id),
            place: block.place.clone(),
            ..Component::default()
        };
        self.bytes += STEP_BYTES + component.id.len() + component.place.len();
        for (name, expression) in &block.attributes {
            component
                .attributes
                .push((name.clone(), self.value(expression, scope)));
        }
        for inner in &block.blocks {
            component.blocks.push(self.component(inner, scope));
        }
        component
    }

    fn value(&mut self, expression: &Expression, scope: usize) -> Value {
        if self.depth >= DEPTH_MAX || self.bytes > BYTES_MAX {
            return Value::Unknown("the value depends on itself".to_owned());
        }
        self.depth += 1;
        let value = self.evaluate(expression, scope);
        self.depth -= 1;
        self.bytes += STEP_BYTES;
        if let Ok(Value::Text(text)) = &value {
            self.bytes += text.len();
        }
        value.unwrap_or_else(Value::Unknown)
    }

    fn values(&mut self, expressions: &[Expression], scope: usize) -> Vec<Value> {
        Vec::from_iter(
            expressions
                .iter()
                .map(|expression| self.value(expression, scope)),
        )
    }

    fn evaluate(&mut self, expression: &Expression, scope: usize) -> Result<Value, String> {
        match expression {
            Expression::String(text) if has_placeholder(text) => {
                Err("it has a private-use character".to_owned())
            }
            Expression::String(text) => Ok(Value::Text(text.clone())),
            Expression::Literal(word) => Ok(match word.as_str() {
                "null" => Value::Null,
                "true" | "false" => Value::Bool(word == "true"),
                number => Value::Number(number.parse().or(Err("a number is malformed"))?),
            }),
            Expression::List(items) => Ok(Value::List(self.values(items, scope))),
            Expression::Object(fields) => {
                let fields = fields.iter().map(|(key, expression)| {
                    self.bytes += key.len();
                    (key.clone(), self.value(expression, scope))
                });
                Ok(Value::Object(fields.collect()))
            }
            Expression::Call(name, arguments) => {
                let arguments = self.values(arguments, scope);
                functions::call(name, arguments, &mut self.variables)
            }
            Expression::Operation(operands, operators) => {
                functions::apply_operators(self.values(operands, scope), operators)
            }
            Expression::Negation(sign, operand) => match (*sign, self.value(operand, scope)) {
                ("-", Value::Number(number)) => Ok(Value::Number(-number)),
                ("!", Value::Bool(flag)) => Ok(Value::Bool(!flag)),
                _ => Err(format!("the operand of `{sign}` is not known")),
            },
            Expression::Access(value, keys) => {
                let value = self.value(value, scope);
                let keys = self.values(keys, scope);
                self.access(value, keys)
            }
            Expression::Reference(name) => {
                let parts: Vec<&str> = name.split('.').collect();
                let (value, fields) = self.reference(&parts, scope)?;
                let keys = parts[fields..].iter().map(|key| Value::Text((*key).into()));
                self.access(value, keys.collect())
            }
        }
    }

    fn access(&mut self, value: Value, keys: Vec<Value>) -> Result<Value, String> {
        let variables = &mut self.variables;
        keys.iter()
            .try_fold(value, |value, key| functions::index(value, key, variables))
    }

    /// Resolves the leading parts of a dotted name. Returns their value and how many parts were
    /// used.
    fn reference(&mut self, parts: &[&str], index: usize) -> Result<(Value, usize), String> {
        let scope = &self.scopes[index];
        let text = |text: &str, used| Ok((Value::Text(text.to_owned()), used));
        match parts {
            ["constants", "hostname"] => {
                return text(&self.variables.add_environment("HOSTNAME")?, 2);
            }
            ["constants", "os"] => return text("linux", 2),
            ["constants", "arch"] => return text(go_architecture(), 2),
            ["module_path"] => return text(&scope.folder().to_string_lossy(), 1),
            _ => {}
        }
        // A component's name has at most four parts, followed by its label.
        let mut lengths = 1..parts.len().min(6);
        let found =
            lengths.find_map(|length| Some((scope.block(&parts[..length].join("."))?, length)));
        let (block, length) =
            found.ok_or_else(|| format!("{} is not in these files", parts.join(".")))?;
        let export = parts[length];
        let value = if block.name == "argument" {
            let user = scope.caller.as_ref();
            let given =
                user.and_then(|(outer, user)| Some((user.attribute(&block.label)?, *outer)));
            match given.or(block.attribute("default").map(|default| (default, index))) {
                Some((expression, scope)) => self.value(expression, scope),
                None if user.is_some() => Value::Null,
                None => return Err("the file is a module: convert the one that uses it".to_owned()),
            }
        } else if let Some(&inner) = scope.child_scopes.get(&block.id) {
            let exported = self.scopes[inner].block(&format!("export.{export}"));
            let expression = exported.and_then(|exported| exported.attribute("value"));
            let missing = || format!("{} exports no `{export}`", block.id);
            self.value(expression.ok_or_else(missing)?, inner)
        } else if block.name == "local.file" || block.name.starts_with("remote.") {
            Value::Text(self.external_variable(block, export, index)?)
        } else {
            Value::Export(format!("{}{}", scope.prefix, block.id))
        };
        Ok((value, length + 1))
    }

    /// Creates the variable that stands for a value which Alloy reads from a file or a secret
    /// store.
    fn external_variable(
        &mut self,
        block: &Block,
        export: &str,
        scope: usize,
    ) -> Result<String, String> {
        let mut text = |name| self.value(block.attribute(name)?, scope).scalar().ok();
        let file = text("filename").filter(|_| block.name == "local.file");
        let object = text("namespace").zip(text("name"));
        let origin = match (&file, object, block.name.as_str()) {
            (Some(file), ..) => format!("the content of {file}"),
            (_, Some((namespace, name)), "remote.kubernetes.secret") => {
                format!("the Secret {namespace}/{name}")
            }
            (_, Some((namespace, name)), "remote.kubernetes.configmap") => {
                format!("the ConfigMap {namespace}/{name}")
            }
            _ => format!("the {export} of {}{}", self.scopes[scope].prefix, block.id),
        };
        self.variables.add_external(&block.label, origin, file)
    }
}

fn go_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
