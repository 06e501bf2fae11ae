//! Kills a writer that repeats conditional appends, and checks that each batch is stored once.
//!
//! Each writer process resumes after the last acknowledgement that was read from its predecessor,
//! so it repeats the batches that were in flight.

use std::collections::VecDeque;
use std::error::Error;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use corelog::error::AppendError;
use corelog::{Ack, BatchBuilder, Engine, Message, PartitionId, Poll, Position, TopicConfig};
use corelog_io::sim::Rng;

use crate::checker::{open_after_crash, small_engine_builder};
use crate::runtime;
use crate::setup::Setup;

const MESSAGES_PER_BATCH: u64 = 2;
const MAX_APPENDS_IN_FLIGHT: usize = 8;

/// Kill a writer that repeats conditional appends, and verify that each batch is stored once
#[derive(Debug, clap::Args)]
pub struct ConditionalAppendCampaign {
    /// Working directory with O_DIRECT support; its `once` is overwritten
    #[arg(long)]
    dir: PathBuf,
    /// Number of kills
    #[arg(long, default_value_t = 100)]
    rounds: u64,
    /// Seed of the moments, shard counts and journals
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Be the writer, from this offset
    #[arg(long, hide = true)]
    write_from: Option<u64>,
}

fn payload(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(1 + (offset % 97) as usize)
}

impl ConditionalAppendCampaign {
    /// Runs the campaign and prints its summary.
    ///
    /// # Errors
    /// A lost or duplicated batch, or a failure of the harness.
    pub fn run(&self) -> Result<(), Box<dyn Error>> {
        if let Some(offset) = self.write_from {
            return self.append_until_killed(offset);
        }
        let data = self.dir.join("once");
        if data.exists() {
            fs::remove_dir_all(&data)?;
        }
        let mut random = Rng::new(self.seed);
        let mut next = 0;
        let mut repeated = 0;
        for _ in 0..self.rounds {
            let mut writer = Command::new(env::current_exe()?)
                .args(["once", &runtime::command_line_flag(), &format!("--write-from={next}")])
                .args([&format!("--seed={}", random.next_u64()), "--dir"])
                .arg(&self.dir)
                .stdout(Stdio::piped())
                .spawn()?;
            let mut lines = BufReader::new(writer.stdout.take().expect("it is piped")).lines();
            let mut wanted = random.between(1, 60);
            while wanted > 0 {
                match lines.next().ok_or("the writer has failed")??.as_str() {
                    "repeated" => repeated += 1,
                    _ => wanted -= 1,
                }
                next += MESSAGES_PER_BATCH;
            }
            thread::sleep(Duration::from_micros(random.below(500)));
            writer.kill()?;
            writer.wait()?;
        }
        self.verify(next)?;
        println!("{} batches stored once, {repeated} of them repeated", next / MESSAGES_PER_BATCH);
        Ok(fs::remove_dir_all(data)?)
    }

    fn open(&self) -> corelog::Result<(Engine, PartitionId)> {
        let setup = Setup::random(&mut Rng::new(self.seed));
        let engine =
            open_after_crash(&setup.apply(small_engine_builder(&self.dir.join("once"), 1)))?;
        let config = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
        let partitions = engine.client().catalog().ensure_topic("once", "once", config).wait()?;
        Ok((engine, partitions[0]))
    }

    /// Appends batches and prints a line for each, until the process is killed or its output is
    /// closed.
    fn append_until_killed(&self, mut offset: u64) -> Result<(), Box<dyn Error>> {
        let (engine, id) = self.open()?;
        let client = engine.client();
        let mut calls = VecDeque::new();
        let incarnation = client.catalog().incarnation(id).ok_or("the partition is missing")?;
        loop {
            while calls.len() < MAX_APPENDS_IN_FLIGHT {
                let payloads: Vec<_> = (offset..offset + MESSAGES_PER_BATCH).map(payload).collect();
                let batch = BatchBuilder::build(payloads.iter().map(|bytes| Message::new(bytes)))?;
                calls.push_back((
                    offset,
                    client.append_if(id, Position { incarnation, offset }, batch, Ack::Written),
                ));
                offset += MESSAGES_PER_BATCH;
            }
            let (offset, call) = calls.pop_front().expect("some are in flight");
            match call.wait() {
                Err(AppendError::Conflict { end }) if end > offset => println!("repeated"),
                result => println!("{}", result?.base_offset),
            }
        }
    }

    fn verify(&self, acked_end_offset: u64) -> Result<(), Box<dyn Error>> {
        let (engine, id) = self.open()?;
        let mut offset = 0;
        let end = engine.client().watermarks(id).wait()?.appended();
        if end < acked_end_offset {
            return Err(
                format!("the log ends at {end}, but {acked_end_offset} was acknowledged").into()
            );
        }
        while offset < end {
            for record in engine.client().poll(id, Poll::offset(offset)).wait()? {
                if record?.payload() != payload(offset) {
                    return Err(format!("offset {offset} holds another message").into());
                }
                offset += 1;
            }
        }
        Ok(())
    }
}
