//! Tests of a leader's use of memory and of the disk.

mod damage;
mod dead_letter_backlog;
mod growth;
mod idle_queues;
mod memory;
mod overload;
mod reading;
mod slow_disk;
