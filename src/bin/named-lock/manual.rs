//! The subcommands `man` and `completions`, which generate their output from the definition of the command line.

use clap::CommandFactory;
use clap_complete::Shell;
use clap_mangen::Man;

use crate::{exit_status, failure::Failure, options::NamedLockTool, output::print};

pub fn man(command: Option<&str>) -> Result<u8, Failure> {
    let mut tool = NamedLockTool::command();
    // `build` fills in the settings that subcommands inherit from their parent, in particular their full names.
    tool.build();
    let tool = match command {
        None => tool,
        Some(name) => tool
            .find_subcommand(name)
            .cloned()
            .ok_or_else(|| Failure::usage(format!("there is no command `{name}`: see named-lock --help")))?,
    };
    let mut page = Vec::new();
    let source = concat!("named-lock ", env!("CARGO_PKG_VERSION"));
    Man::new(tool).source(source).render(&mut page).map_err(Failure::unavailable)?;
    print(page)?;
    Ok(exit_status::OK)
}

pub fn completions(shell: Shell) -> Result<u8, Failure> {
    // Generate the script into a buffer, because `generate` would panic if it wrote to a closed standard output.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut NamedLockTool::command(), "named-lock", &mut script);
    print(script)?;
    Ok(exit_status::OK)
}
