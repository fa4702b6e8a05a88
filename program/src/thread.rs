//! A thread for tasks that must be punctual. They do not queue behind other tasks, and wake no other thread.

use std::io;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Its tasks must not block. They end when this is dropped.
#[derive(Debug)]
pub struct OwnThread {
    handle: Handle,
    _running: oneshot::Sender<()>,
}

impl OwnThread {
    /// Starts a thread with this name.
    pub fn start(name: &str) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().thread_name(name).enable_all().build()?;
        let (handle, (running, ended)) = (runtime.handle().clone(), oneshot::channel());
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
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

    /// Runs a task, and those that it spawns.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle.spawn(task)
    }
}
