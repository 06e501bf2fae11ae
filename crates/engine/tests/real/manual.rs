//! The Rust blocks of the README and the manual, each copied into a module here.

use std::fs;
use std::path::Path;

use crate::support::*;

#[rustfmt::skip]
mod readme_example {
    fn main() -> corelog::Result<()> {
        let engine = corelog::Engine::open("log")?;
        let orders = engine.topic("shop", "orders")?; // created on first use
        orders.append(b"hello").wait()?; // durable
        for record in orders.read(..) {
            println!("{}", String::from_utf8_lossy(record?.payload()));
        }
        Ok(())
    }

    pub(super) const MAIN: fn() -> corelog::Result<()> = main;
}

#[rustfmt::skip]
mod job_queue_example {
    fn main() -> corelog::Result<()> {
        let engine = corelog::Engine::open("log")?;
        let jobs = engine.topic("shop", "jobs")?;
        jobs.append_all(["pack", "ship"]).wait()?;
        let worker = jobs.consumer("worker").wait()?;
        for job in worker.read() {
            let job = job?;
            println!("job {}: {}", job.offset(), String::from_utf8_lossy(job.payload()));
            worker.commit(job.offset()).wait()?;
        }
        jobs.trim(worker.position().wait()?).wait()
    }

    pub(super) const MAIN: fn() -> corelog::Result<()> = main;
}

#[rustfmt::skip]
mod exactly_once_example {
    use corelog::{Engine, error::AppendError::Conflict};

    fn main() -> corelog::Result<()> {
        let engine = Engine::open("log")?;
        let bills = engine.topic("shop", "bills")?;
        for (offset, bill) in (0..).zip(["rent", "water"]) {
            match bills.append_at(offset, [bill]).wait() {
                Ok(offsets) => println!("{bill} has offset {}", offsets.start),
                Err(error) => match error.downcast_ref() {
                    Some(Conflict { end }) if *end > offset => println!("{bill} was stored before"),
                    _ => return Err(error),
                },
            }
        }
        Ok(())
    }

    pub(super) const MAIN: fn() -> corelog::Result<()> = main;
}

#[rustfmt::skip]
mod pipelined_appends_example {
    fn main() -> corelog::Result<()> {
        let engine = corelog::Engine::open("log")?;
        let scans = engine.topic("shop", "scans")?.with_ack(corelog::Ack::Written);
        let mut in_flight = None;
        for input in vec![7; 4_000_000].chunks(1_000_000) {
            if let Some(previous) = in_flight.replace(scans.append_all(input.chunks(1000))) {
                previous.wait()?;
            }
        }
        if let Some(last) = in_flight {
            println!("the last batch has offset {}", last.wait()?.start);
        }
        Ok(())
    }

    pub(super) const MAIN: fn() -> corelog::Result<()> = main;
}

#[rustfmt::skip]
mod resume_example {
    use corelog::error::{PollError, TailError, storage::PollError::Corrupt};

    fn resume_offset(error: &corelog::Error) -> Option<u64> {
        match error.downcast_ref()? {
            TailError::Overtaken { missed, .. } => Some(missed.end),
            TailError::Truncated { end, .. } => Some(*end),
            TailError::Poll(PollError::Storage(Corrupt { resume_offset, .. })) => *resume_offset,
            _ => None,
        }
    }

    fn main() -> corelog::Result<()> {
        let engine = corelog::Engine::open("log")?;
        let events = engine.topic("shop", "events")?;
        events.append_all(["add", "remove"]).wait()?;
        let reader = events.read(2..).follow();
        events.truncate(1).wait()?;
        for error in reader.filter_map(Result::err) {
            println!("resume at {:?}", resume_offset(&error));
        }
        Ok(())
    }

    pub(super) const MAIN: fn() -> corelog::Result<()> = main;
}

#[test]
fn every_rust_code_block_in_the_docs_has_a_compiled_copy_in_this_file() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let compiled = words(include_str!("manual.rs"));
    let pages = fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let mut blocks = 0;
    for page in pages
        .chain([root.join("README.md")])
        .filter(|page| page.extension().is_some_and(|it| it == "md"))
    {
        for rest in fs::read_to_string(&page).unwrap().split("```rust").skip(1) {
            let block = words(rest.split_once("```").unwrap().0);
            assert!(compiled.contains(&format!("{{ {block} pub(super)")), "{page:?}: {block}");
            blocks += 1;
        }
    }
    assert_eq!(blocks, 5);
}

#[test]
fn doc_examples_print_the_expected_output_on_new_and_existing_data() {
    if let Some(dir) = test_dir_if_child_process() {
        std::env::set_current_dir(dir).unwrap();
        return [
            readme_example::MAIN,
            job_queue_example::MAIN,
            exactly_once_example::MAIN,
            resume_example::MAIN,
            pipelined_appends_example::MAIN,
        ]
        .iter()
        .for_each(|main| main().unwrap());
    }
    let dir = fresh_dir("manual");
    fs::create_dir_all(&dir).unwrap();
    for expected in [
        "hello\njob 0: pack\njob 1: ship\nrent has offset 0\nwater has offset 1\nresume at Some(1)\nthe last batch has offset 3000\n",
        "hello\nhello\njob 2: pack\njob 3: ship\nrent was stored before\nwater was stored before\nresume at Some(1)\nthe last batch has offset 7000\n",
    ] {
        let output = child_test_command(&test_name(), &[], &dir).output().unwrap();
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
    }
}
