//! Loom model of how other threads wake the tasks of a shard (an event-loop thread of a worker).

use crate::stubs::{core, eventfd::wait_and_clear, pace, rustix, std, task_queues};

include!(concat!(env!("OUT_DIR"), "/executor.rs"));

/// Runs the tasks that `spawn` starts until all have ended, as a worker's event loop would.
fn run_shard(spawn: impl FnOnce(&Executor)) {
    // Loom runs all its threads on one OS thread, so every wake-up would look local. Giving the executor the id of a
    // different OS thread forces the cross-thread path.
    static OTHER_THREAD: ::std::sync::LazyLock<ThreadId> =
        ::std::sync::LazyLock::new(|| std::thread::spawn(|| ()).thread().id());
    let mut executor = Executor::new(new_eventfd().expect("a descriptor is left"));
    Arc::get_mut(&mut executor.remote).expect("no task shares it yet").shard = *OTHER_THREAD;
    spawn(&executor);
    while executor.tasks.borrow().by_number.iter().any(Option::is_some) {
        wait_and_clear();
        executor.deliver_remote_wakes();
        executor.run_ready_tasks().now_or_never();
    }
}

#[test]
fn a_task_sees_the_work_of_both_its_wakers() {
    crate::model(|| {
        let mut check = None;
        let task = std::future::poll_fn(move |context| {
            let is_done = check.get_or_insert_with(|| crate::wake_from_two_threads(context.waker()));
            if is_done() { Poll::Ready(()) } else { Poll::Pending }
        });
        run_shard(|executor| executor.spawn(task));
    });
}

#[test]
fn every_woken_task_runs() {
    for count in 1..=2 {
        crate::model(move || {
            run_shard(|executor| {
                for _ in 0..count {
                    let (sender, receiver) = futures::channel::oneshot::channel();
                    executor.spawn(receiver.map(drop));
                    loom::thread::spawn(|| sender.send(()));
                }
            });
        });
    }
}
