//! The flags that enable the journal.

use clap::Args;

use crate::engine_adapter::JournalOptions;
use crate::size::journal_bytes;

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Journal options")]
pub(crate) struct JournalArgs {
    /// Allocate each shard's journal in full at startup, instead of on demand
    #[arg(long)]
    journal: bool,

    /// Size of each shard's journal, from 256KiB to 4GiB [default: 256MiB, or less if memory is
    /// scarce]
    #[arg(long, value_name = "SIZE", requires = "journal", value_parser = journal_bytes)]
    journal_bytes: Option<usize>,
}

impl JournalArgs {
    /// Returns the journal options, or `None` if `--journal` was not given.
    pub(super) fn options(&self) -> Option<JournalOptions> {
        self.journal.then_some(JournalOptions { capacity_bytes: self.journal_bytes })
    }
}
