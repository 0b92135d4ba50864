//! Keeps the values of variables out of the identities of endpoints.
//!
//! An unnamed endpoint is shown in metrics, pages and logs by its URL with the query, where some
//! receivers expect a password. If a variable fills that query, the endpoint gets a name.

use super::Variables;
use crate::endpoint_identity::identity;
use crate::yaml::{Entry, Node, Value};

impl Variables {
    /// Generates a name for each endpoint below `node` whose URL has a variable in its query.
    pub(super) fn name_endpoints(&self, node: &mut Node) {
        match &mut node.value {
            Value::Null | Value::Text(_) => {}
            Value::List(items) => items.iter_mut().for_each(|item| self.name_endpoints(item)),
            Value::Map(entries) => {
                for entry in entries {
                    match (entry.key.as_str(), &mut entry.node.value) {
                        ("remote_write", Value::List(endpoints)) => {
                            endpoints.iter_mut().for_each(|node| self.name(node));
                        }
                        _ => self.name_endpoints(&mut entry.node),
                    }
                }
            }
        }
    }

    fn name(&self, endpoint: &mut Node) {
        let (Some(name), Value::Map(entries)) = (self.name_for(endpoint), &mut endpoint.value)
        else {
            return;
        };
        let at = endpoint.at;
        let value = Value::Text(name);
        entries.push(Entry {
            key: "name".to_owned(),
            key_at: at,
            node: Node { at, value },
        });
    }

    /// The endpoint's usual identity, with `xxxxx` for what variables have put into the query.
    fn name_for(&self, endpoint: &Node) -> Option<String> {
        let url = endpoint
            .child("url")
            .filter(|_| endpoint.child("name").is_none())?;
        let written = self.written_urls.get(&url.at)?;
        let (start, query) = text(url)?.split_once('?')?;
        let hide = |pair: &str| match pair.split_once('=') {
            _ if written.contains(pair) => pair.to_owned(),
            Some((key, _)) => format!("{key}=xxxxx"),
            None => "xxxxx".to_owned(),
        };
        let shown = Vec::from_iter(query.split('&').map(hide)).join("&");
        let mut headers = Vec::new();
        if let Some(Value::Map(entries)) = endpoint.child("headers").map(|all| &all.value) {
            let pair = |entry: &Entry| Some((entry.key.clone(), text(&entry.node)?.to_owned()));
            headers.extend(entries.iter().filter_map(pair));
        }
        (shown != query).then(|| identity(&format!("{start}?{shown}"), &headers))
    }
}

pub(super) fn text(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}
