//! Caches a token or temporary keys, and renews them before they expire.

use crate::Pending;
use crate::cache::Cache;
use ringscrape_model::http_client::Secret;
use std::time::Duration;
use tokio::time::Instant;

/// The time limit for all requests of one fetch.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// A value is renewed this long before it expires, but not in the first half of its lifetime.
const RENEWAL_MARGIN: Duration = Duration::from_secs(5 * 60);
/// Longer lifetimes are capped at this.
const LIFE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The shortest delay between two fetches. It doubles with each failure, up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// The bounds of the delay between renewals caused by scrapes that got status 401. A delay is
/// needed because one target may reject every token.
const UNAUTHORIZED_DELAY_MIN: Duration = Duration::from_secs(5);
const UNAUTHORIZED_DELAY_MAX: Duration = Duration::from_secs(5 * 60);

/// A value, and for how long it is valid.
pub(crate) type Lease<T> = (T, Duration);

/// A cached credential. One caller renews it; the others wait only if they have no valid one.
#[derive(Debug, Default)]
pub(crate) struct Renewal<T>(Cache<Option<State<T>>>);

#[derive(Debug, Clone)]
struct State<T> {
    input: Secret,
    /// The value and when it expires.
    value: Result<(T, Instant), String>,
    next_fetch: Instant,
    pause: Duration,
}

impl<T: Clone> Renewal<T> {
    /// Runs `fetch` if renewal is due or `input` has changed. After a failure the previous value
    /// stays in use until it expires.
    pub(crate) async fn current(
        &self,
        input: &Secret,
        fetch: Pending<'_, Lease<T>>,
    ) -> Result<T, String> {
        if let Some(value) = self.cached_unless_due(input) {
            return value;
        }
        let _renewal = self.0.begin_renewal().await;
        if let Some(value) = self.cached_unless_due(input) {
            return value;
        }
        let known = self.0.value().clone().filter(|state| state.input == *input);
        let mut state = known.unwrap_or_else(|| State {
            input: input.clone(),
            value: Err(String::new()),
            next_fetch: Instant::now(),
            pause: PAUSE_MIN,
        });
        // Postpone the next fetch before starting this one, so that other callers keep using the
        // cached value while it is valid, even if this one is cancelled.
        if let Ok((_, end)) = state.value {
            state.next_fetch = end.min(Instant::now() + FETCH_TIMEOUT + PAUSE_MAX);
        }
        *self.0.value() = Some(state.clone());
        let fetched = tokio::time::timeout(FETCH_TIMEOUT, fetch).await;
        let fetched =
            fetched.unwrap_or_else(|_| Err(format!("no response within {FETCH_TIMEOUT:?}")));
        state.record(fetched, Instant::now());
        *self.0.value() = Some(state.clone());
        state.value.map(|(value, _)| value)
    }

    /// Makes the next caller renew the value even though it has not expired, because it may have
    /// been revoked.
    pub(crate) fn make_due(&self) {
        if let Some(state) = self.0.value().as_mut().filter(|state| state.value.is_ok()) {
            state.next_fetch = Instant::now();
        }
    }

    /// The result of the last fetch for `input`, unless the next one is due.
    fn cached_unless_due(&self, input: &Secret) -> Option<Result<T, String>> {
        let known = self.0.value();
        let is_current =
            |state: &&State<T>| state.input == *input && Instant::now() < state.next_fetch;
        let state = known.as_ref().filter(is_current)?;
        Some(state.value.clone().map(|(value, _)| value))
    }
}

/// When a 401 response last caused a renewal, and the delay before the next such renewal.
#[derive(Debug, Default)]
pub(crate) struct UnauthorizedBackoff(Option<(Instant, Duration)>);

impl UnauthorizedBackoff {
    /// Notes a refusal, and returns whether to renew. The delay doubles while refusals go on.
    pub(crate) fn should_renew(&mut self, now: Instant) -> bool {
        let pause = match self.0 {
            Some((at, pause)) if now < at + pause => return false,
            Some((at, pause)) if now < at + pause + UNAUTHORIZED_DELAY_MAX => {
                (pause * 2).min(UNAUTHORIZED_DELAY_MAX)
            }
            _ => UNAUTHORIZED_DELAY_MIN,
        };
        self.0 = Some((now, pause));
        true
    }
}

impl<T> State<T> {
    fn record(&mut self, fetched: Result<Lease<T>, String>, now: Instant) {
        match fetched {
            Ok((value, life)) => {
                let life = life.min(LIFE_MAX);
                self.value = Ok((value, now + life));
                self.next_fetch = now + (life - RENEWAL_MARGIN.min(life / 2)).max(PAUSE_MIN);
                self.pause = PAUSE_MIN;
            }
            Err(cause) => {
                self.next_fetch = now + self.pause;
                self.pause = (self.pause * 2).min(PAUSE_MAX);
                match self.value {
                    Ok((_, end)) if now < end => self.next_fetch = self.next_fetch.min(end),
                    _ => self.value = Err(cause),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_renewed_early_and_outlives_a_failing_issuer() {
        let start = Instant::now();
        let mut state = State {
            input: Secret::default(),
            value: Err(String::new()),
            next_fetch: start,
            pause: PAUSE_MIN,
        };
        for (now_s, life_s, is_usable, next_s) in [
            (0, Some(3600), true, 3300),
            (3300, None, true, 3301),
            (3599, None, true, 3600),
            (3600, None, false, 3604),
            (3604, Some(10), true, 3609),
            (3609, Some(0), true, 3610),
            (4000, Some(u64::MAX), true, 90_100),
        ] {
            let fetched = life_s.map(|life_s| ((), Duration::from_secs(life_s)));
            state.record(
                fetched.ok_or_else(String::new),
                start + Duration::from_secs(now_s),
            );
            assert_eq!(
                (state.value.is_ok(), (state.next_fetch - start).as_secs()),
                (is_usable, next_s)
            );
        }
    }

    #[test]
    fn lasting_refusals_renew_ever_less_often() {
        let start = Instant::now();
        let mut refusals = UnauthorizedBackoff::default();
        let times_s = (0..1_000).chain(2_000..2_010);
        let renewals =
            times_s.filter(|at_s| refusals.should_renew(start + Duration::from_secs(*at_s)));
        assert_eq!(
            Vec::from_iter(renewals),
            [0, 5, 15, 35, 75, 155, 315, 615, 915, 2_000, 2_005]
        );
    }
}
