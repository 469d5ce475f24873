//! A node's memory ledger. Every owner of memory holds a [`Charge`] on one [`Pool`] of the node's
//! [`Ledger`]. [`pools`] has the ceiling and the limit of each pool.

mod amount;
mod charge;
mod ledger;
mod owner;
pub mod pools;
#[cfg(test)]
mod tests;

pub use amount::Amount;
pub use charge::{Charge, round_down};
pub use ledger::{Ledger, MemoryAlarm, Observer, PoolUsage};
pub use owner::Owner;
pub use pools::{Pool, low_mark};
