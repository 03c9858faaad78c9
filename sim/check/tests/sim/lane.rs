//! I/O threads: order, costs, and what happens when the node ends.

use crate::support::*;
use rt::io_thread::{Closed, IoThread};
use sim::{Network, SimWorld};
use std::cell::Cell;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

thread_local! {
    /// Cost of the jobs of this thread's simulation, in nanoseconds.
    static DEBT_NS: Cell<u64> = const { Cell::new(0) };
}

/// Takes the cost so far.
fn take_debt() -> u64 {
    DEBT_NS.take()
}

/// Adds `span` to the cost.
fn cost(span: Duration) {
    DEBT_NS.set(DEBT_NS.get() + span.as_nanos() as u64);
}

/// Runs `body` with an I/O thread whose jobs have costs.
fn simulate_lane<T, F>(seed: u64, body: impl FnOnce(SimWorld, IoThread) -> F + Send + 'static) -> T
where
    T: Send + 'static,
    F: Future<Output = T>,
{
    simulate_traced(seed, exact(), Network::untraced(), take_debt, |world| {
        let io_thread = env(&world, "a").io_threads.open("wal");
        body(world, io_thread)
    })
}

#[test]
fn jobs_run_in_order_and_cost_their_time() {
    simulate_lane(1, |_, io_thread| async move {
        let order = Arc::new(Mutex::new(Vec::new()));
        let start = now();
        let jobs: Vec<_> = (0..100)
            .map(|number| {
                let order = Arc::clone(&order);
                io_thread.run(move || {
                    order.lock().unwrap().push(number);
                    cost(Duration::from_micros(500));
                    number * 2
                })
            })
            .collect();
        for (number, job) in jobs.into_iter().enumerate() {
            assert_eq!(job.await, Ok(number * 2));
        }
        assert_eq!(*order.lock().unwrap(), (0..100).collect::<Vec<_>>());
        let took = now() - start;
        assert!(took >= 50 * MS && took < 52 * MS, "{took:?}");
    });
}

#[test]
fn jobs_take_effect_at_different_times_within_their_cost() {
    simulate_lane(2, |_, io_thread| async move {
        let mut shares = Vec::new();
        for _ in 0..50 {
            let start = now();
            let ran = io_thread.run(|| {
                cost(MS);
                now()
            });
            shares.push(ran.await.unwrap() - start);
        }
        let (min, max) = (
            shares[1..].iter().min().unwrap(),
            shares[1..].iter().max().unwrap(),
        );
        assert!(*min < MS / 5 && *max > MS * 4 / 5, "{min:?} {max:?}");
    });
}

#[test]
fn small_costs_are_accumulated() {
    simulate_lane(3, |_, io_thread| async move {
        let start = now();
        for _ in 0..1_000 {
            io_thread
                .run(|| cost(Duration::from_micros(1)))
                .await
                .unwrap();
        }
        let took = now() - start;
        assert!(
            took >= Duration::from_micros(950) && took < Duration::from_micros(1_500),
            "{took:?}"
        );
    });
}

#[test]
fn cost_of_a_dead_process_is_not_charged() {
    simulate_lane(4, |_, io_thread| async move {
        cost(100 * S);
        let start = now();
        io_thread.run(|| ()).await.unwrap();
        assert!(now() - start < MS);
    });
}

#[test]
fn dropping_the_result_does_not_cancel_the_job() {
    simulate_lane(5, |_, io_thread| async move {
        let done = Arc::new(Mutex::new(false));
        let mark = Arc::clone(&done);
        drop(io_thread.run(move || *mark.lock().unwrap() = true));
        drop(io_thread);
        pause(MS).await;
        assert!(*done.lock().unwrap());
    });
}

#[test]
fn lane_closes_with_its_node() {
    simulate_lane(6, |world, _| async move {
        let handle = madsim::runtime::Handle::current();
        let kept: Arc<Mutex<Option<IoThread>>> = Arc::default();
        let given = Arc::clone(&kept);
        let io_threads = env(&world, "n").io_threads;
        let node = handle
            .create_node()
            .init(move || {
                let (given, io_threads) = (Arc::clone(&given), io_threads.clone());
                async move {
                    *given.lock().unwrap() = Some(io_threads.open("wal"));
                    std::future::pending::<()>().await;
                }
            })
            .build();
        pause(MS).await;
        let io_thread = kept.lock().unwrap().clone().unwrap();
        let ran = Arc::new(Mutex::new(0));
        let jobs: Vec<_> = (0..3)
            .map(|_| {
                let ran = Arc::clone(&ran);
                io_thread.run(move || {
                    *ran.lock().unwrap() += 1;
                    cost(10 * MS);
                })
            })
            .collect();
        pause(5 * MS).await;
        handle.kill(node.id());
        for job in jobs {
            assert_eq!(
                job.await,
                Err(Closed),
                "perhaps on the disk, but not acknowledged"
            );
        }
        assert_eq!(*ran.lock().unwrap(), 1);
        pause(MS).await;
        assert_eq!(io_thread.run(|| ()).await, Err(Closed));
    });
}
