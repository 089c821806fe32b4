//! The subcommand `doctor`, which looks for dangers to named locks on a server.

use diesel_named_lock::nonblocking::operator::{Severity, named_locks, server_report};
use serde_json::json;

use crate::{
    exit_status,
    failure::Failure,
    json,
    options::DoctorOptions,
    output::{monitoring_line, print},
};

pub async fn doctor(options: &DoctorOptions) -> Result<u8, Failure> {
    match examine(options).await {
        Ok(status) => Ok(status),
        Err(failure) => {
            // Print the error to standard output, because monitoring systems read a check's result from there.
            print(match options.json {
                true => format!("{:#}\n", json!({ "status": "unknown", "error": failure.text })),
                false => format!("UNKNOWN: {}\n", monitoring_line(&failure.text)),
            })?;
            Ok(exit_status::UNKNOWN)
        }
    }
}

async fn examine(options: &DoctorOptions) -> Result<u8, Failure> {
    let mut conn = options.server.address()?.connect().await?;
    let report = server_report(&mut conn).await.map_err(Failure::unavailable)?;
    let list_error = named_locks(&mut conn).await.err().map(|error| error.to_string());
    let (status, word) = match report.max_severity() {
        Severity::Info => (exit_status::OK, "ok"),
        Severity::Warning => (exit_status::WARNING, "warning"),
        Severity::Danger => (exit_status::CRITICAL, "critical"),
    };
    if options.json {
        print(format!("{:#}\n", json::report(&report, word, list_error.as_deref())))?;
    } else {
        let list = list_error.map_or_else(String::new, |error| format!("info:    {error}\n"));
        let text = format!("{}: {report}\n{list}", word.to_uppercase());
        print(text.lines().map(|line| monitoring_line(line) + "\n").collect::<String>())?;
    }
    Ok(status)
}
