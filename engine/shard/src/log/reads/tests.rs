//! Reads real files without blocking, and compares the results with those of blocking reads.

use super::*;
use crate::executor::run_test;
use crate::executor::tests::allowed_backends;
use ringscrape_remote_write::internal::EndpointReader;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Layout, Route, Run, Target};
use ringscrape_wal::log::{LogOptions, ShardLog, Write};
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::storage::FsStorage;
use std::time::Duration;

const SERIES: u32 = 1_000;

fn reads(is_uncached: bool) -> NonBlockingReads {
    let reads = NonBlockingReads::default();
    reads.state().is_uncached = is_uncached;
    reads
}

async fn fetch_all(reads: &NonBlockingReads) {
    reads.start_fetches();
    while reads.is_busy() {
        executor::sleep(Duration::from_millis(1)).await;
    }
}

async fn retried<T>(
    reads: &NonBlockingReads,
    mut attempt: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    for _ in 0..100 {
        match attempt() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => fetch_all(reads).await,
            done => return done,
        }
    }
    panic!("no progress");
}

fn segment_path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:020}.wal"))
}

/// Writes three closed segments and an open one. Two thirds of the records are for `a`.
fn write_wal(dir: &Path) -> ShardLog {
    let options = LogOptions {
        segment_bytes_max: 600_000,
        ..LogOptions::default()
    };
    let mut wal = ShardLog::new(options, 1);
    wal.adopt(Default::default());
    let label = |n| format!("\n\x09\n\x01n\x12\x04{n:04}").into_bytes();
    let labels = BlockLabels {
        bytes: (0..SERIES).flat_map(label).collect(),
        entries: (1..=SERIES)
            .map(|n| BlockEntry {
                bytes_end: 11 * n,
                holes_end: 0,
            })
            .collect(),
        holes: Box::default(),
    };
    let block = Block::new(labels, Box::default());
    let layout = Layout::new(
        [Run {
            block,
            from: 0,
            to: SERIES,
        }]
        .into(),
    );
    let target = Target::new(1, Box::default());
    let routes = ["b", "a", "a"].map(|to| Route::new([to]));
    for number in 0..270 {
        let scrape = Scrape {
            target: target.clone(),
            route: routes[number as usize % 3].clone(),
            timestamp_ms: number.into(),
            layout: layout.clone(),
            values: (0..SERIES).map(|n| f64::from(n + number).sqrt()).collect(),
            stale: Box::default(),
            sides: None,
        };
        wal.append(Arc::new(scrape), 0);
    }
    for write in wal.take_writes(0) {
        if let Write::Bytes {
            segment,
            offset,
            bytes,
        } = write
        {
            FsStorage
                .write_at(&segment_path(dir, segment), offset.into(), &bytes)
                .unwrap();
            wal.written(Position::new(segment, offset + bytes.len() as u32));
        }
    }
    wal
}

#[test]
fn a_backlog_has_the_same_records_and_damage_as_with_blocking_reads() {
    for io in allowed_backends() {
        run_test(io, || async {
            let dir = tempfile::tempdir().unwrap();
            let wal = write_wal(dir.path());
            for (segment, offset, len) in [(1, 250_000, 30_000), (2, 0, 128), (4, 255_000, 9)] {
                let path = segment_path(dir.path(), segment);
                FsStorage.write_at(&path, offset, &vec![7; len]).unwrap();
            }
            std::fs::remove_file(segment_path(dir.path(), 3)).unwrap();
            let read =
                async |storage: Arc<dyn Storage>, reads: &NonBlockingReads, is_outlined: bool| {
                    let mut reader = EndpointReader::new("a", storage, dir.path().into());
                    let mut source = reader.over_files(wal.segments());
                    let mut from = wal.begin();
                    let mut records = Vec::new();
                    let mut outline = None;
                    for _ in 0..1_000 {
                        outline =
                            outline.or_else(|| is_outlined.then(|| source.outline(None, from))?);
                        let next = outline
                            .as_ref()
                            .and_then(|outline| source.read_outlined(outline, true));
                        match next.unwrap_or_else(|| source.next(from)) {
                            Next::Record(entry) => {
                                records.push((entry.position, entry.scrape.values[9]));
                                from = entry.end;
                                outline = None;
                            }
                            Next::Skip { next } => {
                                from = next;
                                outline = None;
                            }
                            Next::Pending => fetch_all(reads).await,
                            Next::End => break,
                        }
                    }
                    (records, reader.take_damage(), reader.segments_missing())
                };
            for (is_uncached, is_outlined) in [(false, false), (true, false), (true, true)] {
                let reads = reads(is_uncached);
                let want = read(Arc::new(FsStorage), &reads, is_outlined).await;
                assert!(
                    want.0.len() > 50 && want.1.len() >= 3 && want.2 == 1,
                    "{want:?}"
                );
                assert_eq!(
                    read(Arc::new(reads.clone()), &reads, is_outlined).await,
                    want
                );
                reads.sweep();
                reads.sweep();
                assert!(reads.state().files.is_empty());
            }
        });
    }
}

#[test]
fn a_file_is_fetched_ahead_as_it_grows_and_in_reads_of_any_size() {
    for io in allowed_backends() {
        run_test(io, || async {
            let dir = tempfile::tempdir().unwrap();
            let reads = reads(true);
            let path = dir.path().join("f");
            let bytes = b"1234567".repeat(1_500_000);
            std::fs::write(&path, &bytes[..3_000_001]).unwrap();
            let file = retried(&reads, || reads.open(&path)).await.unwrap();
            let mut read = vec![0; bytes.len()];
            for (part, offset) in read
                .chunks_mut(200_000)
                .zip((0..3_000_000).step_by(200_000))
            {
                assert_eq!(file.read_at(offset, part).is_ok(), offset > 0);
                fetch_all(&reads).await;
            }
            assert_eq!(file.read_at(3_000_001, &mut read).unwrap(), 0);
            std::fs::write(&path, &bytes).unwrap();
            retried(&reads, || file.read_at(0, &mut read))
                .await
                .unwrap();
            assert!(read == bytes);
            assert_eq!(reads.memory_bytes(), bytes.len());
            assert_eq!([reads.sweep(), reads.sweep()], [0, bytes.len()]);
            let again = retried(&reads, || file.read_at(0, &mut read)).await;
            assert_eq!(again.unwrap(), bytes.len());
        });
    }
}

#[test]
fn an_error_keeps_its_number_for_one_turn_and_is_then_tried_again() {
    for io in allowed_backends() {
        run_test(io, || async {
            let dir = tempfile::tempdir().unwrap();
            let reads = reads(false);
            let path = dir.path().join("f");
            let read = || reads.open(&path)?.read_at(0, &mut [0; 9]);
            let fails_with = async |code| {
                for result in [retried(&reads, read).await, read()] {
                    assert_eq!(result.unwrap_err().raw_os_error(), Some(code));
                }
                reads.start_fetches();
            };
            fails_with(libc::ENOENT).await;
            std::fs::create_dir_all(path.join("inner")).unwrap();
            fails_with(libc::EISDIR).await;
            std::fs::remove_dir_all(&path).unwrap();
            std::fs::write(&path, "abc").unwrap();
            assert_eq!(retried(&reads, read).await.unwrap(), 3);
        });
    }
}

#[test]
fn small_reads_fetch_more_and_more_only_if_they_follow_each_other() {
    let len = 32 << 20;
    let zeros = vec![0; 1 << 20];
    for (step, misses_max, bytes_max) in [(16 << 10, 13, 16 << 20), (1 << 20, 32, 4 << 20)] {
        let mut chunks = ChunkCache::default();
        let mut misses = 0;
        for offset in (0..len).step_by(step) {
            while chunks.read(offset, &mut [0; 16 << 10], len).is_err() {
                misses += 1;
                assert!(misses <= misses_max, "at {offset}");
                while let Some(numbers) = chunks.next_fetch() {
                    chunks.store_fetched(numbers, &zeros, None);
                }
            }
        }
        assert!(chunks.memory_bytes() <= bytes_max);
    }
}
