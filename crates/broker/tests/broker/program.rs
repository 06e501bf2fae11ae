//! Tests the broker executable: its output, its shutdown, and its startup errors.

use std::time::{Duration, Instant};

use corelog_testkit::broker::{Launcher, Signal};
use corelog_testkit::wait::until;
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

use crate::client::{Client, encode_name};
use crate::launch::{
    PASSWORD_VARIABLE, broker_launcher, log_in, open_descriptor_count, proc_status_kib, temp_dir,
};
use crate::messages::PollFrom;

#[test]
fn a_clean_shutdown_keeps_all_messages() {
    let directory = temp_dir();
    let start = || broker_launcher(&directory).start();
    let process = start();
    let mut client = log_in(&process);
    client.create_test_topic(1, &[]);
    for number in 0..100 {
        client.send_ok(0, &[&number.to_string()]);
    }
    process.terminate();
    let process = start();
    let mut client = log_in(&process);
    let all = client.poll(0, PollFrom::First, 1000);
    assert_eq!((all.messages.len(), all.last_offset), (100, 99));
    process.terminate();
}

#[test]
fn a_password_is_generated_if_none_is_configured() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).env_remove(PASSWORD_VARIABLE).start();
    let log = process.await_log("password for user iggy is");
    let line = log.lines().find(|line| line.contains("password for user iggy is")).unwrap();
    let password = line.rsplit(' ').next().unwrap();
    let mut client = Client::connect(process.listen_address());
    assert_eq!(client.log_in("iggy").eviction_reason(), 9);
    client.log_in(password).expect_ok();
    client.execute(128, &encode_name("s")).expect_ok();
    process.signal(Signal::INT);
    process.wait().assert_success();
    // The generated password is stored and is not logged again. A configured password replaces it.
    let process = broker_launcher(&directory).env_remove(PASSWORD_VARIABLE).start();
    Client::connect(process.listen_address()).log_in(password).expect_ok();
    let second_log = process.terminate();
    assert!(
        !second_log.contains(password) && !second_log.contains("password for user"),
        "{second_log}"
    );
    let process = broker_launcher(&directory).start();
    let mut client = Client::connect(process.listen_address());
    assert_eq!(client.log_in(password).eviction_reason(), 9);
    client.log_in("iggy").expect_ok();
    assert!(process.terminate().contains("password_changed"));
}

/// The password appears in neither the command line nor the log, and files hold only its hash.
#[test]
fn the_password_is_never_stored_or_logged_in_plain_text() {
    let directory = temp_dir();
    let secret = "not-to-be-found-anywhere";
    let process = broker_launcher(&directory).env(PASSWORD_VARIABLE, secret).start();
    Client::connect(process.listen_address()).log_in(secret).expect_ok();
    let line = std::fs::read(format!("/proc/{}/cmdline", process.pid())).unwrap();
    let has = |bytes: &[u8]| bytes.windows(secret.len()).any(|part| part == secret.as_bytes());
    assert!(!has(&line));
    let log = process.terminate();
    assert!(!log.contains(secret), "{log}");
    let mut files_checked = 0;
    for entry in std::fs::read_dir(directory.path()).unwrap().flatten() {
        if entry.path().is_file() {
            assert!(!has(&std::fs::read(entry.path()).unwrap()), "{:?}", entry.path());
            files_checked += 1;
        }
    }
    assert!(files_checked >= 3, "the lock, the catalog, the hash");
}

#[test]
fn print_config_shows_effective_values_and_the_line_of_an_unknown_key() {
    let directory = temp_dir();
    let file = directory.path().join("broker.toml");
    let run = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let launcher =
            broker_launcher(directory.path().join("data")).env(PASSWORD_VARIABLE, "top-secret");
        launcher.arg("--config").arg(&file).arg("print-config").run_to_exit()
    };
    let text = run("idle_timeout = \"7s\"\n").assert_success().stdout;
    assert!(text.contains("idle_timeout = \"7s\" # config file, line 1"), "{text}");
    assert!(text.contains("shards = 1 # --shards") && !text.contains("top-secret"), "{text}");
    assert!(!directory.path().join("data").exists(), "nothing was started");
    let text = run("\nidle_time = \"7s\"\n").assert_code_and_output(2, "").log;
    assert!(text.contains("broker.toml:2: unknown key \"idle_time\""), "{text}");
}

#[test]
fn log_format_json_writes_one_json_object_per_line() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).flags("--log-format json").start();
    let mut client = Client::connect(process.listen_address());
    assert_eq!(client.log_in("wrong").eviction_reason(), 9);
    client.log_in("iggy").expect_ok();
    let log = process.terminate();
    let lines = log.lines().map(|line| -> serde_json::Value {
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
fn startup_fails_with_a_short_password_or_a_busy_port_or_directory() {
    let directory = temp_dir();
    let failure_log = |launcher: Launcher| {
        let exit = launcher.run_to_exit();
        assert!(!exit.status.success(), "{exit}");
        exit.log
    };
    assert!(
        failure_log(broker_launcher(&directory).env(PASSWORD_VARIABLE, "ab")).contains("3 to 100")
    );
    // An address that is in use, and then a data directory that is in use.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let text = failure_log(broker_launcher(&directory).args(["--listen", &address]));
    assert!(text.contains(&format!("cannot listen on {address}")), "{text}");
    let process = broker_launcher(&directory).start();
    let text = failure_log(broker_launcher(&directory));
    assert!(text.contains("open in another engine"), "{text}");
    process.terminate();
}

/// Unauthenticated clients cannot fill the broker's memory.
#[test]
fn frames_of_unauthenticated_clients_are_not_buffered() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).start();
    let address = process.listen_address();
    let before = proc_status_kib(&process, "VmRSS");
    let body = vec![7; 60 << 20];
    let unauthenticated: Vec<Client> = (0..4)
        .map(|_| {
            let mut client = Client::connect(address);
            let frame = client.encode_frame(160, 0, &body);
            client.send_raw(&frame[..frame.len() - 1]);
            client
        })
        .collect();
    let grown = proc_status_kib(&process, "VmRSS").saturating_sub(before);
    assert!(grown < 60 << 10, "{grown} KiB more for 4 frames of 60 MiB");
    for mut client in unauthenticated {
        client.send_raw(&[7]);
        assert_eq!(client.receive().eviction_reason(), 1);
        client.log_in("iggy").expect_ok();
    }
    process.terminate();
}

/// When descriptors run out, the broker waits between accept attempts instead of spinning.
#[test]
fn accept_backs_off_without_descriptors_and_then_resumes() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).start();
    let mut first = log_in(&process);
    let pid = Some(process.pid());
    let began = Instant::now();
    let full = Rlimit {
        current: Some(open_descriptor_count(&process) + 2),
        ..getrlimit(Resource::Nofile)
    };
    let old = prlimit(pid, Resource::Nofile, full).unwrap();
    let mut waiting: Vec<Client> =
        (0..10).map(|_| Client::connect(process.listen_address())).collect();
    let failures = |log: &String| log.matches("failed to accept a connection").count();
    until("ten failures", || process.log(), |log| failures(log) >= 10);
    assert!(began.elapsed() >= Duration::from_millis(400), "no 50 ms backoff after each failure");
    assert_eq!(first.query(1, &[]).status(), 0, "others are served");
    prlimit(pid, Resource::Nofile, old).unwrap();
    for client in &mut waiting {
        client.log_in("iggy").expect_ok();
    }
    process.terminate();
}

/// Half of the descriptors are reserved for the engine.
#[test]
fn connections_leave_descriptors_for_the_engine() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).with_shell_setup("ulimit -n 120").start();
    let address = process.listen_address();
    let mut clients: Vec<_> = (0..60).map(|_| Client::connect_as_root(address)).collect();
    let mut late = Client::connect(address);
    let ended = late.try_receive().unwrap_err().kind();
    assert_ne!(ended, std::io::ErrorKind::WouldBlock, "the connection was accepted");
    clients[0].create_test_topic(8, &[]);
    assert_eq!(clients[0].send_to(7, &["x"]).status(), 0);
}
