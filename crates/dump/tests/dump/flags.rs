//! Formatting flags never hide a row: every batch or message that was appended is printed.

use crate::support::{ScratchDir, Segment, run};

/// Tries every subset of the `show` flags that affect presentation and not selection (Kafka PR
/// 4396).
#[test]
fn show_prints_every_row_with_any_combination_of_formatting_flags() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[3, 1, 7, 2]);
    let path = segment.write(&scratch, "p");
    for payload in ["", "--payload text", "--payload hex", "--payload base64", "--payload none"] {
        for bits in 0..32 {
            let flags = ["--messages", "--ndjson", "--reverse", "--no-mmap", "--direct"];
            let mut args =
                Vec::from_iter((0..5).filter(|bit| bits >> bit & 1 == 1).map(|bit| flags[bit]));
            let messages = bits & 1 == 1;
            args.extend(messages.then_some(payload));
            let output = run(&format!("show {}", args.join(" ")), &path, 0);
            let lines = if messages { 13 } else { 4 };
            assert_eq!(output.out.lines().count(), lines, "{args:?}: {output:?}");
            // The payloads are not UTF-8, which causes one warning in JSON.
            let is_lossy = args.contains(&"--payload text") && args.contains(&"--ndjson");
            assert_eq!(output.err.lines().count(), usize::from(is_lossy), "{args:?}: {output:?}");
        }
    }
}
