//! Formatting flags never hide a row: every batch or message that was appended is printed.

use crate::support::{ScratchDir, Segment, dump};

/// Tries every subset of the `show` flags that affect presentation and not selection (Kafka PR
/// 4396).
#[test]
fn show_prints_every_row_with_any_combination_of_formatting_flags() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[3, 1, 7, 2]);
    let path = segment.write(&scratch, "p");
    let path = path.to_str().expect("UTF-8");
    let payloads = [
        &[][..],
        &["--payload", "text"],
        &["--payload", "hex"],
        &["--payload", "base64"],
        &["--payload", "none"],
    ];
    for payload in payloads {
        for bits in 0..32_u32 {
            let flags = ["--messages", "--ndjson", "--reverse", "--no-mmap", "--direct"];
            let mut args = vec!["show"];
            args.extend((0..5).filter(|bit| bits >> bit & 1 == 1).map(|bit| flags[bit as usize]));
            let messages = bits & 1 == 1;
            if messages {
                args.extend_from_slice(payload);
            }
            args.push(path);
            let output = dump(&args).expect_exit(0);
            assert_eq!(
                output.out.lines().count(),
                if messages { 13 } else { 4 },
                "{args:?}: {output:?}"
            );
            // The payloads are not UTF-8, which causes one warning in JSON.
            let is_lossy = args.contains(&"text") && args.contains(&"--ndjson");
            assert_eq!(output.err.lines().count(), usize::from(is_lossy), "{args:?}: {output:?}");
        }
    }
}
