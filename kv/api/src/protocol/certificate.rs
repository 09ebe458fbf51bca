//! The remaining validity of a certificate.

use std::time::SystemTime;

const DAY_S: i64 = 24 * 60 * 60;
const WARNING_DAYS: i64 = 30;

/// The time until a certificate expires, in whole days. It is negative after the expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DaysLeft(pub i64);

impl DaysLeft {
    /// Returns the days from now until a time in seconds since 1970.
    pub fn until(expires_unix_s: u64) -> DaysLeft {
        DaysLeft::between(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(), expires_unix_s)
    }

    fn between(now_unix_s: u64, expires_unix_s: u64) -> DaysLeft {
        let expires_unix_s = i64::try_from(expires_unix_s).unwrap_or(i64::MAX);
        DaysLeft(expires_unix_s.saturating_sub_unsigned(now_unix_s).div_euclid(DAY_S))
    }

    /// Returns a warning for the operator during the last 30 days and after the expiry.
    pub fn warning(self) -> Option<String> {
        let state = match self.0 {
            ..0 => "has expired, so new connections fail".to_owned(),
            0 => "expires within a day".to_owned(),
            days @ 1..WARNING_DAYS => format!("expires within {} days", days + 1),
            _ => return None,
        };
        Some(format!(
            "the certificate or its CA {state}; replace the files in --tls-dir with new ones from your authority or from \
             'kv-service cert renew'; if that command warns about the authority, follow 'Replace the authority' in docs/security.md"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_begins_30_days_before_the_expiry() {
        let warning = |now_unix_s| DaysLeft::between(now_unix_s, 30 * 86_400).warning();
        assert_eq!(warning(0), None);
        for (now_unix_s, expected) in
            [(1, "within 30 days"), (30 * 86_400, "within a day"), (30 * 86_400 + 1, "has expired")]
        {
            assert!(warning(now_unix_s).is_some_and(|text| text.contains(expected)), "{expected}");
        }
    }
}
