//! The form in which a running engine keeps a target: a third of the size of a [`Target`], because
//! what most targets of a job have in common is stored once.

use crate::packed_url::PackedUrl;
use crate::{Discovered, Histograms, Object, Target, TargetUrl, url};
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{PlacementKey, Slots, TargetKey};
use ringscrape_config::{ScrapeConfig, ScrapeRules};
use ringscrape_model::labels::Labels;
use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The most different settings that a job's targets share. Further ones are stored per target.
const SHARED_SETTINGS_MAX: usize = 64;

/// A target in compact form. It has the fields of [`Target`], with the URL packed, and dereferences
/// to the settings that it shares with other targets.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
// The fields that the web pages read for every target come first, so that they span few cache
// lines.
#[repr(C)]
pub struct CompactTarget {
    pub key: TargetKey,
    pub placement_key: PlacementKey,
    packed_url: PackedUrl,
    settings: Arc<TargetSettings>,
    pub common_key: TargetKey,
    pub labels: Labels,
    origin: Origin,
}

// With the counts of its `Arc` and the allocator's header, a target takes 128 bytes.
const _: () = assert!(size_of::<CompactTarget>() <= 104);

/// The fields of a [`Target`] that are equal for most targets of a job.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub struct TargetSettings {
    pub job: JobId,
    pub zone_name: Box<str>,
    pub scrape_config: Arc<ScrapeConfig>,
    /// Empty if the target's `scrape_url` implies it; see [`CompactTarget::url_parts`].
    pub url: TargetUrl,
    pub histograms: Histograms,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    pub blocked: Option<String>,
}

/// A [`Discovered`] that needs no allocation of its own.
#[derive(Clone)]
enum Origin {
    Listed { own: Labels, group: Labels },
    Object(Arc<dyn Object>, usize),
}

impl PartialEq for Origin {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Listed { own, group }, Self::Listed { own: a, group: b }) => {
                (own, group) == (a, b)
            }
            (Self::Object(a, i), Self::Object(b, j)) => Arc::ptr_eq(a, b) && i == j,
            _ => false,
        }
    }
}

impl std::fmt::Debug for Origin {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.discovered().fmt(formatter)
    }
}

impl Origin {
    fn discovered(&self) -> Discovered {
        match self {
            Self::Listed { own, group } => Discovered::of_group(own, group),
            Self::Object(object, index) => Discovered::of_object(object, *index),
        }
    }
}

impl std::ops::Deref for CompactTarget {
    type Target = TargetSettings;

    fn deref(&self) -> &TargetSettings {
        &self.settings
    }
}

impl From<&Target> for CompactTarget {
    fn from(target: &Target) -> Self {
        Self::new(target.clone(), Arc::new)
    }
}

impl CompactTarget {
    pub(crate) fn new(
        target: Target,
        share: impl FnOnce(TargetSettings) -> Arc<TargetSettings>,
    ) -> Self {
        let Discovered { own, group, object } = target.discovered;
        let is_implied = target.url.is_implied_by(&target.scrape_url);
        Self {
            key: target.key,
            common_key: target.common_key,
            placement_key: target.spot,
            labels: target.labels,
            packed_url: PackedUrl::new(target.scrape_url, &target.scrape_config.metrics_path),
            origin: match object {
                None => Origin::Listed { own, group },
                Some(of) => Origin::Object(of.object.clone(), of.index),
            },
            settings: share(TargetSettings {
                job: target.job,
                zone_name: target.zone_name,
                scrape_config: target.scrape_config,
                url: match is_implied {
                    true => TargetUrl::BLANK,
                    false => target.url,
                },
                histograms: target.histograms,
                interval_ms: target.interval_ms,
                timeout_ms: target.timeout_ms,
                blocked: target.blocked,
            }),
        }
    }

    /// The same target with other job settings, which must relabel it in the same way.
    pub(crate) fn with_config(
        &self,
        config: &Arc<ScrapeConfig>,
        sharing: &mut SettingsInterner,
    ) -> Self {
        // The packed URL omits the path, so the path must not change.
        debug_assert_eq!(config.metrics_path, self.scrape_config.metrics_path);
        let settings = TargetSettings {
            scrape_config: config.clone(),
            ..TargetSettings::clone(self)
        };
        Self {
            settings: sharing.intern(settings),
            ..self.clone()
        }
    }

    /// The target in full. Its `url` is empty if `scrape_url` implies it.
    pub fn to_target(&self) -> Target {
        Target {
            key: self.key,
            common_key: self.common_key,
            job: self.job,
            spot: self.placement_key,
            zone_name: self.zone_name.clone(),
            scrape_config: self.scrape_config.clone(),
            labels: self.labels.clone(),
            discovered: self.discovered(),
            url: self.url.clone(),
            scrape_url: self.scrape_url(),
            histograms: self.histograms,
            interval_ms: self.interval_ms,
            timeout_ms: self.timeout_ms,
            blocked: self.blocked.clone(),
        }
    }

    /// Like [`CompactTarget::to_target`], but always with the parts of the URL.
    pub(crate) fn to_target_with_url(&self) -> Arc<Target> {
        Arc::new(Target {
            url: self.url_parts().into_owned(),
            ..self.to_target()
        })
    }

    /// The target as discovery gave it.
    pub fn discovered(&self) -> Discovered {
        self.origin.discovered()
    }

    /// The target's index among those of its discovered object, or 0 if it comes from a plain list.
    pub(crate) fn index_in_object(&self) -> usize {
        match self.origin {
            Origin::Listed { .. } => 0,
            Origin::Object(_, index) => index,
        }
    }

    /// The job's scrape rules, with the overrides from this target's labels.
    pub fn rules(&self) -> Arc<ScrapeRules> {
        self.histograms.apply(&self.scrape_config.rules)
    }

    /// The target's scrape schedule.
    pub fn slots(&self) -> Slots {
        let config = &self.scrape_config;
        let replica = self.placement_key.replica;
        let key = crate::phase_key(config, self.key, self.common_key);
        crate::slots(config, key, self.interval_ms, replica)
    }

    /// How much earlier the target is scraped than it would be if its key included its URL: either
    /// 0 or one step of the grid of scrape times.
    pub fn lead_ms(&self) -> i64 {
        let config = &self.scrape_config;
        let replica = self.placement_key.replica;
        let by_url = crate::slots(config, self.common_key, self.interval_ms, replica);
        let own_ms = self.slots().phase_ms();
        by_url.next_ms(own_ms) - own_ms
    }

    /// The URL as Prometheus shows it.
    pub fn scrape_url(&self) -> String {
        self.url_pieces().concat()
    }

    /// [`CompactTarget::scrape_url`] without an allocation: the scheme with its two slashes, the
    /// address, and the rest.
    pub fn url_pieces(&self) -> [&str; 3] {
        self.packed_url.pieces(&self.scrape_config.metrics_path)
    }

    /// Combines the `series_hash` of the job with the target's URL and its own settings. Like the
    /// job's hash, the result must be the same in all releases.
    #[doc(hidden)]
    pub fn series_hash(&self, of_job: u64) -> u64 {
        let [scheme, address, rest] = self.url_pieces().map(str::as_bytes);
        let socket = self.url.unix_socket.as_deref();
        let socket = socket.map_or(&[][..], |path| path.as_os_str().as_encoded_bytes());
        let parts = [scheme, address, rest, socket, &self.histograms.to_bytes()];
        parts
            .iter()
            .fold(of_job, |hash, part| xxh3_64_with_seed(part, hash))
    }

    /// Whether `text` is the target's URL.
    pub fn has_url(&self, text: &str) -> bool {
        let mut pieces = self.url_pieces().into_iter();
        pieces.try_fold(text, str::strip_prefix) == Some("")
    }

    /// Compares the URLs of two targets as texts.
    #[inline]
    pub fn compare_urls(&self, other: &Self) -> Ordering {
        let paths = || [self, other].map(|target| &*target.scrape_config.metrics_path);
        self.packed_url.compare(&other.packed_url, paths)
    }

    /// Loads the key and the URL into the CPU's cache. Doing so for many targets in a row overlaps
    /// the cache misses. The result is meaningless.
    #[inline]
    pub fn prefetch(&self) -> u64 {
        self.key.0 ^ u64::from(self.packed_url.prefetch_byte())
    }

    /// The URL to scrape, in parts.
    pub fn url_parts(&self) -> Cow<'_, TargetUrl> {
        self.url.or_implied_by(&self.scrape_url())
    }

    /// Whether the target is scraped over TLS.
    pub fn is_https(&self) -> bool {
        self.url_pieces()[0] == "https://"
    }

    /// Whether the target's host is a loopback address, which means a different machine on each
    /// node.
    pub(crate) fn is_loopback(&self) -> bool {
        let host = match self.url.is_blank() {
            true => url::split_authority(self.url_pieces()[1]).0,
            false => &self.url.host,
        };
        match host.parse::<core::net::IpAddr>() {
            Ok(address) => address.is_loopback(),
            Err(_) => host == "localhost" || host.ends_with(".localhost"),
        }
    }

    /// Whether two targets with the same key are also equal in all that the key does not cover.
    pub fn is_same_as(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
            || self.is_equivalent(other)
                && (Arc::ptr_eq(&self.scrape_config, &other.scrape_config)
                    || self.scrape_config == other.scrape_config)
    }

    /// Like [`CompactTarget::is_same_as`], but ignores the settings of their jobs.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        self.common_key == other.common_key
            && self.has_same_scrape_settings(other)
            && self.origin == other.origin
    }

    /// Whether two targets with the same URL and labels also got the same settings from their
    /// labels.
    pub(crate) fn has_same_scrape_settings(&self, other: &Self) -> bool {
        self.placement_key == other.placement_key && self.settings.are_equivalent(&other.settings)
    }
}

impl TargetSettings {
    /// Whether the settings that can be set by a target's labels are equal.
    fn are_equivalent(&self, other: &Self) -> bool {
        (self.interval_ms, self.timeout_ms) == (other.interval_ms, other.timeout_ms)
            && self.histograms == other.histograms
            && (&self.blocked, &self.zone_name) == (&other.blocked, &other.zone_name)
            && (self.url.is_blank() && other.url.is_blank() || self.url == other.url)
    }
}

/// Interns the settings of the targets of one [`ScrapeConfig`], so that equal ones are stored once.
/// Each thread has a clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct SettingsInterner {
    all: Arc<Mutex<Vec<Arc<TargetSettings>>>>,
    /// A copy of `all` that needs no lock.
    local_copy: Vec<Arc<TargetSettings>>,
}

impl SettingsInterner {
    pub(crate) fn intern(&mut self, settings: TargetSettings) -> Arc<TargetSettings> {
        let find = |among: &[Arc<TargetSettings>]| {
            among
                .iter()
                .find(|target_settings| target_settings.are_equivalent(&settings))
                .cloned()
        };
        if let Some(known) = find(&self.local_copy) {
            return known;
        }
        // Settings that name the target's host are of no use to others.
        if !settings.url.is_blank() || self.local_copy.len() >= SHARED_SETTINGS_MAX {
            return Arc::new(settings);
        }
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = find(&all).unwrap_or_else(|| {
            let fresh = Arc::new(settings);
            all.push(fresh.clone());
            fresh
        });
        self.local_copy.clone_from(&all);
        shared
    }
}
