//! A stage that its own thread runs, or the threads that add inputs to it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ferrite_shuttle_tests::channel::queue::Queue;
use ferrite_shuttle_tests::channel::shared_stage::{SharedStage, Worker};
use shuttle::thread;

use crate::orders;

/// Stores its inputs.
#[derive(Default)]
struct Keeper {
    kept: Vec<(u32, u32)>,
}

impl Worker for Keeper {
    type Input = (u32, u32);

    fn work(&mut self, inputs: &mut VecDeque<Self::Input>) {
        self.kept.extend(inputs.drain(..));
    }

    fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_secs(3600)
    }
}

#[test]
fn every_input_is_taken_once_and_in_order_whoever_runs_the_stage() {
    orders(2_000, || {
        let queue = Queue::new(100);
        let stage = SharedStage::new(queue.clone(), Keeper::default());
        let own = stage.clone();
        let own = thread::spawn(move || own.run().map(|keeper| keeper.kept));
        let givers: Vec<_> = (0..2u32)
            .map(|giver| {
                let (stage, queue) = (stage.clone(), queue.clone());
                thread::spawn(move || {
                    for item in 0..3 {
                        match item {
                            1 => queue.push((giver, item)),
                            _ => stage.push_all(vec![(giver, item)]),
                        }
                    }
                })
            })
            .collect();
        for giver in givers {
            giver.join().unwrap();
        }
        // If a wake-up were lost, the stage's own thread would sleep while an input waits.
        while !queue.is_empty() {
            thread::yield_now();
        }
        queue.close();
        let kept = own.join().unwrap().expect("the stage goes on");
        for giver in 0..2 {
            let own: Vec<u32> = kept.iter().filter(|i| i.0 == giver).map(|i| i.1).collect();
            assert_eq!(own, [0, 1, 2]);
        }
    });
}
