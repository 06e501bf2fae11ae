//! The program itself: what it prints, how it is stopped, what it refuses.

use std::time::{Duration, Instant};

use corelog_testkit::broker::{Launcher, Signal};
use corelog_testkit::wait::until;
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

use crate::client::{Client, name};
use crate::launch::{PASSWORD_VARIABLE, broker, descriptors, directory, kib, log_in};
use crate::messages::{From, ME, create, poll_body, polled, send, to};

#[test]
fn it_ends_in_order_and_has_everything_the_next_time() {
    let directory = directory();
    let start = || broker(&directory).start();
    let process = start();
    let mut client = log_in(&process);
    create(&mut client, 1, &[]);
    for number in 0..100 {
        assert_eq!(send(&mut client, &to(0), &[&number.to_string()]).status(), 0);
    }
    process.terminate();
    let process = start();
    let mut client = log_in(&process);
    let all = polled(&client.question(100, &poll_body(&ME, Some(0), From::First, 1000, false)));
    assert_eq!((all.messages.len(), all.last_offset), (100, 99));
    process.terminate();
}

#[test]
fn a_password_is_made_up_where_none_is_given() {
    let directory = directory();
    let process = broker(&directory).env_remove(PASSWORD_VARIABLE).start();
    let log = process.await_log("password for user iggy is");
    let line = log.lines().find(|line| line.contains("password for user iggy is")).unwrap();
    let password = line.rsplit(' ').next().unwrap();
    let mut client = Client::connect(process.listen());
    assert_eq!(client.log_in("iggy").eviction(), 9);
    client.log_in(password).done();
    client.ask(128, &name("s")).done();
    process.signal(Signal::INT);
    process.wait().success();
    // It is kept, and not said again; a given one takes its place.
    let process = broker(&directory).env_remove(PASSWORD_VARIABLE).start();
    Client::connect(process.listen()).log_in(password).done();
    let said = process.terminate();
    assert!(!said.contains(password) && !said.contains("password for user"), "{said}");
    let process = broker(&directory).start();
    let mut client = Client::connect(process.listen());
    assert_eq!(client.log_in(password).eviction(), 9);
    client.log_in("iggy").done();
    assert!(process.terminate().contains("password_changed"));
}

/// It is on no command line and in no file but as a hash.
#[test]
fn a_password_is_not_written_down() {
    let directory = directory();
    let secret = "not-to-be-found-anywhere";
    let process = broker(&directory).env(PASSWORD_VARIABLE, secret).start();
    Client::connect(process.listen()).log_in(secret).done();
    let line = std::fs::read(format!("/proc/{}/cmdline", process.pid())).unwrap();
    let has = |bytes: &[u8]| bytes.windows(secret.len()).any(|part| part == secret.as_bytes());
    assert!(!has(&line));
    let said = process.terminate();
    assert!(!said.contains(secret), "{said}");
    let mut looked_at = 0;
    for entry in std::fs::read_dir(directory.path()).unwrap().flatten() {
        if entry.path().is_file() {
            assert!(!has(&std::fs::read(entry.path()).unwrap()), "{:?}", entry.path());
            looked_at += 1;
        }
    }
    assert!(looked_at >= 3, "the lock, the catalog, the hash");
}

#[test]
fn what_holds_is_printed_and_what_is_unknown_is_told_by_line() {
    let directory = directory();
    let file = directory.path().join("broker.toml");
    let run = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let launcher = broker(directory.path().join("data")).env(PASSWORD_VARIABLE, "top-secret");
        launcher.arg("--config").arg(&file).arg("--print-config").run()
    };
    let text = run("idle_timeout = \"7s\"\n").success().stdout;
    assert!(text.contains("idle_timeout = \"7s\" # config file, line 1"), "{text}");
    assert!(text.contains("shards = 1 # --shards") && !text.contains("top-secret"), "{text}");
    assert!(!directory.path().join("data").exists(), "nothing was started");
    let text = run("\nidle_time = \"7s\"\n").expect(2, "").log;
    assert!(text.contains("broker.toml:2: unknown key \"idle_time\""), "{text}");
}

#[test]
fn logs_are_lines_of_json_where_that_is_asked_for() {
    let directory = directory();
    let process = broker(&directory).flags("--log-format json").start();
    let mut client = Client::connect(process.listen());
    assert_eq!(client.log_in("wrong").eviction(), 9);
    client.log_in("iggy").done();
    let said = process.terminate();
    let lines = said.lines().map(|line| -> serde_json::Value {
        serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))
    });
    let events: Vec<String> = lines.map(|line| line["event"].as_str().unwrap().into()).collect();
    let expected = ["engine_opened", "broker_listening", "login_refused", "logged_in"];
    let expected = expected.iter().chain(&["broker_draining", "broker_stopped", "engine_closed"]);
    let mut rest = events.iter();
    for name in expected {
        assert!(rest.any(|event| event == name), "{name} in {events:?}");
    }
}

#[test]
fn what_it_cannot_work_with_is_said_at_once() {
    let directory = directory();
    let said = |launcher: Launcher| {
        let exit = launcher.run();
        assert!(!exit.status.success(), "{exit}");
        exit.log
    };
    assert!(said(broker(&directory).env(PASSWORD_VARIABLE, "ab")).contains("3 to 100"));
    // An address that somebody has, and a directory.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let text = said(broker(&directory).args(["--listen", &address]));
    assert!(text.contains(&format!("cannot listen on {address}")), "{text}");
    let process = broker(&directory).start();
    let text = said(broker(&directory));
    assert!(text.contains("open in another engine"), "{text}");
    process.terminate();
}

/// Who has not logged in cannot fill the broker's memory.
#[test]
fn a_stranger_s_frames_are_not_kept() {
    let directory = directory();
    let process = broker(&directory).start();
    let address = process.listen();
    let before = kib(&process, "VmRSS");
    let body = vec![7; 60 << 20];
    let strangers: Vec<Client> = (0..4)
        .map(|_| {
            let mut client = Client::connect(address);
            let frame = client.frame(160, 0, &body);
            client.send_raw(&frame[..frame.len() - 1]);
            client
        })
        .collect();
    let grown = kib(&process, "VmRSS").saturating_sub(before);
    assert!(grown < 60 << 10, "{grown} KiB more for 4 frames of 60 MiB");
    for mut client in strangers {
        client.send_raw(&[7]);
        assert_eq!(client.receive().eviction(), 1);
        client.log_in("iggy").done();
    }
    process.terminate();
}

/// Descriptors that are used up are waited for, and not asked for again and again.
#[test]
fn a_process_without_descriptors_rests_and_goes_on() {
    let directory = directory();
    let process = broker(&directory).start();
    let mut first = log_in(&process);
    let (pid, began) = (Some(process.pid()), Instant::now());
    let full = Rlimit { current: Some(descriptors(&process) + 2), ..getrlimit(Resource::Nofile) };
    let old = prlimit(pid, Resource::Nofile, full).unwrap();
    let mut waiting: Vec<Client> = (0..10).map(|_| Client::connect(process.listen())).collect();
    let failures = |log: &String| log.matches("failed to accept a connection").count();
    until("ten failures", || process.log(), |log| failures(log) >= 10);
    assert!(began.elapsed() >= Duration::from_millis(400), "no rest of 50 ms after each");
    assert_eq!(first.question(1, &[]).status(), 0, "others are served");
    prlimit(pid, Resource::Nofile, old).unwrap();
    for client in &mut waiting {
        client.log_in("iggy").done();
    }
    process.terminate();
}

/// Half of the descriptors is the engine's.
#[test]
fn connections_leave_descriptors_for_the_engine() {
    let directory = directory();
    let process = broker(&directory).after("ulimit -n 120").start();
    let address = process.listen();
    let mut clients: Vec<_> = (0..60).map(|_| Client::root(address)).collect();
    let mut late = Client::connect(address);
    let ended = late.try_receive().unwrap_err().kind();
    assert_ne!(ended, std::io::ErrorKind::WouldBlock, "it was let in");
    create(&mut clients[0], 8, &[]);
    assert_eq!(send(&mut clients[0], &to(7), &["x"]).status(), 0);
}
