//! Tests of file I/O: reads at the end of a file, and error details.

use corelog_io::{File, IoOp, Open};

use super::*;

#[test]
fn reads_stop_at_the_end_of_the_file() {
    run_on_shard("eof", |platform, dir| async move {
        let disk = platform.disk();
        let file = create_file(disk, &dir).await;
        file.write_at(pattern_buffer(disk, 2 * BLOCK, 3), 0).await.expect("write");
        // The file ends at a block boundary. Read across the end, at the end, and beyond it.
        assert_eq!(file.read_at(0, 4 * BLOCK).await.expect("read").as_ref().len(), 2 * BLOCK);
        let block = BLOCK as u64;
        assert!(file.read_at(2 * block, BLOCK).await.expect("read").as_ref().is_empty());
        assert!(file.read_at(900 * block, BLOCK).await.expect("read").as_ref().is_empty());
        // Now the file ends inside a block: it has 5000 bytes, 904 of them in the second block.
        file.set_len(5000).await.expect("truncate");
        let read = file.read_at(0, 4 * BLOCK).await.expect("read");
        assert!(read.as_ref() == &pattern_bytes(2 * BLOCK, 3)[..5000]);
        assert_eq!(file.read_at(block, BLOCK).await.expect("read").as_ref().len(), 904);
        assert_eq!(disk.bytes_held().1, BLOCK.next_power_of_two() * 4, "one read is still held");
        drop(read);
        assert_eq!(disk.bytes_held(), (0, 0));
        file.close().await.expect("close");
    });
}

#[test]
fn errors_carry_the_operation_path_position_and_errno() {
    run_on_shard("errors", |platform, dir| async move {
        let disk = platform.disk();
        let missing =
            disk.open(&dir.join("none"), Open::default()).await.err().expect("it is not there");
        assert!(missing.is_not_found() && missing.op == IoOp::Open);
        assert_eq!(missing.path, dir.join("none"));
        let file = create_file(disk, &dir).await;
        let again = disk.open(&dir.join("file"), CREATE).await.err().expect("it exists");
        assert_eq!(again.source.raw_os_error(), Some(libc::EEXIST));
        file.write_at(pattern_buffer(disk, BLOCK, 0), 0).await.expect("write");
        file.close().await.expect("close");

        let file = disk.open(&dir.join("file"), Open::default()).await.expect("open");
        let error =
            file.write_at(pattern_buffer(disk, BLOCK, 0), 4096).await.expect_err("read-only");
        assert_eq!((error.op, error.at), (IoOp::Write, Some(4096)));
        assert_eq!(error.source.raw_os_error(), Some(libc::EBADF));
        let error = file.read_at(1, BLOCK).await.err().expect("not a block");
        assert_eq!((error.op, error.at), (IoOp::Read, Some(1)));
        let error = file.read_at(0, 64 * MIB).await.err().expect("larger than the budget");
        assert!(error.to_string().contains("budget of 4194304"), "{error}");
        file.close().await.expect("close");
    });
}
