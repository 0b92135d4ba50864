//! Types for declaring the keys of a discovery kind and for accessing an entry's values.

use ringscrape_model::http_client::Secret;
use std::time::Duration;

/// The type of a key's value.
#[derive(Debug, Clone, Copy)]
pub enum Type {
    /// Any string.
    Text,
    /// A string that is never shown. Configurations submitted through the scraping service's API
    /// may give it as `${secret:NAME}`.
    Secret,
    /// An `http` or `https` URL.
    Url,
    /// A path, relative to the configuration's folder. Not allowed in configurations submitted
    /// through the scraping service's API.
    File,
    /// `true` or `false`.
    Flag,
    /// A whole number, 0 or more.
    Count,
    /// A whole number up to 65535.
    Port,
    /// A duration; 0 stands for the default.
    Duration,
    /// A string that must be one of the listed words.
    Choice(&'static [&'static str]),
    /// A string that must be one of the listed words, ignoring case. It is normalised to the listed
    /// spelling.
    ChoiceAnyCase(&'static [&'static str]),
    /// A list of strings.
    Texts,
    /// A mapping of names to strings.
    TextMap,
    /// A mapping with the listed keys.
    Map(&'static [Key]),
    /// A list of mappings, each with the listed keys. If the first key is `path`, an item may be
    /// just its value.
    List(&'static [Key]),
}

/// The declaration of one configuration key of a discovery kind.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The key as users write it.
    pub name: &'static str,
    /// The type of its value.
    pub holds: Type,
    /// The default as users would write it, empty for none, or [`REQUIRED`].
    pub default: &'static str,
    /// The key's description on the reference page.
    pub effect: &'static str,
    /// Whether configurations submitted through the scraping service's API may set the key.
    pub may_be_stored: bool,
}

/// The `default` of a key that must be set.
pub const REQUIRED: &str = "required";

/// Declares a key with its type and default.
pub const fn key(name: &'static str, holds: Type, default: &'static str) -> Key {
    let may_be_stored = !matches!(holds, Type::File);
    Key {
        name,
        holds,
        default,
        effect: "",
        may_be_stored,
    }
}

impl Key {
    /// Sets the description on the reference page.
    pub const fn doc(self, effect: &'static str) -> Self {
        Self { effect, ..self }
    }

    /// Forbids the key in configurations submitted through the scraping service's API.
    pub const fn not_stored(mut self) -> Self {
        self.may_be_stored = false;
        self
    }
}

/// Declares the key `refresh_interval`, for a kind of discovery that polls.
pub const fn refresh_interval(default: &'static str) -> Key {
    key("refresh_interval", Type::Duration, default).doc("Time between two refreshes.")
}

/// Declares the key `port`, for kinds of discovery whose API returns hosts without ports.
pub const fn port(default: &'static str) -> Key {
    key("port", Type::Port, default).doc("The port in `__address__`.")
}

/// The `filters` key that Docker and AWS discovery share.
pub const FILTERS: Key = key(
    "filters",
    Type::List(&[
        key("name", Type::Text, "").doc("The name of a filter of the API."),
        key("values", Type::Texts, "").doc("The values that the filter accepts."),
    ]),
    "",
)
.doc("Filters that the API applies.");

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Setting {
    Text(String),
    Secret(Secret),
    /// A URL. It is treated as a secret because it may contain a password.
    Url(Secret),
    File(String),
    /// A count, a port, milliseconds, or 1 for `true`.
    Number(u64),
    Texts(Vec<String>),
    TextMap(Vec<(String, String)>),
    /// The items of a list, or a single mapping.
    Nested(Vec<Settings>),
}

/// The values of one mapping, with defaults filled in. An absent key reads as empty, 0 or false.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Settings(
    /// The keys and their values, sorted by key. Keys with an empty value are left out.
    pub(crate) Vec<(&'static str, Setting)>,
);

impl Settings {
    fn get(&self, key: &str) -> Option<&Setting> {
        Some(&self.0.iter().find(|(name, _)| *name == key)?.1)
    }

    /// Whether the value is something other than empty, 0 or false.
    pub fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// The value of a key that holds a string, secret, URL, path or choice.
    pub fn text(&self, key: &str) -> &str {
        match self.get(key) {
            Some(Setting::Text(text) | Setting::File(text)) => text,
            Some(Setting::Secret(text) | Setting::Url(text)) => text.expose(),
            _ => "",
        }
    }

    /// The value of a key that holds a count or a port.
    pub fn count(&self, key: &str) -> u64 {
        match self.get(key) {
            Some(Setting::Number(number)) => *number,
            _ => 0,
        }
    }

    /// The value of a [`Type::Flag`].
    pub fn flag(&self, key: &str) -> bool {
        self.count(key) != 0
    }

    /// The value of `port`.
    pub fn port(&self) -> u64 {
        self.count("port")
    }

    /// The value of a [`Type::Duration`].
    pub fn duration(&self, key: &str) -> Duration {
        Duration::from_millis(self.count(key))
    }

    /// The items of a [`Type::Texts`].
    pub fn texts(&self, key: &str) -> &[String] {
        match self.get(key) {
            Some(Setting::Texts(texts)) => texts,
            _ => &[],
        }
    }

    /// The entries of a [`Type::TextMap`], sorted by name.
    pub fn text_map(&self, key: &str) -> &[(String, String)] {
        match self.get(key) {
            Some(Setting::TextMap(pairs)) => pairs,
            _ => &[],
        }
    }

    /// The items of a [`Type::List`].
    pub fn list(&self, key: &str) -> &[Settings] {
        match self.get(key) {
            Some(Setting::Nested(items)) => items,
            _ => &[],
        }
    }

    /// The values of a [`Type::Map`].
    pub fn map(&self, key: &str) -> &Settings {
        static NONE: Settings = Settings(Vec::new());
        self.list(key).first().unwrap_or(&NONE)
    }

    /// The values of all secret keys, which must be redacted from error messages.
    pub fn secrets(&self) -> Vec<&str> {
        let mut secrets = Vec::new();
        for (_, value) in &self.0 {
            if let Setting::Secret(secret) = value {
                secrets.push(secret.expose());
            }
        }
        secrets
    }

    /// The values of all keys of [`Type::Url`].
    pub fn urls(&self) -> Vec<&str> {
        let mut urls = Vec::new();
        for (_, value) in &self.0 {
            if let Setting::Url(url) = value {
                urls.push(url.expose());
            }
        }
        urls
    }
}
