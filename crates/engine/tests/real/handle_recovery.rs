//! Handles when descriptors are short: requests wait within the budget, and what failed works again.

use std::fs::{self, File};

use corelog::{Engine, Pending};

use crate::support::*;

#[test]
fn a_topic_whose_creation_failed_works_when_it_is_requested_again() {
    let dir = fresh_dir("recovery_of_creation");
    let engine = builder(&dir, 1).open().unwrap();
    fs::write(dir.join("streams"), "").unwrap();
    engine.topic("shop", "orders").unwrap_err();
    engine.topic("shop", "orders").unwrap_err();
    let id = engine.client().catalog().partition("shop", "orders", 0).unwrap();
    let batch = tagged_batch(1, 1, 10);
    let refused = engine.client().append(id, batch, corelog::Ack::Durable).wait().unwrap_err();
    assert!(!corelog::Error::from(refused).may_be_stored());

    fs::remove_file(dir.join("streams")).unwrap();
    assert_eq!(engine.topic("shop", "orders").unwrap().append("a").wait().unwrap(), 0);
    engine.close_blocking().unwrap();
}

#[test]
fn commits_and_trims_on_many_partitions_stay_within_the_descriptor_limit() {
    let Some(dir) = rerun_in_child(&["prlimit", "--nofile=256:256"]) else {
        return;
    };
    let engine = Engine::open(dir).unwrap();
    let config = default_partitions(250);
    let topic = engine.topic_with("shop", "jobs", config).wait().unwrap();
    let partitions: Vec<_> = (0..250).map(|number| topic.partition(number).unwrap()).collect();
    let workers: Vec<_> =
        partitions.iter().map(|it| it.consumer("worker").wait().unwrap()).collect();
    fn wait_for_all<T>(requests: impl Iterator<Item = Pending<T>>) {
        for request in Vec::from_iter(requests) {
            let opened =
                [(); 8].map(|()| File::open("/dev/null").expect("the program has some left"));
            drop(opened);
            request.wait().unwrap();
        }
    }
    wait_for_all(partitions.iter().map(|it| it.append_all(["a", "b"])));
    wait_for_all(workers.iter().map(|it| it.commit(0)));
    wait_for_all(partitions.iter().map(|it| it.trim(1)));
    wait_for_all(partitions.iter().map(|it| it.trim(2)));
    engine.close_blocking().unwrap();
}
