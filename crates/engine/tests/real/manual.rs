//! The Rust blocks of the README and the manual, each copied into a module here.

use std::fs;
use std::path::Path;

use crate::support::{child_test_command, fresh_dir, test_dir_if_child_process};

#[rustfmt::skip]
mod readme_example {
    use corelog::{Ack, Engine, Message, Poll, TopicConfig, machine::Runtime};

    fn main() -> corelog::Result<()> {
        let engine = Engine::builder("log").runtime(Runtime::best_available()).shards(1).open()?;
        let client = engine.client();
        let orders = client.catalog().ensure_topic("shop", "orders", TopicConfig::default()).wait()?[0];
        client.append_messages(orders, [Message::new(b"hello")], Ack::Durable).wait()?;
        for record in client.poll_blocking(orders, Poll::first())? {
            println!("{}", String::from_utf8_lossy(record?.payload()));
        }
        Ok(engine.close_blocking()?)
    }

    pub(super) const MAIN: fn() -> corelog::Result<()> = main;
}

#[rustfmt::skip]
mod exactly_once_example {
    use corelog::{Ack, BatchBuilder, Engine, Message, Position, TopicConfig};
    use corelog::{error::AppendError::Conflict, machine::Runtime};

    fn main() -> corelog::Result<()> {
        let engine = Engine::builder("log").runtime(Runtime::best_available()).shards(1).open()?;
        let (client, catalog) = (engine.client(), engine.client().catalog());
        let bills = catalog.ensure_topic("shop", "bills", TopicConfig::default()).wait()?[0];
        let incarnation = catalog.incarnation(bills).expect("it exists");
        for (offset, bill) in (0..).zip(["rent", "water"]) {
            let batch = BatchBuilder::build([Message::new(bill.as_bytes())])?;
            match client.append_if(bills, Position { incarnation, offset }, batch, Ack::Durable).wait() {
                Err(Conflict { end }) if end > offset => println!("{bill} was stored before"),
                result => println!("{bill} has offset {}", result?.base_offset),
            }
        }
        Ok(())
    }

    pub(super) const MAIN: fn() -> corelog::Result<()> = main;
}

#[rustfmt::skip]
mod pipelined_appends_example {
    use corelog::{Ack, Engine, Message, TopicConfig, machine::Runtime};

    fn main() -> corelog::Result<()> {
        let engine = Engine::builder("log").runtime(Runtime::best_available()).shards(1).open()?;
        let client = engine.client();
        let scans = client.catalog().ensure_topic("shop", "scans", TopicConfig::default()).wait()?[0];
        let (mut producer, mut in_flight) = (client.producer(scans), None);
        for input in vec![7; 4_000_000].chunks(1_000_000) {
            let messages = input.chunks(1000).map(Message::new);
            let call = producer.send_messages_blocking(messages, Ack::Written)?;
            if let Some(previous) = in_flight.replace(call) {
                previous.wait()?;
            }
        }
        if let Some(last) = in_flight {
            println!("the last batch has offset {}", last.wait()?.base_offset);
        }
        Ok(())
    }

    pub(super) const MAIN: fn() -> corelog::Result<()> = main;
}

#[test]
fn every_rust_code_block_in_the_docs_has_a_compiled_copy_in_this_file() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (root, compiled) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), words(include_str!("manual.rs")));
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
    assert_eq!(blocks, 3);
}

#[test]
fn doc_examples_print_the_expected_output_on_new_and_existing_data() {
    if let Some(dir) = test_dir_if_child_process() {
        std::env::set_current_dir(dir).unwrap();
        return [readme_example::MAIN, exactly_once_example::MAIN, pipelined_appends_example::MAIN]
            .iter()
            .for_each(|main| main().unwrap());
    }
    let dir = fresh_dir("manual");
    fs::create_dir_all(&dir).unwrap();
    for expected in [
        "hello\nrent has offset 0\nwater has offset 1\nthe last batch has offset 3000\n",
        "hello\nhello\nrent was stored before\nwater was stored before\nthe last batch has offset 7000\n",
    ] {
        let output = child_test_command(
            "manual::doc_examples_print_the_expected_output_on_new_and_existing_data",
            &[],
            &dir,
        )
        .output()
        .unwrap();
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
    }
}
