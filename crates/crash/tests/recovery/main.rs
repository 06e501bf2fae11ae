//! Recovery after repairs, and the checker that verifies it. Needs no root.

mod checker;
mod repair;
