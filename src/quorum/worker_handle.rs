//! The handle to a *worker*, which is a thread that does the I/O with one node on behalf of an `Attempt`.
//!
//! If a server stops responding, a Diesel connection waits for it indefinitely, and the worker blocks. The `Attempt`
//! stays responsive because it waits for the worker with a time limit, and never joins the thread. When the server
//! responds again, the worker releases any lock that it holds.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{self, SendError, Sender},
    },
    thread,
};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::{
    message::{Shared, Task},
    node::Node,
    worker::Worker,
};
use crate::driver::connection::AnyConnection;

/// The sending side of a worker's task channel. Dropping the handle makes the worker release its lock and exit.
pub(super) struct WorkerHandle<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    tasks: Sender<Task<M>>,
    /// The index of the mailbox in which the worker's replies arrive.
    mailbox: usize,
}

impl<M> WorkerHandle<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    pub(super) fn spawn(node: Arc<Node<M>>, index: usize, shared: Arc<Shared<M>>) -> io::Result<Self> {
        let (tasks, received) = mpsc::channel();
        let mailbox = shared.mailboxes.open();
        let worker = Worker::new(node, index, mailbox, shared);
        thread::Builder::new().name("named-lock-link".into()).spawn(move || worker.run(&received))?;
        Ok(Self { tasks, mailbox })
    }

    pub(super) fn mailbox(&self) -> usize {
        self.mailbox
    }

    /// Sends a task to the worker. Returns the task in the error if the worker has exited, which happens when one of
    /// the application's hooks panics on the worker's thread.
    pub(super) fn send(&self, task: Task<M>) -> Result<(), SendError<Task<M>>> {
        self.tasks.send(task)
    }
}
