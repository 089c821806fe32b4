//! Refuses a command line such as `run NAME -c ./job -n`, in which we would take the job's option as our own.
//!
//! A script that contains a space was evidently quoted, so options may follow it.

use std::ffi::OsString;

use clap::{ArgMatches, Command, Error, error::ErrorKind, parser::ValueSource};

/// The id of `-c` in `RunOptions`.
const SCRIPT: &str = "script";

const MESSAGE: &str = "an option follows the script of -c, and may be meant for that script: quote the script together \
                       with its options, as in -c './job -n', or put named-lock's options before -c\n";

/// Fails if an option follows an unquoted script. `parsed` is the result of parsing `arguments` with `program`.
pub fn check(
    parsed: Result<&ArgMatches, &Error>,
    program: impl FnOnce() -> Command,
    arguments: &[OsString],
) -> Result<(), Error> {
    let is_followed = match parsed {
        Ok(matches) => find(matches).is_some_and(|(run, script)| {
            let given = run.ids().filter(|id| run.value_source(id.as_str()) == Some(ValueSource::CommandLine));
            given.filter_map(|id| run.index_of(id.as_str())).any(|index| index > script)
        }),
        // clap returns no matches after `-h` or `-V`. So parse again without those options. That parse stops at the
        // first of them, and finds the script only if the script comes earlier.
        Err(error) if !error.use_stderr() => {
            let lenient = program().ignore_errors(true).disable_help_flag(true).disable_version_flag(true);
            lenient.try_get_matches_from(arguments).is_ok_and(|matches| find(&matches).is_some())
        }
        Err(_) => false,
    };
    if is_followed { Err(Error::raw(ErrorKind::UnknownArgument, MESSAGE)) } else { Ok(()) }
}

/// Returns the matches of `run` and the index of its script, if that script is a single word.
fn find(matches: &ArgMatches) -> Option<(&ArgMatches, usize)> {
    let run = matches.subcommand_matches("run")?;
    let is_quoted = run.get_one::<OsString>(SCRIPT)?.to_string_lossy().contains(char::is_whitespace);
    Some((run, run.index_of(SCRIPT).filter(|_| !is_quoted)?))
}
