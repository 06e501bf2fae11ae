//! More connections than 1,024 open files allow.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::Client;
use crate::messages::{From, ME, create, poll_body, polled, send, to};
use crate::running::Running;

#[test]
fn a_thousand_that_do_nothing_are_in_nobodys_way() {
    // Both ends of them are in this process, and half of the files is the engine's.
    let files = getrlimit(Resource::Nofile);
    let enough = files.maximum.unwrap_or(u64::MAX).min(8192);
    assert!(enough >= 4096, "raise the hard limit of open files, which is {enough}");
    let current = files.current.unwrap_or(u64::MAX).max(enough);
    setrlimit(Resource::Nofile, Rlimit { current: Some(current), ..files }).unwrap();
    let broker = Running::start();
    let idle: Vec<Client> = (0..1000).map(|_| broker.connect()).collect();
    let mut client = broker.log_in();
    create(&mut client, 2, &[]);
    for number in 0..200 {
        assert_eq!(send(&mut client, &to(number % 2), &["x"]).status(), 0);
    }
    let all = client.question(100, &poll_body(&ME, Some(1), From::First, 1000, false));
    assert_eq!(polled(&all).messages.len(), 100);
    for mut client in idle.into_iter().step_by(100) {
        assert_eq!(client.question(1, &[]).status(), 0, "they are there");
    }
}
