//! Parses the values of options.

use std::time::{Duration, SystemTime};

use diesel_named_lock::{InvalidName, LockName, cli_support::Guide};
use url::Url;

/// Parses a lock name. Rewords the library's errors, because their advice is meant for Rust programmers.
pub fn lock_name(text: &str) -> Result<LockName, String> {
    LockName::new(text).map_err(|error| match error {
        InvalidName::TooLong { chars, .. } => format!(
            "it has {chars} characters, more than {}: shorten it; if it contains a hash such as a SHA-256, keep only \
             the first 32 digits of that hash",
            LockName::MAX_CHARS
        ),
        InvalidName::Character { .. } => "a name must not contain characters above U+FFFF".to_owned(),
        error => error.to_string(),
    })
}

/// Parses a lock name that is given as a positional argument. Rejects a server's URL that was put there by mistake,
/// because the output would show the URL's password as part of the name.
pub fn positional_name(text: &str) -> Result<LockName, String> {
    let is_server = ["mysql://", "mariadb://"].iter().any(|scheme| text.starts_with(scheme)) && text.contains('@');
    if is_server || Url::parse(text).is_ok_and(|url| url.password().is_some()) {
        return Err("give a server's URL with --url".to_owned());
    }
    lock_name(text)
}

/// Parses the key of a job. Rejects a substitution that is still literal, because the job would run only once with such
/// a constant key.
pub fn key(text: &str) -> Result<String, String> {
    if ["$(", "${", "`date ", "`date`"].iter().any(|start| text.contains(start)) {
        let advice = "start named-lock from a shell, and put the key in double quotes";
        return Err(format!("no shell has expanded this key, so it would be the same at each call: {advice}"));
    }
    Ok(text.to_owned())
}

/// Parses a duration, which is either a number of seconds, as in flock(1), or a time with units, such as `1m 30s`.
/// Rejects the unit `M`, which is easily mistaken for minutes.
pub fn duration(text: &str) -> Result<Duration, String> {
    if units(text).any(|unit| unit == "M") {
        return Err("`M` would mean months: write `m` for minutes, or `months`".to_owned());
    }
    match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).map_err(|_| "must be a non-negative duration".to_owned()),
        Err(_) => humantime::parse_duration(text).map_err(|error| error.to_string()),
    }
}

pub fn positive_duration(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|time| !time.is_zero()).ok_or_else(|| "must be greater than zero".to_owned())
}

/// Parses the length of a job's periods. Rejects months and years, because periods of their average length drift
/// against the calendar, so a job that is called once a month would skip some months.
pub fn period(text: &str) -> Result<Duration, String> {
    let period = positive_duration(text)?;
    if units(text).any(|unit| unit.starts_with("month") || unit.starts_with('y')) {
        return Err(format!(
            "months and years have no fixed length: use the date as a key, as in `--once-for \"$(date +%Y-%m)\"`; see {}",
            Guide("cli.md#calendar-dates")
        ));
    }
    Ok(period)
}

/// Parses the start of a period, in the format of `NAMED_LOCK_PERIOD`.
pub fn period_start(text: &str) -> Result<SystemTime, String> {
    humantime::parse_rfc3339(text)
        .map_err(|_| "give the period's start in UTC as `jobs` shows it, such as 2027-01-01T02:00:00Z".to_owned())
}

fn units(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphabetic())
}
