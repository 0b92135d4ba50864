//! Chooses the proxy, if any, for a destination.
//!
//! Source of the rules: Go's golang.org/x/net/http/httpproxy, which Prometheus uses.

use crate::basic_auth::{basic, user_of};
use ringscrape_model::http_client::{ProxyConfig, Secret};
use ringscrape_model::networks::Network;
use std::net::IpAddr;
use std::sync::Arc;
use url::Url;

/// The protocol used to talk to a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ProxyKind {
    /// `http://`: requests carry an absolute URL; https destinations are tunnelled with CONNECT.
    Http,
    /// `https://`: an HTTP proxy that is reached over TLS, with the client's `tls_config`.
    Https,
    /// `socks5://` and `socks5h://`; with both the proxy resolves names.
    Socks5,
}

/// The address and credentials of a proxy.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Proxy {
    /// The protocol, taken from the URL's scheme.
    pub kind: ProxyKind,
    /// The host name or IP address. An IPv6 address is in brackets.
    pub host: String,
    /// The port of the URL, or the default of its scheme.
    pub port: u16,
    /// The user name and password from the proxy's URL.
    pub user: Option<(String, Secret)>,
    /// The headers of `proxy_connect_header`.
    pub connect_headers: Vec<(String, Secret)>,
}

impl Proxy {
    fn parse(text: &str, config: &ProxyConfig) -> Option<Self> {
        let url = match text.contains("://") {
            true => Url::parse(text).ok()?,
            false => Url::parse(&format!("http://{text}")).ok()?,
        };
        let (kind, port) = match url.scheme() {
            "http" => (ProxyKind::Http, 80),
            "https" => (ProxyKind::Https, 443),
            "socks5" | "socks5h" => (ProxyKind::Socks5, 1080),
            _ => return None,
        };
        Some(Self {
            kind,
            host: url.host_str()?.to_owned(),
            port: url.port().unwrap_or(port),
            user: user_of(&url),
            connect_headers: config.connect_headers.clone(),
        })
    }

    /// The value of `Proxy-Authorization`.
    pub fn authorization(&self) -> Option<Secret> {
        self.user
            .as_ref()
            .map(|(user, password)| basic(user, password.expose()))
    }

    /// Builds the CONNECT request for a tunnel to `authority`, which is `host:port`.
    pub fn connect_request(&self, authority: &str) -> Secret {
        const AUTHORIZATION: &str = "Proxy-Authorization";
        let mut fields = self.connect_headers.clone();
        if let Some(value) = self.authorization() {
            fields.retain(|(name, _)| !name.eq_ignore_ascii_case(AUTHORIZATION));
            fields.push((AUTHORIZATION.to_owned(), value));
        }
        let mut request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n");
        for (name, value) in &fields {
            request.extend([name, ": ", value.expose(), "\r\n"]);
        }
        Secret::new(request + "\r\n")
    }
}

/// The proxies of one client; the default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Proxies {
    http: Option<Arc<Proxy>>,
    https: Option<Arc<Proxy>>,
    /// The entries of `no_proxy`. If `None`, even loopback addresses go through the proxy.
    exceptions: Option<Vec<String>>,
}

impl Proxies {
    /// Parses the proxy settings. `variable` reads an environment variable, and is called only with
    /// `proxy_from_environment`.
    ///
    /// # Errors
    /// Fails if `proxy_url` or a proxy variable is not a valid proxy URL.
    pub fn new(
        config: &ProxyConfig,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let parse =
            |name: &str, text: Option<&str>| match text.map(|text| Proxy::parse(text, config)) {
                Some(None) => Err(format!("{name} must be a URL such as http://proxy:3128")),
                proxy => Ok(proxy.flatten().map(Arc::new)),
            };
        let entries = |list: &str| {
            list.split(',')
                .map(|entry| entry.trim().to_ascii_lowercase())
                .collect()
        };
        if !config.from_environment {
            let proxy = parse("`proxy_url`", config.url.as_ref().map(Secret::expose))?;
            return Ok(Self {
                http: proxy.clone(),
                https: proxy,
                exceptions: (!config.no_proxy.is_empty()).then(|| entries(&config.no_proxy)),
            });
        }
        let given = |name: &str| variable(name).filter(|value| !value.is_empty());
        let either = |name: &str| given(name).or_else(|| given(&name.to_ascii_lowercase()));
        Ok(Self {
            http: parse("HTTP_PROXY", either("HTTP_PROXY").as_deref())?,
            https: parse("HTTPS_PROXY", either("HTTPS_PROXY").as_deref())?,
            exceptions: Some(entries(&either("NO_PROXY").unwrap_or_default())),
        })
    }

    /// The proxy for a destination; an IPv6 `host` may be in brackets.
    pub fn choose(&self, is_https: bool, host: &str, port: u16) -> Option<&Arc<Proxy>> {
        let proxy = if is_https { &self.https } else { &self.http }.as_ref()?;
        let Some(exceptions) = &self.exceptions else {
            return Some(proxy);
        };
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        let address = host
            .parse()
            .ok()
            .map(|address: IpAddr| address.to_canonical());
        let is_direct = host == "localhost"
            || address.is_some_and(|address| address.is_loopback())
            || exceptions
                .iter()
                .any(|entry| matches(entry, &host, address, port));
        (!is_direct).then_some(proxy)
    }

    /// The proxy for a URL.
    pub fn for_url(&self, url: &Url) -> Option<&Arc<Proxy>> {
        self.choose(
            url.scheme() == "https",
            url.host_str()?,
            url.port_or_known_default()?,
        )
    }
}

/// Whether an entry of `no_proxy` covers a destination.
fn matches(entry: &str, host: &str, address: Option<IpAddr>, port: u16) -> bool {
    let name = match entry.rsplit_once(':') {
        _ if entry == "*" => return true,
        Some(_) if Network::parse(entry).is_some() => entry,
        Some((name, own)) if own.parse() == Ok(port) => name.trim_matches(['[', ']']),
        Some(_) => return false,
        None => entry,
    };
    if let Some(address) = address {
        return Network::parse(name).is_some_and(|network| network.contains(address));
    }
    let name = name
        .strip_prefix('*')
        .filter(|rest| rest.starts_with('.'))
        .unwrap_or(name);
    let before = host.strip_suffix(name).filter(|_| !name.is_empty());
    before.is_some_and(|before| name.starts_with('.') || before.is_empty() || before.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_is_read_as_in_go() {
        for (no_proxy, url, is_proxied) in [
            ("", "http://127.0.0.1/", true),
            ("x", "http://127.0.0.1/", false),
            ("x", "http://localhost/", false),
            ("x,", "http://a.test./", true),
            ("*", "http://a.test/", false),
            ("x, A.test", "http://a.test/", false),
            ("a.test", "http://b.a.test/", false),
            ("a.test", "http://ba.test/", true),
            (".a.test", "http://a.test/", true),
            ("*.a.test", "http://b.a.test/", false),
            ("a.test:443", "https://a.test/", false),
            ("a.test:443", "http://a.test/", true),
            ("10.0.0.0/8", "http://10.1.2.3/", false),
            ("10.1.2.3:81", "http://10.1.2.3/", true),
            ("2.3", "http://10.1.2.3/", true),
            ("fd00::1", "http://[fd00::1]/", false),
            ("[fd00::1]:80", "http://[fd00::1]/", false),
        ] {
            let config = ProxyConfig {
                url: Some(Secret::new("http://p")),
                no_proxy: no_proxy.to_owned(),
                ..Default::default()
            };
            let proxies = Proxies::new(&config, &|name| panic!("{name} was looked up")).unwrap();
            assert_eq!(
                proxies.for_url(&url.parse().unwrap()).is_some(),
                is_proxied,
                "{no_proxy} {url}"
            );
        }
    }

    #[test]
    fn the_environment_names_a_proxy_for_each_scheme() {
        let config = ProxyConfig {
            from_environment: true,
            connect_headers: vec![("X-A".to_owned(), Secret::new("b"))],
            ..Default::default()
        };
        let variable = |name: &str| match name {
            "https_proxy" => Some("u:p%40@p:3128".to_owned()),
            "NO_PROXY" => Some("near".to_owned()),
            _ => None,
        };
        let proxies = Proxies::new(&config, &variable).unwrap();
        assert_eq!(proxies.choose(false, "far", 80), None);
        assert_eq!(proxies.choose(true, "near", 443), None);
        assert_eq!(
            proxies
                .choose(true, "far", 443)
                .unwrap()
                .connect_request("far:443")
                .expose(),
            "CONNECT far:443 HTTP/1.1\r\nHost: far:443\r\nX-A: b\r\n\
             Proxy-Authorization: Basic dTpwQA==\r\n\r\n"
        );
    }
}
