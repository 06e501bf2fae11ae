//! Tests the broker executable as it is deployed: mounted secrets, inherited variables, directory
//! modes and clients of other protocols.

use std::fs::{self, Permissions};
use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use corelog_testkit::broker::{Launcher, Process};
use corelog_testkit::wait::until;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tempfile::TempDir;

use crate::client::{Client, PASSWORD, join};
use crate::launch::{PASSWORD_VARIABLE, broker_launcher, launcher_without_args, log_in, temp_dir};

/// Returns a launcher for a broker in `dir`. Each word of `args_and_env` is an argument, or an
/// environment variable if it contains `=`.
fn launcher(dir: &TempDir, args_and_env: &str) -> Launcher {
    let is_offline = args_and_env.split(' ').any(|word| matches!(word, "backup" | "tier"));
    let launcher = match is_offline {
        true => launcher_without_args().flags("--data data").env("CORELOG_SHARDS", "1"),
        false => broker_launcher("data").env_remove(PASSWORD_VARIABLE),
    };
    let launcher = launcher.working_dir(dir);
    args_and_env.split_whitespace().fold(launcher, |launcher, word| match word.split_once('=') {
        Some((name, value)) => launcher.env(name, value),
        None => launcher.arg(word),
    })
}

fn start_broker(dir: &TempDir, args_and_env: &str) -> Process {
    launcher(dir, args_and_env).start()
}

/// Runs a command and returns its output, as an error if the command failed.
fn run_broker_command(dir: &TempDir, args_and_env: &str) -> Result<String, String> {
    let exit = launcher(dir, args_and_env).run_to_exit();
    if exit.status.success() { Ok(exit.combined_output()) } else { Err(exit.combined_output()) }
}

#[test]
fn the_root_password_file_is_read_and_flags_override_variables_and_the_config_file() {
    let dir = temp_dir();
    fs::write(dir.path().join("toml"), "root_password_file = 'secret'").unwrap();
    for (contents, words, password) in [
        (" one two \n", "CORELOG_ROOT_PASSWORD_FILE=secret", " one two "),
        ("\u{feff}flag\r\n", "CORELOG_ROOT_PASSWORD=variable --root-password-file secret", "flag"),
        ("key", "--config toml", "key"),
        ("key", "CORELOG_ROOT_PASSWORD=variable --config toml", "variable"),
    ] {
        fs::write(dir.path().join("secret"), contents).unwrap();
        let program = start_broker(&dir, words);
        Client::connect(program.listen_address()).log_in(password).expect_ok();
        program.terminate();
    }
    run_broker_command(&dir, "CORELOG_ROOT_PASSWORD_FILE=absent backup copy").unwrap();
}

#[test]
fn an_unusable_password_file_is_reported_without_its_contents() {
    let dir = temp_dir();
    for (contents, words, expected) in [
        ("\n", "secret", "secret: the password must be 3 to 100 bytes long, got 0"),
        ("iggy\nhunter2\n", "secret", "on one line"),
        ("", "absent", "absent: No such file"),
        ("", ".", "expected a regular file"),
        ("hunter2", "secret CORELOG_ROOT_PASSWORD=hunter2", "unset one of them"),
    ] {
        fs::write(dir.path().join("secret"), contents).unwrap();
        let text =
            run_broker_command(&dir, &format!("print-config CORELOG_ROOT_PASSWORD_FILE={words}"))
                .unwrap_err();
        assert!(text.contains(expected) && !text.contains("hunter2"), "{text}");
    }
    let text = run_broker_command(&dir, "print-config --root-password-file secret").unwrap();
    assert!(text.contains("from root_password_file") && !text.contains("hunter2"), "{text}");
}

#[test]
fn an_unknown_variable_is_refused_with_a_suggestion() {
    let dir = temp_dir();
    for (name, expected) in [
        ("CORELOG_TSL_CERT", "did you mean CORELOG_TLS_CERT?"),
        ("CORELOG_TEIR", "did you mean CORELOG_TIER?"),
        ("CORELOG_DATA_DIR", "did you mean CORELOG_DATA?"),
        ("CORELOG_PASSWORD", "did you mean CORELOG_ROOT_PASSWORD?"),
        ("CORELOG_PORT", "did you mean CORELOG_LISTEN?"),
        ("corelog_shards", "did you mean CORELOG_SHARDS?"),
        ("CORELOG_\x1b[2J", "CORELOG_\\u{1b}[2J; see corelog-broker --help"),
    ] {
        for command in ["print-config", "backup copy", ""] {
            let exit = launcher(&dir, &format!("{command} {name}=hunter2")).run_to_exit();
            let text = exit.combined_output();
            assert_eq!(exit.status.code(), Some(2), "{text}");
            assert!(text.contains(expected) && !text.contains("hunter2"), "{text}");
        }
    }
    let text = run_broker_command(&dir, "print-config CORELOG_A=1 CORELOG_B=1").unwrap_err();
    assert!(text.contains("CORELOG_A;") && text.contains("CORELOG_B;"), "{text}");
    run_broker_command(&dir, "--help CORELOG_TEIR=x").unwrap();
    assert!(!dir.path().join("data").exists());
}

#[test]
fn the_variables_of_kubernetes_services_and_of_the_tests_are_ignored() {
    let dir = temp_dir();
    let program = start_broker(
        &dir,
        "CORELOG_TEST_DIR=x CORELOG_STEPS=x CORELOG_SERVICE_HOST=x CORELOG_SERVICE_PORT_TCP=x \
         CORELOG_PORT=x CORELOG_0_SERVICE_HOST=x CORELOG_0_PORT_8090_TCP_ADDR=x",
    );
    let log = program.terminate();
    assert!(!log.contains("variable"), "{log}");
}

#[test]
fn listening_beyond_loopback_without_tls_must_be_allowed() {
    let dir = temp_dir();
    for words in ["print-config --listen [::]:0", "--listen 0.0.0.0:0"] {
        let text = run_broker_command(&dir, words).unwrap_err();
        assert!(text.contains("tls_cert") && text.contains("allow_plaintext"), "{text}");
    }
    let mut config = corelog_broker::Config::new(dir.path().join("data"));
    config.listen = "0.0.0.0:0".parse().unwrap();
    let error = corelog_broker::Broker::start(config).err().expect("it must not start");
    assert!(error.to_string().contains("allow_plaintext"), "{error}");
    assert!(!dir.path().join("data").exists());

    run_broker_command(&dir, "print-config --listen [::ffff:127.0.0.2]:0").unwrap();
    start_broker(&dir, "--listen 0.0.0.0:0 CORELOG_ALLOW_PLAINTEXT=true --tier ./bucket")
        .terminate();
    // Commands that serve no clients do not need the option.
    fs::write(dir.path().join("toml"), "listen = '0.0.0.0:0'\ntier = './bucket'").unwrap();
    for command in ["backup copy", "tier hand-over", "tier restore --data restored"] {
        run_broker_command(&dir, &format!("--config toml {command}")).unwrap();
    }
}

#[test]
fn listening_for_peers_beyond_loopback_without_tls_must_be_allowed() {
    let dir = temp_dir();
    fs::write(dir.path().join("secret"), "0123456789abcdef").unwrap();
    let node = "print-config --cluster-listen 0.0.0.0:1 --cluster-advertise node:1 \
                --cluster-secret-file secret";
    let text = run_broker_command(&dir, node).unwrap_err();
    assert!(text.contains("cluster_tls_ca") && text.contains("allow_plaintext"), "{text}");
    run_broker_command(&dir, &format!("{node} CORELOG_ALLOW_PLAINTEXT=true")).unwrap();
}

#[test]
fn new_directories_are_private_and_existing_ones_keep_their_mode() {
    let dir = temp_dir();
    let mode = |name| fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o777;
    let set = |name, mode| {
        fs::set_permissions(dir.path().join(name), Permissions::from_mode(mode)).unwrap()
    };
    let program = start_broker(&dir, "--tier ./bucket CORELOG_ROOT_PASSWORD=iggy");
    let mut client = log_in(&program);
    client.create_test_topic(1, &[]);
    drop(client);
    assert_eq!(mode("data") & 0o007, 0);
    set("data", 0o700);
    run_broker_command(&dir, "backup strict").unwrap();
    set("data", 0o755);
    run_broker_command(&dir, "backup backups/online").unwrap();
    run_broker_command(&dir, "backup data/streams/a/b").unwrap_err();
    assert!(!dir.path().join("data/streams/a").exists());
    program.terminate();
    fs::create_dir(dir.path().join("existing")).unwrap();
    set("existing", 0o755);
    for words in
        ["backup offline", "backup existing", "tier hand-over", "tier restore --data restored"]
    {
        run_broker_command(&dir, &format!("--tier ./bucket {words}")).unwrap();
    }
    assert_eq!(
        ["bucket", "backups/online", "offline", "restored"].map(|it| mode(it) & 0o007),
        [0; 4]
    );
    start_broker(&dir, "--tier ./bucket");
    assert_eq!(["data", "existing", "strict"].map(mode), [0o755, 0o755, 0o700]);
}

#[test]
fn a_single_node_advertises_the_configured_address_or_the_one_the_client_dialled() {
    let dir = temp_dir();
    for (words, host, port) in [
        ("", "127.0.0.1", None),
        ("--advertise broker.example:9", "broker.example", Some(9)),
        ("--advertise [::1]:9", "::1", Some(9)),
    ] {
        let program = start_broker(
            &dir,
            &format!("CORELOG_ROOT_PASSWORD=iggy --listen 0.0.0.0:0 --allow-plaintext {words}"),
        );
        let bound = program.listen_address().port();
        let mut client = Client::connect(SocketAddr::from(([127, 0, 0, 1], bound)));
        client.log_in(PASSWORD).expect_ok();
        let expected = join([
            &[host.len() as u8, 0, 0, 0],
            host.as_bytes(),
            &port.unwrap_or(bound).to_le_bytes(),
        ]);
        let body = client.query(12, &[]).body;
        assert!(body.windows(expected.len()).any(|it| it == expected), "{}", body.escape_ascii());
        drop(client);
        program.terminate();
    }
    assert!(
        run_broker_command(&dir, "--advertise 0.0.0.0:9 print-config")
            .unwrap_err()
            .contains("to dial")
    );
}

#[test]
fn clients_of_other_protocols_are_disconnected_at_once_and_logged() {
    let dir = temp_dir();
    let program = broker_launcher(&dir).start();
    let address = program.listen_address();
    // Recorded from Python's apache-iggy 0.8.0.
    let ping = b"\x04\0\0\0\x01\0\0\0";
    let login = b"\x1c\0\0\0&\0\0\0\x04iggy\x04iggy\x06\0\0\x000.10.0\0\0\0\0";
    for (bytes, refusals, cause) in [
        (&login[..], 1, "Iggy before 0.11"),
        (ping, 1, "Iggy before 0.11"),
        (&join([ping, login]), 2, "Iggy before 0.11"),
        (b"GET /ready HTTP/1.1\r\n\r\n", 0, "HTTP"),
        (b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0", 0, "Kafka"),
    ] {
        let mut client = Client::connect(address);
        let mut reply = Vec::new();
        let peer = client.socket().local_addr().unwrap().to_string();
        client.send_raw(bytes);
        client.socket().read_to_end(&mut reply).unwrap();
        assert_eq!(reply, 7_u64.to_le_bytes().repeat(refusals));
        drop(client);
        let is_logged = |line: &str| line.contains(&peer) && line.contains(cause);
        until(cause, || program.log(), |log| log.lines().any(is_logged));
    }
}

#[test]
fn the_fallback_from_io_uring_is_logged_once_unless_a_runtime_is_chosen() {
    let dir = temp_dir();
    corelog_testkit::without_io_uring(rustix::io::Errno::PERM.raw_os_error(), || {
        for (words, warnings) in [("", 1), ("--runtime epoll", 0)] {
            let program = start_broker(&dir, &format!("CORELOG_ROOT_PASSWORD={PASSWORD} {words}"));
            log_in(&program);
            let log = program.terminate();
            assert_eq!(log.matches("allow io_uring_setup").count(), warnings, "{log}");
        }
        run_broker_command(&dir, "backup copy").unwrap();
        let text =
            run_broker_command(&dir, "CORELOG_ROOT_PASSWORD=iggy --runtime ring").unwrap_err();
        assert!(text.contains("--runtime epoll"), "{text}");
    });
}

#[test]
fn a_single_shard_is_pinned_to_a_cpu_only_if_the_pin_or_cpus_option_requests_it() {
    let dir = temp_dir();
    fs::write(dir.path().join("toml"), "pin = 'always'").unwrap();
    let allowed = sched_getaffinity(None).unwrap().count();
    for (words, expected) in [
        ("", allowed),
        ("--pin always", 1),
        ("--config toml", 1),
        ("--cpus 0-1023", 1),
        ("--cpus 0-1023 CORELOG_PIN=never", allowed),
    ] {
        let program = start_broker(&dir, words);
        let threads = fs::read_dir(format!("/proc/{}/task", program.pid())).unwrap();
        let ids = threads.filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok());
        let sets = ids.filter_map(|id| sched_getaffinity(Pid::from_raw(id)).ok());
        assert_eq!(sets.map(|set| set.count()).min(), Some(expected), "{words}");
        program.terminate();
    }
    assert!(run_broker_command(&dir, "--pin yes").unwrap_err().contains("auto, always, never"));
}

#[test]
fn cpus_outside_the_inherited_affinity_are_used_and_missing_ones_are_reported() {
    let allowed = sched_getaffinity(None).unwrap();
    let cpus: Vec<_> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
    let mut last = CpuSet::new();
    last.set(cpus[cpus.len() - 1]);
    sched_setaffinity(None, &last).unwrap();
    let dir = temp_dir();
    let program = start_broker(&dir, &format!("--cpus {},1022-1023", cpus[0]));
    sched_setaffinity(None, &allowed).unwrap();
    let threads = fs::read_dir(format!("/proc/{}/task", program.pid())).unwrap();
    let ids = threads.filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok());
    let mut sets = ids.filter_map(|id| sched_getaffinity(Pid::from_raw(id)).ok());
    assert!(sets.any(|set| set.count() == 1 && set.is_set(cpus[0])));
    let log = program.terminate();
    let warning = log.lines().find(|line| line.contains("cpus_unavailable")).expect(&log);
    assert!(warning.contains("[1022, 1023]"), "{warning}");
}

#[test]
fn a_tiny_memory_limit_is_refused() {
    assert!(
        run_broker_command(&temp_dir(), "--memory-limit 31MiB")
            .unwrap_err()
            .contains("at least 32MiB")
    );
}
