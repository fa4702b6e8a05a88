//! A thread for tasks that must be punctual. They do not queue behind other tasks, and wake no other thread.

use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A thread for blocking work starts at once, and stays. Without one, tokio panics at the host's limit of processes.
const KEPT: Duration = Duration::from_hours(24 * 3650);

/// Its tasks must not block. They end when this is dropped.
#[derive(Debug)]
pub struct OwnThread {
    handle: Handle,
    _running: oneshot::Sender<()>,
}

impl OwnThread {
    /// Starts a thread with this name.
    pub fn start(name: &str) -> io::Result<Self> {
        Self::start_with(name, || ())
    }

    /// Starts a thread that first calls `prepare`.
    pub fn start_with(name: &str, prepare: fn()) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        let runtime = builder.thread_name(name).thread_keep_alive(KEPT).enable_all().build()?;
        let (handle, (running, ended)) = (runtime.handle().clone(), oneshot::channel());
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            prepare();
            drop(runtime.spawn_blocking(|| ()));
            let (Ok(()) | Err(_)) = runtime.block_on(ended);
            runtime.shutdown_background();
        })?;
        Ok(Self { handle, _running: running })
    }

    /// Creates a value whose tasks run on this thread.
    pub fn create<T>(&self, create: impl FnOnce() -> T) -> T {
        let _entered = self.handle.enter();
        create()
    }

    /// Runs a task that must last as long as the program.
    pub fn spawn_lasting(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.create(|| drop(crate::tasks::spawn_lasting(name, task)));
    }

    /// Runs a task, and those that it spawns.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.create(|| crate::tasks::spawn_to_end(task))
    }
}
