//! The header `grpc-timeout`, which says how long a client waits for its call.

use std::time::Duration;

use hyper::header::{HeaderMap, HeaderName};
use runtime::time::Instant;

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Returns when the client gives up, or `None` if the header is missing or invalid.
pub(super) fn deadline(headers: &HeaderMap) -> Option<Instant> {
    let timeout = parse(headers.get(GRPC_TIMEOUT)?.to_str().ok()?)?;
    Instant::now().checked_add(timeout)
}

fn parse(text: &str) -> Option<Duration> {
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_a_count_and_a_unit() {
        assert_eq!(["2M", "120S", "120000m"].map(parse), [Some(Duration::from_secs(120)); 3]);
        assert_eq!(["", "S", "5", "-1S", "1s"].map(parse), [None; 5]);
    }
}
