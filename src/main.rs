//! The binary's entry point. All code is in the library, so that tests and the simulator can use it.

/// A background thread of jemalloc returns memory to the operating system once it has been free for ten seconds.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ! {
    dohle::cli::main()
}
