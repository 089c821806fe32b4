//! Formats points in time for messages.

use std::time::SystemTime;

use jiff::Timestamp;

/// Formats `time` as RFC 3339, in UTC and whole seconds. A time beyond jiff's range, which ends in the year 9999, is
/// shown as the end of that range.
pub(crate) fn format_time(time: SystemTime) -> String {
    format!("{:.0}", Timestamp::try_from(time).unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_part_of_a_second_is_cut_off() {
        assert_eq!(format_time(UNIX_EPOCH + Duration::from_millis(86_399_999)), "1970-01-01T23:59:59Z");
    }

    #[test]
    fn times_before_1970_and_after_9999_can_be_formatted() {
        assert_eq!(format_time(UNIX_EPOCH - Duration::from_secs(1)), "1969-12-31T23:59:59Z");
        assert!(format_time(UNIX_EPOCH + Duration::from_hours(9000 * 365 * 24)).starts_with("9999-12-"));
    }
}
