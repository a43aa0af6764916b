//! [`Supervisor`]: notices when a background task panics.
//!
//! A node that continued without one of its tasks would look healthy while it no longer sent heartbeats, repaired its
//! log or applied changes of users. So every long-lived task is started through this module, and its panic stops the node.

use futures::FutureExt;
use futures::future::BoxFuture;
use std::any::Any;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use thiserror::Error;
use tokio::task::JoinHandle;

tokio::task_local! {
    /// The supervisor of the running task.
    static CURRENT: Supervisor;
}

/// The panic of a background task.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "the task \"{task}\" panicked: {message}. This is a bug: start the node again, and report it with the node's log"
)]
pub struct TaskPanic {
    /// The name under which the task was started.
    pub task: &'static str,
    /// The message of the panic.
    pub message: String,
}

/// Starts tasks and reports their panics. Cheap to clone.
#[derive(Clone)]
pub struct Supervisor {
    on_panic: Arc<dyn Fn(TaskPanic) + Send + Sync>,
}

impl Supervisor {
    /// Creates a supervisor that calls `on_panic` for each task that panics.
    pub fn new(on_panic: impl Fn(TaskPanic) + Send + Sync + 'static) -> Self {
        Self { on_panic: Arc::new(on_panic) }
    }

    /// Starts a task. The tasks that it starts with [`spawn_supervised`] have the same supervisor.
    pub fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        self.spawn_boxed(name, task.boxed())
    }

    /// Not generic, so that tokio's task code is compiled once for all tasks.
    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let on_panic = Arc::clone(&self.on_panic);
        let task = AssertUnwindSafe(CURRENT.scope(self.clone(), task));

        tokio::spawn(task.catch_unwind().map(move |result| {
            if let Err(panic) = result {
                on_panic(TaskPanic { task: name, message: message_of(&*panic) });
                resume_unwind(panic);
            }
        }))
    }
}

/// Starts a task under the supervisor of the calling task. If the caller has none, as in a unit test, the task has none
/// either.
pub fn spawn_supervised(
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    spawn_supervised_boxed(name, task.boxed())
}

fn spawn_supervised_boxed(name: &'static str, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    match CURRENT.try_with(Supervisor::clone) {
        Ok(supervisor) => supervisor.spawn_boxed(name, task),
        Err(_) => tokio::spawn(task),
    }
}

fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn panic_of_a_task_that_another_task_started_is_reported() {
        let (sender, mut panics) = mpsc::channel(2);
        let supervisor = Supervisor::new(move |panic| sender.try_send(panic).unwrap());

        let parent = supervisor.spawn("parent", async {
            spawn_supervised("child", async { panic!("out of {}", String::from("luck")) });
        });
        parent.await.unwrap();

        assert_eq!(panics.recv().await, Some(TaskPanic { task: "child", message: "out of luck".to_owned() }));
        assert!(panics.try_recv().is_err());
    }
}
