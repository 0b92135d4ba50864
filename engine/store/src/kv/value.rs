//! Encodes a configuration as the value of its key, and decodes it.
//!
//! Values are written as `{"text": ..., "origin": ...}`. Plain or gzipped YAML, as Grafana Agent
//! stores it, is read too.

use crate::{Origin, StoredConfig};
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::sync::Arc;

/// The maximum size of a configuration after decompression.
const TEXT_BYTES_MAX: u64 = 16 << 20;
const GZIP: [u8; 2] = [0x1f, 0x8b];

/// The JSON object in which a configuration's text and origin are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Envelope {
    pub(super) text: Arc<str>,
    #[serde(default)]
    origin: Origin,
}

impl Envelope {
    pub(super) fn new(text: &Arc<str>, origin: &Origin) -> Self {
        Self {
            text: text.clone(),
            origin: origin.clone(),
        }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// Decodes a value. If it is unreadable, returns an invalid configuration whose text is the error
/// message.
pub(super) fn read(name: &str, value: &[u8], revision: u64) -> StoredConfig {
    let envelope = match value.first() {
        Some(b'{') => serde_json::from_slice::<Envelope>(value).ok(),
        _ => None,
    };
    let (text, origin) = match envelope {
        Some(Envelope { text, origin }) => (text, origin),
        None => (read_text(value).into(), Origin::default()),
    };
    StoredConfig {
        name: name.into(),
        text,
        revision,
        origin,
    }
}

fn read_text(value: &[u8]) -> String {
    let mut bytes = Vec::new();
    if value.starts_with(&GZIP) {
        let decoder = flate2::read::MultiGzDecoder::new(value);
        if let Err(error) = decoder.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes) {
            return format!("unreadable: gzip ({error})");
        }
        if bytes.len() as u64 > TEXT_BYTES_MAX {
            return format!("unreadable: more than {TEXT_BYTES_MAX} bytes when decompressed");
        }
    } else {
        bytes.extend(value);
    }
    String::from_utf8(bytes).unwrap_or_else(|_| "unreadable: not UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    const YAML: &str = "scrape_configs:\n- job_name: \"a\"\n";

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn values_of_all_kinds_are_read() {
        let origin = Origin {
            managed_by: "sync".to_owned(),
            changed_by: "token".to_owned(),
            changed_ms: -5,
        };
        let own = Envelope::new(&YAML.into(), &origin).to_bytes();
        let config = read("a", &own, 7);
        assert_eq!((&*config.text, &config.origin), (YAML, &origin));
        assert_eq!((&*config.name, config.revision), ("a", 7));
        assert_eq!(&*read("a", YAML.as_bytes(), 7).text, YAML);
        assert_eq!(&*read("a", &gzip(YAML.as_bytes()), 7).text, YAML);
        let flow = "{scrape_configs: []}";
        assert_eq!(&*read("a", flow.as_bytes(), 7).text, flow);
        assert_eq!(read("a", flow.as_bytes(), 7).origin, Origin::default());
    }

    #[test]
    fn what_cannot_be_read_says_so() {
        let bomb = gzip(&vec![b'a'; TEXT_BYTES_MAX as usize + 1]);
        let torn = &gzip(YAML.as_bytes())[..20];
        for value in [&bomb[..], torn, b"\xff\xfe", &gzip(b"\xff")] {
            let text = read("a", value, 7).text;
            assert!(text.starts_with("unreadable: "), "{text}");
        }
    }
}
