//! Runs tasks on one thread in virtual time. Tasks run in the order in which they are woken, and time moves only when all of them wait.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, poll_fn};
use parking_lot::{Mutex, MutexGuard};

/// The owner of the tasks that belong to no node.
pub(crate) const OUTSIDE: u64 = 0;

#[derive(Default)]
struct Queues {
    now: Duration,
    /// Numbers tasks and timers.
    last_number: u64,
    /// Each task with the node that owns it.
    tasks: BTreeMap<u64, (u64, BoxFuture<'static, ()>)>,
    woken: VecDeque<u64>,
    timers: BTreeMap<(Duration, u64), Waker>,
}

#[derive(Clone, Default)]
pub(crate) struct Executor(Arc<Mutex<Queues>>);

struct Wakeup(Weak<Mutex<Queues>>, u64);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        if let Some(queues) = self.0.upgrade() {
            Executor(queues).queues().woken.push_back(self.1);
        }
    }
}

impl Executor {
    /// Dropping a task wakes others, so no task may be dropped while this is held.
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.0.lock()
    }

    pub(crate) fn now(&self) -> Duration {
        self.queues().now
    }

    pub(crate) fn sleep_until(&self, deadline: Duration) -> BoxFuture<'static, ()> {
        let (executor, mut number) = (self.clone(), None);
        Box::pin(poll_fn(move |context| {
            let mut queues = executor.queues();
            if queues.now >= deadline {
                return Poll::Ready(());
            }
            queues.last_number += 1;
            let number = *number.get_or_insert_with(|| queues.last_number);
            queues.timers.insert((deadline, number), context.waker().clone());
            Poll::Pending
        }))
    }

    pub(crate) fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.sleep_until(self.now() + duration)
    }

    pub(crate) fn spawn(&self, owner: u64, task: impl Future<Output = ()> + Send + 'static) {
        let mut queues = self.queues();
        queues.last_number += 1;
        let number = queues.last_number;
        queues.tasks.insert(number, (owner, task.boxed()));
        queues.woken.push_back(number);
    }

    /// Runs `work` as a task of `owner`. The result is `None` if the owner is killed first.
    pub(crate) async fn run_at<T: Send + 'static>(
        &self,
        owner: u64,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.spawn(owner, work.map(|output| drop(sender.send(output))));
        receiver.await.ok()
    }

    pub(crate) fn kill(&self, owner: u64) {
        let killed: Vec<_> = self.queues().tasks.extract_if(.., |_, task| task.0 == owner).collect();
        drop(killed);
    }

    /// Runs all tasks until `main` has ended, and then drops the others.
    pub(crate) fn run(&self, main: impl Future<Output = ()> + Send + 'static) {
        let (sender, mut ended) = oneshot::channel::<()>();
        self.spawn(OUTSIDE, main.map(|()| drop(sender)));
        while ended.try_recv().is_ok() {
            let mut queues = self.queues();
            if let Some(number) = queues.woken.pop_front() {
                let Some((owner, mut task)) = queues.tasks.remove(&number) else { continue };
                drop(queues);
                let waker = Waker::from(Arc::new(Wakeup(Arc::downgrade(&self.0), number)));
                if task.poll_unpin(&mut Context::from_waker(&waker)).is_pending() {
                    self.queues().tasks.insert(number, (owner, task));
                }
            } else {
                let ((deadline, _), waker) =
                    queues.timers.pop_first().expect("every wait of the simulation has a time limit");
                queues.now = deadline;
                drop(queues);
                waker.wake();
            }
        }
        let mut queues = self.queues();
        let left = (std::mem::take(&mut queues.tasks), std::mem::take(&mut queues.timers));
        drop(queues);
        drop(left);
    }
}
