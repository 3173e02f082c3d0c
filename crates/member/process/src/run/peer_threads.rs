//! The threads that carry the connections between members.

use std::io;

use tokio::runtime::Handle;

use ferrite_settings::processors;

/// There is one thread for this many processors. Clients get half of the processors, and the stages the rest.
const PROCESSORS_PER_THREAD: usize = 4;

/// Returns the number of these threads.
pub(super) fn count() -> usize {
    (processors::used() / PROCESSORS_PER_THREAD).max(1)
}

/// Returns the runtimes of these threads. The first is that of the caller. The others run until the process ends.
pub(super) fn start() -> io::Result<Vec<Handle>> {
    let mut runtimes = vec![Handle::current()];
    for index in 1..count() {
        let runtime = ferrite_api::net::runtime::for_one_thread()?;
        runtimes.push(runtime.handle().clone());
        std::thread::Builder::new()
            .name(format!("peer-{index}"))
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    }
    Ok(runtimes)
}
