//! The broker on a file system without O_DIRECT.

use std::process::Command;

#[test]
fn the_refusal_names_the_flag() {
    let dir = tempfile::tempdir().unwrap();
    let script =
        r#"mount -t ramfs none "$1" && exec timeout 60 "$0" --data "$1/data" --listen 127.0.0.1:0"#;
    let output = Command::new("unshare")
        .args(["-m", "sh", "-c", script, env!("CARGO_BIN_EXE_corelog-broker")])
        .arg(dir.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("pass --direct-io preferred") && !text.contains("DirectIo::"), "{text}");
}
