//! Defines the values of Alloy's expressions, and components whose attributes are evaluated.

use crate::convert::tree::{Mapping, list, text};
use ringscrape_config::yaml::Node;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Null,
    Bool(bool),
    Number(f64),
    /// A string, which may contain placeholders of `Variables`.
    Text(String),
    List(Vec<Value>),
    Object(Vec<(String, Value)>),
    /// What the component with this ID exports, such as its targets or its receiver.
    Export(String),
    /// A value that only a running Alloy has, with the reason.
    Unknown(String),
}

/// A block with evaluated attributes. A module's blocks appear once for each use of the module.
#[derive(Default)]
pub(super) struct Component {
    pub(super) name: String,
    pub(super) label: String,
    /// Alloy's ID of the component, such as `module.label/prometheus.scrape.label`.
    pub(super) id: String,
    /// File, line and name, for messages.
    pub(super) place: String,
    pub(super) attributes: Vec<(String, Value)>,
    pub(super) blocks: Vec<Component>,
}

impl Component {
    pub(super) fn attribute(&self, name: &str) -> Option<&Value> {
        let found = self.attributes.iter().find(|(key, _)| key == name);
        Some(&found?.1).filter(|value| **value != Value::Null)
    }

    /// The IDs of the components that this one refers to.
    pub(super) fn references(&self) -> Vec<&str> {
        let mut ids = Vec::from_iter(self.blocks.iter().flat_map(Self::references));
        let mut open = Vec::from_iter(self.attributes.iter().map(|(_, value)| value));
        while let Some(value) = open.pop() {
            match value {
                Value::List(items) => open.extend(items),
                Value::Export(id) => ids.push(id),
                _ => {}
            }
        }
        ids
    }
}

impl Value {
    /// A string, number or boolean as text.
    pub(super) fn scalar(&self) -> Result<String, String> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::Number(number) => Ok(number.to_string()),
            Self::Bool(flag) => Ok(flag.to_string()),
            Self::Null => Ok(String::new()),
            Self::Export(id) => Err(format!("what {id} exports is only known at run time")),
            Self::Unknown(reason) => Err(reason.clone()),
            Self::List(_) | Self::Object(_) => Err("a string is expected".to_owned()),
        }
    }

    /// Whether it is null, or the zero value of its type.
    pub(super) fn is_zero(&self) -> bool {
        match self {
            Self::Null | Self::Bool(false) => true,
            Self::Number(number) => *number == 0.0,
            Self::Text(text) => text.is_empty(),
            Self::List(items) => items.is_empty(),
            Self::Object(fields) => fields.is_empty(),
            Self::Bool(true) | Self::Export(_) | Self::Unknown(_) => false,
        }
    }

    pub(super) fn to_node(&self) -> Result<Node, String> {
        match self {
            Self::List(items) => items
                .iter()
                .map(Self::to_node)
                .collect::<Result<_, _>>()
                .map(list),
            Self::Object(fields) => {
                let mut object = Mapping::default();
                for (key, value) in fields {
                    object.set(key, value.to_node()?);
                }
                Ok(object.into_node())
            }
            scalar => Ok(text(&scalar.scalar()?)),
        }
    }
}
