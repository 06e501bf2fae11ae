//! The jobs that SQLite can do, in WAL mode with `synchronous=FULL`. A topic is a table.

use std::fs::File;

use rusqlite::Connection;
use rustix::fs::{Advice, fadvise};

use super::{Costs, Job, LARGE_PAYLOAD, Result, Run, SMALL_PAYLOAD, mean_us, require};

pub(super) fn measure(job: Job, run: &Run<'_>) -> Result<Costs> {
    let db = open(run)?;
    match job {
        Job::PointRead => point_read(run, db),
        Job::TrimmedLog => {
            let batches = run.scaled(3_000);
            create_table(&db, "log")?;
            append(&db, "log", batches, 100, &LARGE_PAYLOAD)?;
            db.execute("DELETE FROM log WHERE id <= ?", [100 * (batches as i64 - 1)])?;
            run.disk_costs(|| close(db))
        }
        Job::SmallTopics => {
            for table in (0..run.scaled(1_000)).map(|number| format!("t{number}")) {
                create_table(&db, &table)?;
                append(&db, &table, 1, 1, &SMALL_PAYLOAD)?;
            }
            run.disk_costs(|| close(db))
        }
        Job::CreateTopics => {
            let count = run.scaled(2_500);
            let create = || (0..count).try_for_each(|it| create_table(&db, &format!("t{it}")));
            let [ms, cpu_ms] = run.time_creations(count, create)?;
            Ok(vec![("ms per topic", ms), ("ms of CPU per topic", cpu_ms)])
        }
        Job::AppendAndCommit => append_and_commit(run, &db),
        _ => Ok(Costs::new()),
    }
}

fn open(run: &Run<'_>) -> Result<Connection> {
    let db = Connection::open(run.dir.join("db"))?;
    db.pragma_update(None, "journal_mode", "WAL")?;
    db.pragma_update(None, "synchronous", "FULL")?;
    Ok(db)
}

fn close(db: Connection) -> Result<()> {
    Ok(db.close().map_err(|(_, error)| error)?)
}

fn create_table(db: &Connection, table: &str) -> Result<()> {
    Ok(db.execute_batch(&format!("CREATE TABLE {table} (id INTEGER PRIMARY KEY, payload BLOB)"))?)
}

fn append(db: &Connection, table: &str, batches: u64, rows: u64, payload: &[u8]) -> Result<()> {
    let mut insert = db.prepare(&format!("INSERT INTO {table} (payload) VALUES (?)"))?;
    for _ in 0..batches {
        let transaction = db.unchecked_transaction()?;
        (0..rows).try_for_each(|_| insert.execute([payload]).map(drop))?;
        transaction.commit()?;
    }
    Ok(())
}

fn point_read(run: &Run<'_>, db: Connection) -> Result<Costs> {
    create_table(&db, "log")?;
    // The size of the transactions does not affect the table's layout.
    append(&db, "log", 1, run.point_read_messages(), &SMALL_PAYLOAD)?;
    close(db)?;
    fadvise(File::open(run.dir.join("db"))?, 0, None, Advice::DontNeed)?;
    let db = open(run)?;
    let mut select = db.prepare("SELECT payload FROM log WHERE id = ?")?;
    run.time_point_reads(|offset| {
        let payload: Vec<u8> = select.query_row([offset as i64 + 1], |row| row.get(0))?;
        require(payload == SMALL_PAYLOAD, "the row is read")
    })
}

fn append_and_commit(run: &Run<'_>, db: &Connection) -> Result<Costs> {
    create_table(db, "results")?;
    db.execute_batch("CREATE TABLE position (job INTEGER); INSERT INTO position VALUES (-1)")?;
    let mut insert = db.prepare("INSERT INTO results (payload) VALUES (?)")?;
    let mut update = db.prepare("UPDATE position SET job = ?")?;
    let mut process = |job: u64| {
        let transaction = db.unchecked_transaction()?;
        insert.execute([&SMALL_PAYLOAD[..]])?;
        update.execute([job as i64])?;
        Ok(transaction.commit()?)
    };
    let count = run.scaled(5_000);
    mean_us(count, &mut process)?;
    let us = mean_us(count, |job| process(count + job))?;
    Ok(vec![("us per job", us), ("us per job, both in flight", us)])
}
