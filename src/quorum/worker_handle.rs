//! A link: a thread that does the I/O with one node for one section.
//!
//! A server may go silent, and Diesel's connections wait for it without a limit. So does the thread, but nobody waits
//! for the thread for longer than a limit. When the server responds again, the thread releases what it holds.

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

/// When it is dropped, the thread releases what it holds.
pub(super) struct WorkerHandle<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    tasks: Sender<Task<M>>,
    /// The slot in which the thread's responses arrive.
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

    /// Returns the task if the thread has ended, because a hook of the application has panicked in it.
    pub(super) fn send(&self, task: Task<M>) -> Result<(), SendError<Task<M>>> {
        self.tasks.send(task)
    }
}
