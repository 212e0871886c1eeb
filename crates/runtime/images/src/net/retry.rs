//! When a failed request is retried.

use std::time::{Duration, SystemTime};

use http::HeaderMap;
use http::header::{DATE, RETRY_AFTER};

const TOO_MANY_REQUESTS: u16 = 429;
/// Attempts in total.
const ATTEMPTS: u32 = 3;
/// The same for a rate limit, which takes longer to clear than a broken connection.
const RATE_LIMITED_ATTEMPTS: u32 = 6;
/// All delays of one request together. A registry's quota may be exhausted for hours, which a task should report at once.
const DELAY_MAX: Duration = Duration::from_secs(120);

/// Whether a status reports a passing failure of the server. 501 and 505 say that it lacks a feature.
pub(crate) fn is_temporary(status: u16) -> bool {
    matches!(status, 408 | 500..) && !matches!(status, 501 | 505)
}

/// Exponential backoff for one request.
pub(crate) struct Backoff {
    /// Half of the first delay.
    pause: Duration,
    failures: u32,
    waited: Duration,
}

impl Backoff {
    pub(crate) fn new(pause: Duration) -> Self {
        Self { pause, failures: 0, waited: Duration::ZERO }
    }

    /// Counts a failure and returns the delay before the next attempt, or `None` to give up. `status` is `None` if the
    /// connection failed.
    pub(crate) fn next(&mut self, status: Option<u16>, retry_after: Option<Duration>) -> Option<Duration> {
        let attempts = match status {
            Some(TOO_MANY_REQUESTS) => RATE_LIMITED_ATTEMPTS,
            Some(status) if !is_temporary(status) => return None,
            _ => ATTEMPTS,
        };
        self.failures += 1;
        if self.failures >= attempts {
            return None;
        }
        let delay = retry_after.unwrap_or_default().max(self.pause * 2_u32.pow(self.failures));
        self.waited = self.waited.saturating_add(delay);
        (self.waited <= DELAY_MAX).then_some(delay)
    }
}

/// Reads `Retry-After`: seconds, or a date. A date is compared with the server's own clock if the response has one.
pub(super) fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let sent = headers.get(DATE).and_then(|sent| date(sent.to_str().ok()?));
    Some(date(text)?.duration_since(sent.unwrap_or(now)).unwrap_or_default())
}

fn date(text: &str) -> Option<SystemTime> {
    jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = date("Wed, 21 Oct 2026 07:28:00 GMT").unwrap();
        let seconds = |value: &str, date: Option<&str>| {
            let mut headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]);
            headers.extend(date.map(|date| (DATE, date.parse().unwrap())));
            retry_after(&headers, now).map(|delay| delay.as_secs())
        };
        assert_eq!(seconds("7", None), Some(7));
        assert_eq!(seconds("Wed, 21 Oct 2026 07:28:09 GMT", None), Some(9));
        assert_eq!(seconds("Wed, 21 Oct 2026 07:00:00 GMT", None), Some(0));
        assert_eq!(seconds("Wed, 21 Oct 2026 09:00:03 GMT", Some("Wed, 21 Oct 2026 09:00:00 GMT")), Some(3));
        for wrong in ["soon", "-1", "1e999", "NaN"] {
            assert_eq!(seconds(wrong, None), None, "{wrong}");
        }
    }

    #[test]
    fn attempts_and_delays_are_bounded() {
        let delays = |status, retry_after: Option<u64>| {
            let mut backoff = Backoff::new(Duration::from_secs(1));
            let next = || backoff.next(status, retry_after.map(Duration::from_secs));
            std::iter::from_fn(next).map(|delay| delay.as_secs()).collect::<Vec<_>>()
        };
        assert_eq!(delays(None, None), [2, 4]);
        assert_eq!(delays(Some(503), Some(3)), [3, 4]);
        assert_eq!(delays(Some(429), None), [2, 4, 8, 16, 32]);
        assert_eq!(delays(Some(429), Some(50)), [50, 50]);
        assert_eq!(delays(Some(429), Some(u64::MAX)), [0; 0]);
        assert_eq!(delays(Some(501), None), [0; 0]);
    }
}
