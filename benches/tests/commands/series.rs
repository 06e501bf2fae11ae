//! Tests that `run scale` and `run sweep` record the machine and their warnings, and that `report`
//! reads their results.

use std::fs;

use serde_json::json;

use crate::support::{empty_test_dir, read_json, run_bench};

#[test]
fn scale_and_sweep_results_record_the_machine_and_their_warnings() {
    let dir = empty_test_dir("series");
    for preset in ["scale --shards 2", "sweep --shards 1"] {
        // The journal is not used for written appends to only two partitions, which causes a warning.
        let flags = "--total 100K --rounds 1 --partitions 2 --batch-messages 10 --journal \
                     --journal-bytes 256KiB --ack written --json a --html page";
        let text = run_bench(&dir, &format!("run {preset} {flags}"), 0);
        let point = &read_json(&dir.join("a"))[1];
        let warning = "No batch went through the journal";
        assert!(point["doubts"].to_string().contains(warning), "{point}");
        run_bench(&dir, "report a --html again", 0);
        let [page, again] = ["page", "again"].map(|it| fs::read_to_string(dir.join(it)).unwrap());
        assert_eq!(page, again);
        for shown in [text, page] {
            assert!(shown.contains(point["machine"]["kernel"].as_str().unwrap()), "{shown}");
            assert_eq!(shown.matches(warning).count(), 1, "{shown}");
        }
        assert!(run_bench(&dir, "compare a a", 2).contains("only `report` reads"));
    }
}

#[test]
fn report_reads_older_scale_and_sweep_results_but_refuses_any_other_json_array() {
    let dir = empty_test_dir("series-older");
    let speed = json!({"mb_per_s": 244.2});
    let none = json!({"mb_per_s": null});
    let scale = json!({"shards": 1, "partitions": 4, "append": speed, "poll": none});
    let sweep = json!({"batch_messages": 10, "partitions": 2, "readers": 1, "append": speed});
    let warned = json!({"shards": 2, "append": speed, "doubts": ["a < b"]});
    for (points, words) in [
        (json!([scale]), "Corelog scaling"),
        (json!([sweep]), "Corelog sweep"),
        (json!([scale, warned]), "shards 2: a &lt; b"),
    ] {
        fs::write(dir.join("a"), points.to_string()).unwrap();
        run_bench(&dir, "report a --html page", 0);
        let page = fs::read_to_string(dir.join("page")).unwrap();
        assert!(page.contains(words) && page.contains(">244<") && !page.contains("NaN"), "{page}");
    }
    for points in [json!([]), json!([1]), json!([scale, sweep])] {
        fs::write(dir.join("a"), points.to_string()).unwrap();
        assert!(run_bench(&dir, "report a --html page", 2).contains("contains no results"));
    }
}
