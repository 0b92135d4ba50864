//! Parses the TLS and proxy settings of an HTTP client or of its `oauth2` block.

use super::{ClientReader, block, headers, keys};
use crate::section::{Fields, not_supported};
use ringscrape_model::http_client::{ProxyConfig, Secret, TlsConfig, TlsVersions};
use tokio_rustls::rustls::pki_types::ServerName;

const VERSIONS: [(u8, &str); 4] = [(10, "TLS10"), (11, "TLS11"), (12, "TLS12"), (13, "TLS13")];

impl ClientReader<'_> {
    pub(super) fn tls(self, client: &Fields<'_>) -> TlsConfig {
        let Some(fields) = block(client, &keys::TLS) else {
            return TlsConfig::default();
        };
        let cert = self.source(&fields, "cert_file");
        let key = self.source(&fields, "key_file");
        match (&cert, &key) {
            (Some(_), None) => {
                fields.refuse("key", "a client certificate needs `key` or `key_file`")
            }
            (None, Some(_)) => fields.refuse("cert", "a client key needs `cert` or `cert_file`"),
            _ => {}
        }
        let server_name = fields.non_empty("server_name");
        if let Some(name) = server_name.filter(|name| ServerName::try_from(*name).is_err()) {
            let message = format!(
                "`server_name`: {name:?} must be a host name or an address, without a port"
            );
            fields.refuse("server_name", message);
        }
        TlsConfig {
            ca: self.source(&fields, "ca_file"),
            identity: cert.zip(key),
            server_name: server_name.map(str::to_owned),
            insecure_skip_verify: fields.flag("insecure_skip_verify").unwrap_or(false),
            versions: versions(&fields),
        }
    }

    pub(super) fn proxy(self, fields: &Fields<'_>) -> ProxyConfig {
        let proxy = ProxyConfig {
            url: fields.non_empty("proxy_url").map(Secret::new),
            no_proxy: fields.text("no_proxy").unwrap_or_default().to_owned(),
            from_environment: fields.flag("proxy_from_environment").unwrap_or(false),
            connect_headers: headers::connect_headers(fields),
        };
        let refuse = |key: &str, why: &str| fields.refuse(key, format!("`{key}` {why}"));
        if let Some(url) = &proxy.url {
            let schemes = ["http", "https", "socks5", "socks5h"];
            if !url::Url::parse(url.expose())
                .is_ok_and(|url| url.has_host() && schemes.contains(&url.scheme()))
            {
                refuse(
                    "proxy_url",
                    "must be a URL that begins with http://, https://, socks5:// or socks5h://",
                );
            }
            if proxy.from_environment {
                refuse(
                    "proxy_from_environment",
                    "and `proxy_url` exclude each other",
                );
            }
        } else if !proxy.no_proxy.is_empty() {
            refuse(
                "no_proxy",
                "needs `proxy_url`; with `proxy_from_environment` set NO_PROXY",
            );
        }
        if proxy.from_environment {
            self.refuse_stored(
                fields,
                "proxy_from_environment",
                "do not see the node's environment: give `proxy_url`",
            );
        } else if proxy.url.is_none() && !proxy.connect_headers.is_empty() {
            refuse(
                "proxy_connect_header",
                "needs `proxy_url` or `proxy_from_environment`",
            );
        }
        proxy
    }
}

fn versions(fields: &Fields<'_>) -> TlsVersions {
    let min = fields.choice("min_version", &VERSIONS).unwrap_or(0);
    let max = fields.choice("max_version", &VERSIONS).unwrap_or(13);
    if max < min {
        fields.refuse("max_version", "`max_version` is below `min_version`");
    } else if max < 12 {
        fields.refuse(
            "max_version",
            not_supported(&format!("`max_version: TLS{max}`")),
        );
    }
    match (min, max) {
        (13, _) => TlsVersions::Tls13,
        (_, 12) => TlsVersions::Tls12,
        _ => TlsVersions::Both,
    }
}
