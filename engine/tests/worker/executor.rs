//! The executor of a shard, with and without glommio. These are not unit tests only because glommio needs io_uring.

#[allow(dead_code, reason = "shards use the rest")]
#[path = "../../src/executor/mod.rs"]
mod source;

use futures::channel::oneshot;
use source::{Executor, Glommio, Queue, STEP_BYTES_MAX, ShardThread, new_eventfd, run_event_loop};
use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// Runs an event loop on a thread of its own, like a shard.
fn on_shard(uses_glommio: bool, test: impl AsyncFnOnce(Executor, OwnedFd) + Send + 'static) {
    let shard = ShardThread::spawn(0, None, move || {
        let eventfd = new_eventfd().unwrap();
        let executor = Executor::new(eventfd.try_clone().unwrap());
        run_event_loop(uses_glommio.then(|| Glommio::start(1).unwrap()), async {
            test(executor.clone(), eventfd).await;
            executor.shut_down();
        });
    });
    shard.unwrap().join().unwrap();
}

#[test]
fn tasks_take_turns_and_only_other_threads_signal_the_eventfd() {
    for (uses_glommio, queue) in [(false, Queue::Reads), (true, Queue::Reads), (true, Queue::Background)] {
        on_shard(uses_glommio, async move |executor, eventfd| {
            let steps = Rc::new(RefCell::new(String::new()));
            executor.spawn(async { panic!("of one task, which ends no other") });
            let [a, b, _never_sent] = ['a', 'b', 'c'].map(|name| {
                let (sender, receiver) = oneshot::channel();
                let steps = Rc::clone(&steps);
                executor.spawn_in(queue, async move {
                    citius_rpc::yield_now().await;
                    steps.borrow_mut().push(name);
                    let received = receiver.await.unwrap();
                    steps.borrow_mut().push(received);
                });
                sender
            });
            while executor.run_ready_tasks().await {}
            let mut signals = [0; 8];
            assert!(rustix::io::read(&eventfd, &mut signals).is_err());
            std::thread::spawn(|| b.send('1').and(a.send('2'))).join().unwrap().unwrap();
            rustix::io::read(&eventfd, &mut signals).unwrap();
            assert_eq!((u64::from_ne_bytes(signals), executor.run_ready_tasks().await), (1, false));
            executor.deliver_remote_wakes();
            while executor.run_ready_tasks().await {}
            executor.shut_down();
            assert_eq!(Rc::into_inner(steps).unwrap().into_inner(), "abc12");
        });
    }
}

#[test]
fn each_round_gets_its_steps_and_no_more() {
    for uses_glommio in [false, true] {
        on_shard(uses_glommio, async |executor, _| {
            let steps = Rc::new(std::cell::Cell::new(0));
            for (own, steps) in std::iter::repeat_n((executor.clone(), Rc::clone(&steps)), 7) {
                executor.spawn_in(Queue::Background, async move {
                    own.step(STEP_BYTES_MAX).await;
                    steps.update(|steps| steps + 1);
                });
            }
            for expected in [(2, true), (2, true), (2, true), (1, false)] {
                while executor.run_ready_tasks().await {}
                assert_eq!((steps.take(), executor.is_round_full()), expected);
                executor.begin_round();
            }
        });
    }
}

/// In one queue, both tasks would get the same number of turns.
#[test]
fn reads_make_up_for_the_time_that_the_background_has_taken() {
    on_shard(true, async |executor, _| {
        let turns = [(Queue::Reads, 0), (Queue::Background, 20)].map(|(queue, turn_ms)| {
            let turns = Rc::new(std::cell::Cell::new(0));
            let counted = Rc::clone(&turns);
            executor.spawn_in(queue, async move {
                loop {
                    std::thread::sleep(std::time::Duration::from_millis(turn_ms));
                    counted.update(|turns| turns + 1);
                    citius_rpc::yield_now().await;
                }
            });
            turns
        });
        while turns[0].get() < 1000 || turns[1].get() < 3 {
            executor.run_ready_tasks().await;
        }
        assert!(turns[1].get() < 500);
    });
}
