//! Options as users write them: equivalent spellings, and error messages that name the cause.

use std::fs;

use tempfile::TempDir;

use crate::launch::{broker_launcher, launcher_without_args, log_in, temp_dir};

/// The program's working directory. `HOME` is its subdirectory `me`.
struct WorkDir(TempDir);

impl WorkDir {
    fn new() -> WorkDir {
        let dir = temp_dir();
        fs::create_dir(dir.path().join("me")).unwrap();
        WorkDir(dir)
    }

    /// Runs the program with `file` as its configuration file. Returns the exit code and the output
    /// without comments.
    fn run_with_config_file(
        &self,
        file: &[u8],
        args: &[&str],
        env: &[(&str, &str)],
    ) -> (i32, String) {
        let home = self.0.path().join("me");
        fs::write(home.join("b.toml"), file).unwrap();
        let launcher = launcher_without_args()
            .working_dir(&self.0)
            .env("HOME", &home)
            .env("CORELOG_CONFIG", "me/b.toml");
        let output = launcher.envs(env).args(args).run_to_exit();
        let text = output.combined_output();
        let lines: Vec<_> = text.lines().map(|line| line.split(" # ").next().unwrap()).collect();
        (output.status.code().unwrap(), lines.join("\n"))
    }

    fn print_config(&self, file: &str) -> (i32, String) {
        self.run_with_config_file(file.as_bytes(), &["print-config"], &[("CORELOG_DATA", "d")])
    }
}

#[test]
fn alternative_option_spellings_equal_the_canonical_one() {
    let work_dir = WorkDir::new();
    let set = rustix::thread::sched_getaffinity(None).unwrap();
    let cpu = (0..).find(|cpu| set.is_set(*cpu)).unwrap();
    let next = cpu + 1;
    let cpus = format!("cpus = '{cpu}-{next}'");
    for (form, clean) in [
        ("listen = 'localhost:8091'", "listen = '127.0.0.1:8091'"),
        ("listen = 'tcp://127.0.0.1:8091'", "listen = '127.0.0.1:8091'"),
        ("metrics = 'http://localhost:9090/'", "metrics = '127.0.0.1:9090'"),
        ("log_level = 'DEBUG'\nlog_format = 'JSON'", "log_level = 'debug'\nlog_format = 'json'"),
        ("LOG-LEVEL = ' Warning '", "log_level = 'warn'"),
        ("runtime = 'Ring'\ndirect_io = 'PREFERRED'", "runtime = 'ring'\ndirect_io = 'preferred'"),
        (&format!("cpus = [{cpu}, {next}]"), &cpus),
        (&format!("cpus = ['{cpu} - {next}', {cpu}]"), &cpus),
        (&format!("cpus = '[{cpu}, {next}]'"), &cpus),
        (&format!("cpus = '{next} {cpu}'"), &cpus),
        ("\u{feff}shards = '2'\r\nconnections = '1_000'\r\n", "shards = 2\nconnections = 1000"),
        ("frame_bytes = 1e6\nidle_timeout = '30 S'", "frame_bytes = '1MB'\nidle_timeout = '30s'"),
        ("journal = 'ON'\njournal-bytes = 1048576", "journal = true\njournal_bytes = '1MiB'"),
        ("journal = 'Off'\njournal_bytes = 'Auto'\nopen_lazily = 'auto'", "journal = false"),
        ("journal = 'AUTO'", "journal = 'auto'"),
        ("metrics = 'off'\nshards = 'auto'\ncpus = 'ALL'\nruntime = 'auto'", ""),
    ] {
        let expected = work_dir.print_config(clean);
        assert_eq!(expected.0, 0, "{clean}: {}", expected.1);
        assert_eq!(work_dir.print_config(form), expected, "{form}");
    }
    let env = [("CORELOG_DATA", "d\r"), ("CORELOG_SHARDS", "2\r")];
    assert_eq!(
        work_dir.run_with_config_file(b"", &["print-config"], &env),
        work_dir.print_config("shards = 2")
    );
}

#[test]
fn errors_for_ambiguous_or_mistyped_options_name_the_cause() {
    let work_dir = WorkDir::new();
    for (file, why) in [
        ("listen = 'localhost'", "the port is missing"),
        ("listen = 8090", "127.0.0.1:8090 for this machine only, or 0.0.0.0:8090"),
        ("metrics = ':9090'", "the host is missing"),
        ("listen = '::1:8090'", "needs brackets"),
        ("listen = 'localhost:80900'", "the port is not from 0 to 65535"),
        ("listen = '127.1:8090'", "expected an address"),
        ("idle_timeout = 30", "the unit is missing; write 30s or 30ms"),
        ("journal = '64MiB'", "journal: \"64MiB\": expected true or false"),
        ("journal_bytes = 'big'", "expected a size"),
        ("journal_size = 1", "did you mean \"journal"),
        ("cpus = []", "expected a CPU list"),
        ("cpus = [0.5]", "found float"),
        ("lisen = 1", "did you mean \"listen\"?"),
        ("cache_bytes = 1", "did you mean \"engine_cache_bytes\"?"),
        ("CORELOG_SHARDS = 1", "did you mean \"shards\"?"),
        ("zeta = 1", "see corelog-broker --help"),
        ("[engine]\ncache_bytes = 1", "no sections"),
        ("log_level = 'off'\nlog-level = 'info'", "b.toml:2: log-level: already set on line 1"),
        ("data = '~other/x'", "another user's home directory is not expanded"),
        ("data = '$STATE/x'", "variables other than $HOME are not expanded"),
        ("data = '\"x\"'", "the quotes are part of the value"),
    ] {
        let (code, text) = work_dir.print_config(file);
        assert!(code == 2 && text.contains(why), "{file}: {text}");
    }
    for (file, args, why) in [
        (&b"\xff\xfed\0"[..], &[][..], "UTF-16"),
        (b"\n# \xe4\n", &[], "b.toml:2: invalid UTF-8"),
        (b"", &["--lisen", "x"], "'--listen'"),
        (b"", &["--log_level=info"], "'--log-level'"),
        (b"", &["--config", "\x1b[2J"], "\\u{1b}[2J: No such file"),
        (b"", &["backup", "x", "rebuild-catalog"], "unexpected argument"),
    ] {
        let (code, text) = work_dir.run_with_config_file(file, args, &[]);
        assert!(code == 2 && text.contains(why), "{why}: {text}");
    }
}

#[test]
fn journal_options_can_be_set_by_file_flag_and_variable() {
    let work_dir = WorkDir::new();
    let expected =
        work_dir.print_config("journal = true\njournal_bytes = '4GiB'\nopen_lazily = false");
    let lines = "\njournal = true\njournal_bytes = \"4GiB\"\nopen_lazily = false\n";
    assert!(expected.0 == 0 && expected.1.contains(lines), "{}", expected.1);
    let flags = "--data d --journal --journal-bytes 4GiB --open-lazily=false print-config";
    let flags: Vec<_> = flags.split(' ').collect();
    assert_eq!(
        work_dir.run_with_config_file(b"journal = false\nopen_lazily = true", &flags, &[]),
        expected
    );
    let env = [
        ("CORELOG_DATA", "d"),
        ("CORELOG_JOURNAL", "1"),
        ("CORELOG_JOURNAL_BYTES", "4096MiB"),
        ("CORELOG_OPEN_LAZILY", "no"),
    ];
    assert_eq!(work_dir.run_with_config_file(b"", &["print-config"], &env), expected);
    // If `open_lazily` were printed with a value, a saved configuration would no longer derive it
    // from `journal`.
    assert!(work_dir.print_config("journal = true").1.contains("# open_lazily is not set"));
}

#[test]
fn a_tilde_expands_to_the_home_directory_in_config_files_flags_and_variables() {
    let work_dir = WorkDir::new();
    let expected = format!("data = \"{}/me/x\"", work_dir.0.path().display());
    for (file, args, env) in [
        ("data = '~/x'", &["print-config"][..], &[][..]),
        ("data = '${HOME}/x'", &["print-config", "--config=~/b.toml"], &[]),
        ("data = '$HOME/x'", &["print-config"], &[("CORELOG_CONFIG", "~/b.toml")]),
        ("", &["print-config"], &[("CORELOG_DATA", "~/x")]),
        ("", &["print-config", "--data=~/x"], &[]),
    ] {
        let (_, text) = work_dir.run_with_config_file(file.as_bytes(), args, env);
        assert!(text.contains(&expected), "{file} {args:?} {env:?}: {text}");
    }
    let launcher =
        broker_launcher("~/x").working_dir(&work_dir.0).env("HOME", work_dir.0.path().join("me"));
    let process = launcher.flags("--listen localhost:0").start();
    log_in(&process);
    process.terminate();
    assert_eq!(work_dir.run_with_config_file(b"data = '~/x'", &["backup", "~/y"], &[]).0, 0);
    assert!(work_dir.0.path().join("me/y/catalog.redb").exists());
    assert!(!work_dir.0.path().join("~").exists());

    let print = |env| work_dir.run_with_config_file(b"data = '~/x'", &["print-config"], env).1;
    assert!(print(&[("HOME", "")]).contains("HOME is not set"));
    fs::create_dir_all(work_dir.0.path().join("~/x")).unwrap();
    assert!(print(&[]).contains("write \"./~/x\" or"), "{}", print(&[]));
}

#[test]
fn print_config_refuses_the_same_options_as_startup() {
    let work_dir = WorkDir::new();
    let conflict =
        ["engine_write_bytes =", "engine_cache_bytes (1073741824)", "engine_lease_bytes"];
    for (flags, parts) in [
        ("--engine-cache-bytes 1GiB", &conflict[..]),
        ("--engine-read-bytes 128MiB", &["engine_read_bytes =", "engine_lease_bytes (25165824)"]),
        ("--engine-open-files 0", &["engine_open_files = 0"]),
        ("--frame-bytes 1", &["frame_bytes: 1 is out of range"]),
        ("--shards 0", &["shards = 0"]),
        ("--shards 1025", &["from 1 to 1024"]),
        ("--journal --journal-bytes 64", &["journal_bytes = 64", "from 256KiB to 4GiB"]),
        ("--journal-bytes 5GiB", &["journal_bytes = 5368709120"]),
        ("--cpus 60000", &["cpus: this process may use none"]),
        ("--data me/b.toml/x", &["me/b.toml/x: Not a directory"]),
    ] {
        let mut args = vec!["--data", "d", "--listen", "127.0.0.1:0"];
        args.extend(flags.split(' '));
        let (code, text) = work_dir.run_with_config_file(b"", &args, &[]);
        assert!(code == 1 && parts.iter().all(|part| text.contains(part)), "{flags}: {text}");
        args.push("print-config");
        assert_eq!(work_dir.run_with_config_file(b"", &args, &[]), (code, text));
    }
    let (code, text) = work_dir.print_config("listen = '0.0.0.0:9'\nmetrics = 'localhost:9'");
    assert!(code == 1 && text.contains("listen (0.0.0.0:9) and metrics (127.0.0.1:9)"), "{text}");
    assert!(!work_dir.0.path().join("d").exists());
}
