//! The `warren` program. Its code is a library, which cargo compiles beside its largest dependencies.
//! A program would have to wait for them.

/// The cost of an allocation in glibc grows with the number of free chunks, which stalls the event
/// loops of a node with many queues.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    warren::main()
}
