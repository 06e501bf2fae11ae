//! Manual pages.

use clap::Command;
use clap_mangen::Man;

/// Returns the manual page, in roff, of the command that `words` select in `program`.
///
/// # Errors
/// The message for the user if there is no such command.
pub fn page(program: Command, words: &[String]) -> Result<String, String> {
    let mut command = program.disable_help_subcommand(true);
    command.build();
    let source = format!("{} {}", command.get_name(), env!("CARGO_PKG_VERSION"));
    for word in words {
        let found = command.find_subcommand(word).filter(|it| !it.is_hide_set()).cloned();
        let parent = command.get_bin_name().unwrap_or(command.get_name());
        command = found.ok_or_else(|| format!("unknown command {word:?}; see {parent} --help"))?;
    }
    // The generator's own synopsis would list every option, but none of their values.
    let usage = command.render_usage().to_string().replace("Usage:", "");
    // The generator omits the description of an option that `-h` does not list.
    let command = command.override_usage(usage).mut_args(|arg| arg.hide_short_help(false));
    let mut page = Vec::new();
    Man::new(command).source(source).render(&mut page).expect("writing to memory cannot fail");
    // Turn hyphenation and justification off, so that a search finds every option and variable.
    let page = String::from_utf8_lossy(&page).replace("\n.SH NAME\n", "\n.nh\n.ad l\n.SH NAME\n");
    Ok(page.replace("\n.SH EXTRA\n", "\n.SH NOTES\n"))
}
