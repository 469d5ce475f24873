//! The storage engine for simulation: an in-memory [`Disk`] that outlives the simulated processes
//! that open it.
//!
//! The simulator keeps one `Disk` per node and calls `disk.open()` for each process that it starts
//! there. A process ends in one of two ways. `disk.crash(..)` simulates a power loss, which keeps
//! only a random prefix of the unsynced writes. The next `disk.open()` simulates a killed process,
//! whose writes the operating system still completes. Handles of a dead process return `Closed`.
//!
//! # Invariants
//!
//! - The engine uses no threads, clock or randomness of its own, and only ordered maps. Identical
//!   calls and random numbers produce identical bytes.
//! - Callbacks run as configured by [`Completion`], never under a lock and never after the process
//!   has died.
//!
//! # Cost
//!
//! Data is kept twice, as written and as synced, but the two copies share their bytes. A crash
//! clones only the maps.

mod chunk_faults;
mod completion;
mod disk;
mod fault;
mod logs;
mod spaces;
mod storage;

pub use chunk_faults::ChunkFault;
pub use completion::{Completion, Job, Spawner};
pub use disk::Disk;
pub use fault::InjectedCorruption;
pub use storage::MemoryStorage;
