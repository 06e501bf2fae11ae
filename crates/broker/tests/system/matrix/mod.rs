//! The damage matrix: damages a tiered node's files and objects, follows the remedies that the
//! programs recommend, and checks that every message with an intact copy is served.
//!
//! | Variable | Meaning |
//! | --- | --- |
//! | `CORELOG_MATRIX` | `all`, `singles`, `pairs`, a sample size, one target or damage (`users`, `emptied`), or case names separated by commas |
//! | `CORELOG_MATRIX_SEED` | Selects the sample, the damaged bytes and the mode of each pair |
//! | `CORELOG_MATRIX_JOBS` | Cases that run at once |
//! | `CORELOG_MATRIX_DIR` | Where the nodes and the transcripts of failed cases are stored |
//! | `CORELOG_BIN` | The directory of `corelog-broker` and `corelog-dump`; by default this build's |

mod campaign;
mod case;
mod ledger;
mod node;
mod remedy;
mod requests;
mod settings;
mod snapshot;
mod specimen;
mod trial;
