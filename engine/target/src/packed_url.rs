//! Stores a target's URL. Most are an IP address and a port between a scheme and the job's
//! `metrics_path`, and those need no allocation.

use std::cmp::Ordering;

const SCHEMES: [&str; 2] = ["http://", "https://"];
/// Any IPv4 address with a port fits.
const ADDRESS_BYTES: usize = 22;

/// A URL. The short form omits the job's `metrics_path`, which all methods take as `path`.
#[derive(Debug, Clone)]
pub(crate) enum PackedUrl {
    /// The address is padded with slashes, so addresses compare as their URLs do.
    Short {
        is_https: bool,
        address: [u8; ADDRESS_BYTES],
    },
    Whole(Box<str>),
}

impl PackedUrl {
    pub(crate) fn new(url: String, path: &str) -> Self {
        let [scheme, given, rest] = split(&url);
        let mut address = [b'/'; ADDRESS_BYTES];
        match address.get_mut(..given.len()) {
            Some(start) if SCHEMES.contains(&scheme) && rest == path && !path.is_empty() => {
                start.copy_from_slice(given.as_bytes());
                let is_https = scheme == SCHEMES[1];
                Self::Short { is_https, address }
            }
            _ => Self::Whole(url.into()),
        }
    }

    /// The URL in three pieces: up to the address, the address, and from the next slash on.
    pub(crate) fn pieces<'a>(&'a self, path: &'a str) -> [&'a str; 3] {
        match self {
            Self::Short { is_https, address } => {
                let address = address.split(|byte| *byte == b'/').next();
                let address = str::from_utf8(address.unwrap_or_default());
                let address = address.expect("BUG: a packed address is not text");
                [SCHEMES[usize::from(*is_https)], address, path]
            }
            Self::Whole(url) => split(url),
        }
    }

    /// Compares the URLs as texts. `paths` is called only if it is needed.
    #[inline]
    pub(crate) fn compare<'a>(
        &'a self,
        other: &'a Self,
        paths: impl FnOnce() -> [&'a str; 2],
    ) -> Ordering {
        match (self, other) {
            (
                Self::Short { is_https, address },
                Self::Short {
                    is_https: other_is_https,
                    address: other_address,
                },
            ) => (is_https, as_numbers(address))
                .cmp(&(other_is_https, as_numbers(other_address)))
                .then_with(|| {
                    let [own, others] = paths();
                    own.cmp(others)
                }),
            (Self::Whole(own), Self::Whole(others)) => own.cmp(others),
            _ => {
                let [own, others] = paths();
                let bytes = |url: &'a Self, path| url.pieces(path).into_iter().flat_map(str::bytes);
                bytes(self, own).cmp(bytes(other, others))
            }
        }
    }

    /// A byte of the address, to bring it into the CPU's cache.
    pub(crate) fn prefetch_byte(&self) -> u8 {
        match self {
            Self::Short { address, .. } => address[ADDRESS_BYTES - 1],
            Self::Whole(url) => url.as_bytes().get(SCHEMES[0].len()).map_or(0, |byte| *byte),
        }
    }
}

/// The first 16 and the last 8 bytes of an address as numbers, which sort like the bytes but
/// compare faster.
#[inline]
fn as_numbers(address: &[u8; ADDRESS_BYTES]) -> (u128, u64) {
    let start = address.first_chunk().copied().unwrap_or_default();
    let end = address.last_chunk().copied().unwrap_or_default();
    (u128::from_be_bytes(start), u64::from_be_bytes(end))
}

fn split(url: &str) -> [&str; 3] {
    let slash_from = |start: usize| {
        let found = url.bytes().skip(start).position(|byte| byte == b'/');
        found.map_or(url.len(), |at| start + at)
    };
    let first = slash_from(0);
    let start = match url[first..].starts_with("//") {
        true => first + 2,
        false => 0,
    };
    let end = slash_from(start);
    [&url[..start], &url[start..end], &url[end..]]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_usual_urls_need_no_allocation() {
        let is_short = |url: &str| {
            let packed = PackedUrl::new(url.into(), "/actuator/prometheus");
            matches!(packed, PackedUrl::Short { .. })
        };
        assert!(is_short(
            "https://255.255.255.255:65535/actuator/prometheus"
        ));
        assert!(is_short("http://node-1/actuator/prometheus"));
        assert!(!is_short("http://node-1/actuator/prometheus?a=b"));
    }

    /// A URL and a job's path. Many have much in common.
    fn url() -> impl Strategy<Value = (String, String)> {
        let text = "(http://|https://|ftp://|//|)(a{14,20})?[.0é?]{0,3}(|/|/m|/m/n|m)";
        (text, "|/|/m|/m/n|m")
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        #[test]
        fn packed_urls_read_and_compare_as_their_texts((a, a_path) in url(), (b, b_path) in url()) {
            let x = PackedUrl::new(a.clone(), &a_path);
            let y = PackedUrl::new(b.clone(), &b_path);
            prop_assert_eq!(x.pieces(&a_path), split(&a));
            prop_assert_eq!(x.pieces(&a_path).concat(), &*a);
            prop_assert_eq!(x.compare(&y, || [&a_path, &b_path]), a.cmp(&b));
        }
    }
}
