//! Mistakes in setting a cluster up, ways out of one, and directories of released formats.

use std::fs;
use std::net::TcpStream;
use std::path::Path;

use super::failover::{payloads, stored};
use crate::nodes::Nodes;
use crate::client::{Client, name, named};
use crate::messages::{ME, create, send, to};
use crate::observe::{scrape, until};
use crate::running::Running;

#[test]
fn invalid_options_are_named() {
    let nodes = Nodes::new();
    fs::write(nodes.path("short"), "too short\n").unwrap();
    let node = "--cluster-listen 127.0.0.1:1 --cluster-secret-file secret";
    for (args, hint) in [
        ("--cluster-listen 127.0.0.1:1".to_owned(), "needs cluster_secret_file"),
        ("--cluster-secret-file secret".to_owned(), "needs cluster_listen"),
        (format!("{node} --cluster-secret-file short"), "short: a secret needs at least 16 bytes"),
        (format!("{node} --cluster-listen 0.0.0.0:1"), "set cluster_advertise"),
        (format!("{node} --listen 0.0.0.0:2"), "set advertise"),
        (format!("{node} --listen 127.0.0.1:1"), "different ports"),
        (format!("{node} --advertise example"), "expected a host and a port"),
        (format!("{node} --cluster-tls-ca secret"), "needs tls_cert"),
        (format!("{node} --cluster-checkpoint 1ms"), "at least 100ms"),
        (format!("{node} --cluster grow"), "expected status, init, add"),
    ] {
        let only_check = (!args.contains("grow")).then_some("--print-config");
        let args: Vec<&str> = args.split(' ').chain(["--data", "d"]).chain(only_check).collect();
        let error = nodes.run(&args).unwrap_err();
        assert!(error.contains(hint) && !error.contains("too short"), "{args:?}: {error}");
    }
    assert!(!nodes.path("d").exists());
}

#[test]
fn strangers_and_nodes_with_data_are_kept_out() {
    let mut nodes = Nodes::new();
    nodes.start_with(1, &[]);
    nodes.log_in(1).ask(128, &name("precious")).done();
    nodes.stop(1);
    fs::write(nodes.path("other"), "another secret of the tests").unwrap();
    nodes.start(0);
    nodes.start(1);
    nodes.start_with(2, &["--cluster-listen", &nodes.peer(2), "--cluster-secret-file", "other"]);
    let refusal = |words: &[&str]| nodes.command(0, words).unwrap_err();
    assert!(refusal(&["add", &nodes.peer(1)]).contains("run `init` first"));
    until("explained", || {
        let (status, why) = nodes.ready(0);
        status == 503 && why.contains("in no cluster") && why.contains("role: none")
    });
    assert!(nodes.command(2, &["init"]).unwrap_err().contains("another cluster secret"));
    nodes.command(0, &["init"]).unwrap();
    assert!(refusal(&["add", &nodes.peer(2)]).contains("another cluster secret"));
    assert!(refusal(&["add", &nodes.peer(1)]).contains("it has data"));
    assert!(refusal(&["remove", "17"]).contains("no member has the id"));
    nodes.command(1, &["init"]).unwrap();
    assert!(refusal(&["add", &nodes.peer(1)]).contains("another cluster;"));
    assert_eq!(nodes.command(0, &["init"]).unwrap().lines().count(), 3, "it is still alone");
    assert!(!nodes.log_in(1).question(200, &named("precious")).body.is_empty());
    until("logged", || nodes.log(2).contains("peer_refused"));
}

#[test]
fn a_wiped_node_is_another_node_and_a_survivor_can_begin_anew() {
    let mut nodes = Nodes::new();
    nodes.form();
    let mut client = nodes.log_in(0);
    create(&mut client, 1, &[]);
    send(&mut client, &to(0), &["kept"]);
    nodes.kill(1);
    fs::remove_dir_all(nodes.path("1")).unwrap();
    nodes.start(1);
    assert!(nodes.command(0, &["add", &nodes.peer(1)]).unwrap_err().contains("use `replace`"));
    assert_eq!(
        nodes.command(2, &["replace", &nodes.peer(1), &nodes.peer(1)]).unwrap().lines().count(),
        5
    );
    assert!(nodes.command(1, &["force-init"]).unwrap_err().contains("has a leader"));
    // Only nodes 0 and 1 can have this, and node 1 hardly has the time to apply it.
    nodes.kill(2);
    assert_eq!(send(&mut client, &to(0), &["last"]).status(), 0);
    nodes.kill(0);
    nodes.kill(1);

    assert!(nodes.run(&["--data", "1"]).unwrap_err().contains("belongs to a cluster"));
    assert!(
        nodes
            .run(&["--data", "1", "--rebuild-catalog"])
            .unwrap_err()
            .contains("belongs to a cluster")
    );
    fs::remove_dir_all(nodes.path("2")).unwrap();
    nodes.run(&["--data", "1", "--backup", "2"]).unwrap();
    nodes.start_with(2, &[]);
    assert_eq!(payloads(&mut nodes.log_in(2))[0], "kept");
    nodes.start(1);
    assert_eq!(nodes.command(1, &["force-init"]).unwrap().lines().count(), 3);
    // Longer than a lease.
    std::thread::sleep(std::time::Duration::from_secs(3));
    let mut client = nodes.log_in(1);
    assert_eq!(send(&mut client, &to(0), &["new"]).status(), 0);
    client.ask(128, &name("other")).done();
    assert_eq!(
        (payloads(&mut client), client.question(200, &named("other")).body.is_empty()),
        (vec!["kept".into(), "last".into(), "new".into()], false)
    );

    fs::remove_dir_all(nodes.path("0")).unwrap();
    nodes.start(0);
    let silent: Vec<_> = (0..40).map(|_| TcpStream::connect(nodes.peer(0)).unwrap()).collect();
    nodes.command(1, &["add", &nodes.peer(0)]).unwrap();
    drop(silent);
    nodes.command(1, &["remove", &nodes.peer(1)]).unwrap();
    assert_eq!(payloads(&mut nodes.log_in(0)), ["kept", "last", "new"]);
}

#[test]
fn a_single_node_does_not_know_the_commands_of_a_cluster() {
    let broker = Running::start();
    let mut client = broker.log_in();
    assert_eq!([14, 103, 104, 123].map(|code| client.question(code, &[]).status()), [3; 4]);
}

/// `tests/fixtures/README.md` of the engine lists the contents.
#[test]
fn format_5_opens_after_a_close_and_after_a_kill_and_the_manual_lists_its_metrics() {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/format-5.tar.gz");
    for directory in ["closed", "killed"] {
        let mut nodes = Nodes::new();
        corelog_testkit::archive::extract(&archive, &nodes.path(""));
        fs::rename(nodes.path(directory), nodes.path("0")).unwrap();
        nodes.start(0);
        let mut client: Client = nodes.log_in(nodes.leader());
        assert_eq!(payloads(&mut client), ["before", "small", "LLLLLLLL", "last"], "{directory}");
        assert_eq!(stored(&mut client, &ME), Some(2));
        assert!(!client.question(31, &named("late")).body.is_empty());
        assert!(!client.question(200, &named("late")).body.is_empty());

        let (manual, metrics) =
            (include_str!("../../../../../docs/cluster.md"), scrape(nodes.metrics(0)));
        let names =
            metrics.lines().filter_map(|line| line.strip_prefix("# TYPE corelog_broker_cluster_"));
        let listed: Vec<_> = names
            .map(|line| manual.contains(&format!("`{}`", line.split(' ').next().unwrap())))
            .collect();
        assert_eq!(listed, [true; 11]);
    }
}
