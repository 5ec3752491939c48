use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use fastrand::Rng;
use rhio_objects_proto::index::{Record, Store, StoreError, TableId};
use rhio_replication::status::{EntryStatus, ErrorCode};
use tempfile::TempDir;

use super::block_file::{PREAMBLE, STORED_BLOCK};
use super::folder::RETENTION;
use super::*;

type Model = BTreeMap<(TableId, Vec<u8>), Vec<u8>>;

const TABLES: [TableId; 4] = [0, 1, 70, TableId::MAX];

/// A process that uses this `blobs_dir`.
fn process(blobs_dir: &TempDir, port: u16, max_bytes: Option<u64>) -> IndexDir {
    let node = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
    IndexDir::new(blobs_dir.path(), node, port, max_bytes, &Metrics::new().unwrap())
}

fn watched(indexes: &IndexDir, name: &str) -> (EntryIndex, EntryStatus) {
    let status = EntryStatus::new(name.to_owned(), name.to_owned(), tracing::Span::none());
    (indexes.entry(name).with_status(&status), status)
}

/// All index files, including drafts.
fn files(blobs_dir: &TempDir) -> Vec<PathBuf> {
    let list = |dir| fs::read_dir::<PathBuf>(dir).unwrap().map(|entry| entry.unwrap().path());
    list(blobs_dir.path().join(INDEX_DIR)).flat_map(list).filter(|path| !path.ends_with("lock")).collect()
}

fn advance(indexes: &IndexDir, seconds: u64) {
    indexes.0.entries.lock().values().for_each(|state| state.lock().advance(Duration::from_secs(seconds)));
}

fn save(entry: &EntryIndex, value: &str) -> Box<dyn Store> {
    let mut store = entry.create_store();
    store.put(0, b"key", value.as_bytes()).unwrap();
    store.commit().unwrap();
    store
}

fn saved(entry: &EntryIndex) -> Option<String> {
    Some(String::from_utf8(entry.open_store()?.get(0, b"key").unwrap()?).unwrap())
}

/// Writes records of about 1 KiB.
fn fill(store: &mut dyn Store, records: u32) -> Result<(), StoreError> {
    (0..records).try_for_each(|number| store.put(1, &number.to_be_bytes(), &[7; 1000]).map(drop))
}

fn contents(store: &mut dyn Store) -> Result<Model, StoreError> {
    let mut all = Model::new();
    for table in TABLES {
        all.extend(store.scan(table, &[], usize::MAX)?.into_iter().map(|(key, value)| ((table, key), value)));
    }
    Ok(all)
}

/// Makes one random call, and compares its result with the model's.
fn step(rng: &mut Rng, store: &mut dyn Store, model: &mut Model) -> Result<(), StoreError> {
    let table = rng.choice(TABLES).unwrap();
    let key = rng.u16(..1500).to_string().trim_start_matches('0').as_bytes().to_vec();
    match rng.u16(..2000) {
        0 => {
            let tables = table..=rng.choice([table, TableId::MAX]).unwrap();
            model.retain(|(table, _), _| !tables.contains(table));
            store.clear(tables)?;
        }
        1..1300 => {
            let len = if rng.u8(..50) == 0 { rng.usize(..20_000) } else { rng.usize(..400) };
            let value = vec![rng.u8(..); len];
            assert_eq!(store.put(table, &key, &value)?, model.insert((table, key), value).is_none());
        }
        1300..1600 => assert_eq!(store.remove(table, &key)?, model.remove(&(table, key)).is_some()),
        1600..1900 => assert_eq!(store.get(table, &key)?, model.get(&(table, key)).cloned()),
        _ => {
            let max = rng.usize(..40);
            let found = store.scan(table, &key, max)?;
            let rest = model.range((table, key)..).take_while(|((other, _), _)| *other == table).take(max);
            assert_eq!(found, rest.map(|((_, key), value)| (key.clone(), value.clone())).collect::<Vec<Record>>());
        }
    }
    Ok(())
}

#[test]
fn a_store_matches_a_map_through_commits_and_drops() {
    for seed in 0..4 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let dir = TempDir::new().unwrap();
        let entry = process(&dir, 1, None).entry("a");
        let mut committed: Option<Model> = None;
        for _ in 0..8 {
            let opened = entry.open_store();
            assert_eq!(opened.is_some(), committed.is_some());
            let mut store = opened.unwrap_or_else(|| entry.create_store());
            let mut model = committed.clone().unwrap_or_default();
            assert!(contents(&mut *store).unwrap() == model);
            for _ in 0..3 {
                (0..rng.u32(..3000)).try_for_each(|_| step(&mut rng, &mut *store, &mut model)).unwrap();
                if rng.bool() {
                    store.commit().unwrap();
                    committed = Some(model.clone());
                }
            }
            assert!(contents(&mut *store).unwrap() == model);
        }
    }
}

fn damage(rng: &mut Rng, bytes: &mut Vec<u8>) {
    let blocks = (bytes.len() - PREAMBLE as usize) / STORED_BLOCK;
    // One in eight is redb's header.
    let mut block = || PREAMBLE as usize + STORED_BLOCK * if rng.u8(..8) == 0 { 0 } else { rng.usize(..blocks) };
    let one = block();
    let other = block();
    let at = one + rng.usize(..STORED_BLOCK);
    match rng.u8(..9) {
        0 => bytes[at] ^= 1 << rng.u8(..8),
        1 => bytes[rng.usize(..40)] ^= 1 << rng.u8(..8),
        2 => bytes[one..one + STORED_BLOCK].fill(0),
        3 => {
            let first = bytes[one..one + STORED_BLOCK].to_vec();
            bytes.copy_within(other..other + STORED_BLOCK, one);
            bytes[other..other + STORED_BLOCK].copy_from_slice(&first);
        }
        4 => bytes.truncate(rng.choice([0, one, at]).unwrap()),
        5 => rng.fill(&mut bytes[at..one + STORED_BLOCK]),
        6 => rng.fill(&mut bytes[at..]),
        7 => bytes[at..].fill(0),
        _ => bytes.extend(std::iter::repeat_with(|| rng.u8(..)).take(STORED_BLOCK)),
    }
}

#[test]
fn a_damaged_file_gives_the_right_data_or_an_error() {
    let dir = TempDir::new().unwrap();
    let mut rng = Rng::with_seed(0);
    let mut model = Model::new();
    let mut store = process(&dir, 1, None).entry("a").create_store();
    for _ in 0..3 {
        (0..400).try_for_each(|_| step(&mut rng, &mut *store, &mut model)).unwrap();
        store.commit().unwrap();
    }
    drop(store);
    let path = files(&dir).remove(0);
    let original = fs::read(&path).unwrap();
    // A second link keeps the inode, so that the file is not taken for a copy and verified in full.
    let link = dir.path().join("link");
    fs::hard_link(&path, &link).unwrap();

    let mut outcomes = BTreeMap::<&str, u32>::new();
    for seed in 0..400 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let mut bytes = original.clone();
        damage(&mut rng, &mut bytes);
        fs::write(&link, bytes).unwrap();
        fs::remove_file(&path).ok();
        if seed % 4 == 0 { fs::copy(&link, &path).map(drop) } else { fs::hard_link(&link, &path) }.unwrap();

        let (entry, status) = watched(&process(&dir, 1, None), "a");
        let mut model = model.clone();
        let outcome = entry.open_store().map(|mut store| {
            (0..30).try_for_each(|_| step(&mut rng, &mut *store, &mut model))?;
            assert!(contents(&mut *store)? == model);
            store.commit()
        });
        let outcome = match outcome {
            None => "found at open",
            Some(Err(StoreError::Corrupt(_))) => "found later",
            Some(Err(error)) => panic!("{error}"),
            Some(Ok(())) => "harmless",
        };
        let errors = Vec::from_iter(status.report().errors);
        assert_eq!(errors, Vec::from_iter((outcome != "harmless").then_some((ErrorCode::IndexCorrupt, 1))));
        assert_eq!(path.exists(), outcome == "harmless");
        *outcomes.entry(outcome).or_default() += 1;
    }
    assert_eq!(outcomes.len(), 3, "{outcomes:?}");
}

#[test]
fn a_copy_that_mixes_two_commits_is_rejected() {
    let dir = TempDir::new().unwrap();
    let entry = process(&dir, 1, None).entry("a");
    let mut store = save(&entry, "old");
    let path = files(&dir).remove(0);
    let mut mixed = fs::read(&path).unwrap();
    for round in 0..4 {
        fill(&mut *store, round * 20).unwrap();
        store.put(0, b"key", b"new").unwrap();
        store.commit().unwrap();
    }
    drop(store);
    let header = PREAMBLE as usize + STORED_BLOCK;
    mixed.splice(header.., fs::read(&path).unwrap().split_off(header));
    fs::write(dir.path().join("copy"), mixed).unwrap();
    fs::rename(dir.path().join("copy"), &path).unwrap();
    assert!(entry.open_store().is_none());
}

#[test]
fn opening_after_a_crash_reads_no_table_and_an_idle_store_writes_nothing() {
    let dir = TempDir::new().unwrap();
    let entry = process(&dir, 1, None).entry("a");
    let mut store = save(&entry, "value");
    fill(&mut *store, 1000).unwrap();
    store.commit().unwrap();
    drop(store);
    // A walk of the file would fail at these blocks.
    let path = files(&dir).remove(0);
    let mut bytes = fs::read(&path).unwrap();
    let blocks = bytes[PREAMBLE as usize..].chunks_mut(STORED_BLOCK);
    blocks.filter(|block| block.iter().filter(|byte| **byte == 7).count() > 900).for_each(|block| block.fill(0));
    fs::write(&path, &bytes).unwrap();

    let mut store = entry.open_store().unwrap();
    assert!(!store.put(0, b"key", b"value").unwrap());
    store.clear(5..=TableId::MAX).unwrap();
    store.commit().unwrap();
    drop(store);
    assert!(fs::read(&path).unwrap() == bytes);
    assert!(matches!(contents(&mut *entry.open_store().unwrap()), Err(StoreError::Corrupt(_))));
}

#[test]
fn only_a_committed_closed_and_current_file_is_opened() {
    let dir = TempDir::new().unwrap();
    let indexes = process(&dir, 1, None);
    let entry = indexes.entry("a");
    // This much makes a draft commit by itself.
    fill(&mut *entry.create_store(), 4000).unwrap();
    let mut scratch = entry.scratch_store();
    fill(&mut *scratch, 4000).unwrap();
    scratch.commit().unwrap();
    assert_eq!(contents(&mut *scratch).unwrap().len(), 4000);
    assert!(entry.open_store().is_none() && files(&dir).is_empty());

    let mut old = save(&entry, "old");
    assert_eq!(saved(&entry), None);
    let mut overtaken = entry.create_store();
    drop(save(&entry, "new"));
    for store in [&mut old, &mut overtaken] {
        store.put(0, b"key", b"stale").unwrap();
        store.commit().unwrap();
        assert_eq!(store.get(0, b"key").unwrap().unwrap(), b"stale");
    }
    drop((old, overtaken, scratch));
    assert_eq!(saved(&entry).unwrap(), "new");

    // Another worker waits for the first to close it.
    let held = entry.open_store();
    let successor = std::thread::spawn(move || saved(&indexes.entry("a")));
    drop(held);
    assert_eq!(successor.join().unwrap().unwrap(), "new");

    entry.report(&StoreError::Corrupt("a record is malformed".to_owned()));
    assert!(files(&dir).is_empty());
}

#[test]
fn processes_that_share_a_folder_keep_their_own_files() {
    let dir = TempDir::new().unwrap();
    let start = |port| process(&dir, port, None).entry("a");
    let running = [("one", start(1)), ("same port", start(1)), ("two", start(2))];
    running.iter().for_each(|(name, entry)| drop(save(entry, name)));
    running.iter().for_each(|(name, entry)| assert_eq!(saved(entry).unwrap(), *name));
    drop(running);
    assert_eq!(saved(&start(2)).unwrap(), "two");
    let entry = start(1);
    assert_eq!(saved(&entry).unwrap(), "one");

    fs::remove_dir_all(dir.path().join(INDEX_DIR)).unwrap();
    assert_eq!(saved(&entry), None);
    drop(save(&entry, "again"));
    assert_eq!(saved(&entry).unwrap(), "again");
}

#[test]
fn files_of_removed_entries_and_processes_expire() {
    let dir = TempDir::new().unwrap();
    let indexes = process(&dir, 1, None);
    let kept = [indexes.entry("kept"), process(&dir, 2, None).entry("running")];
    for entry in kept.iter().chain(&[indexes.entry("removed"), process(&dir, 3, None).entry("gone")]) {
        drop(save(entry, "value"));
    }
    indexes.0.sweep();
    assert_eq!(files(&dir).len(), 4);
    for path in files(&dir).into_iter().flat_map(|path| [path.with_file_name("lock"), path]) {
        fs::File::open(path).unwrap().set_modified(SystemTime::now() - RETENTION * 2).unwrap();
    }
    indexes.0.sweep();
    assert_eq!(files(&dir).len(), 2);
    assert!(kept.iter().all(|entry| saved(entry).is_some()));
}

#[test]
fn an_index_over_the_disk_budget_moves_to_memory_until_a_later_load() {
    let dir = TempDir::new().unwrap();
    let indexes = process(&dir, 1, Some(1 << 20));
    let (entry, status) = watched(&indexes, "large");
    let small = indexes.entry("small");
    drop((save(&small, "value"), save(&indexes.entry("removed"), "value")));
    let load = || {
        let _loading = entry.begin_load().unwrap();
        fill(&mut *entry.create_store(), 5000)
    };
    // The first failure only removes the unused file.
    assert!(load().is_err() && entry.is_on_disk());
    for minutes in [1, 2, 4] {
        assert!(matches!(load(), Err(StoreError::Unavailable(_))));
        assert_eq!(files(&dir).len(), 1);
        let notice = status.report().index_notice.unwrap().diagnostic.to_string();
        assert!(notice.contains("'index_max_size'") && notice.contains(dir.path().to_str().unwrap()), "{notice}");
        advance(&indexes, minutes * 60 - 20);
        load().unwrap();
        advance(&indexes, 20);
        // Outside a load, the disk is not retried.
        fill(&mut *entry.scratch_store(), 5000).unwrap();
    }
    drop(entry.begin_load());
    assert!(status.report().index_notice.is_none());
    assert_eq!(saved(&small).unwrap(), "value");
}

#[test]
fn a_lowered_budget_removes_unused_files_and_then_the_largest() {
    let dir = TempDir::new().unwrap();
    let unlimited = process(&dir, 1, None);
    for (name, records) in [("small", 0), ("large", 2000), ("removed", 3000)] {
        let mut store = save(&unlimited.entry(name), "value");
        fill(&mut *store, records).unwrap();
        store.commit().unwrap();
    }
    drop(unlimited);

    let indexes = process(&dir, 1, Some(1 << 20));
    let (large, status) = watched(&indexes, "large");
    let small = indexes.entry("small");
    assert!(saved(&small).is_some() && files(&dir).len() == 2);
    assert!(saved(&large).is_none() && files(&dir).len() == 1);
    assert!(status.report().index_notice.unwrap().diagnostic.to_string().contains("'index_max_size'"));
}

#[test]
fn only_a_full_disk_removes_the_files_of_a_stopped_process() {
    let dir = TempDir::new().unwrap();
    let running = process(&dir, 2, None).entry("running");
    drop((save(&running, "value"), save(&process(&dir, 3, None).entry("stopped"), "value")));
    let indexes = process(&dir, 1, None);
    for (kind, kept) in [(std::io::ErrorKind::PermissionDenied, 2), (std::io::ErrorKind::StorageFull, 1)] {
        indexes.entry("entry").on_failure(&indexes.0.folder.unavailable(&kind.into()));
        assert_eq!(files(&dir).len(), kept, "{kind}");
    }
    assert!(saved(&running).is_some());
}

#[test]
fn a_removed_file_does_not_count_as_saved() {
    let dir = TempDir::new().unwrap();
    let entry = process(&dir, 1, None).entry("entry");
    drop(save(&entry, "value"));
    assert!(entry.is_saved());
    fs::remove_dir_all(dir.path().join(INDEX_DIR)).unwrap();
    assert!(!entry.is_saved());
}

#[test]
fn a_file_that_is_removed_during_an_update_is_missed() {
    let dir = TempDir::new().unwrap();
    let entry = process(&dir, 1, None).entry("entry");
    let mut store = entry.create_store();
    fill(&mut *store, 10).unwrap();
    assert!(!entry.take_was_saved());
    fs::remove_dir_all(dir.path().join(INDEX_DIR)).unwrap();
    store.commit().unwrap();
    assert!(entry.take_was_saved() && !entry.is_saved());
    assert!(!entry.take_was_saved());
}

#[test]
fn an_index_over_the_memory_budget_stops_alone_and_backs_off() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join(INDEX_DIR), "not a folder").unwrap();
    let mut indexes = process(&dir, 1, None);
    Arc::get_mut(&mut indexes.0).unwrap().memory = Budget::new(4 << 20, None);
    let large = indexes.entry("large");
    let mut store = large.create_store();
    let mut small = indexes.entry("small").create_store();
    fill(&mut *small, 100).unwrap();
    let Err(StoreError::TooLarge(message)) = fill(&mut *store, 5000) else { panic!("it fits") };
    assert!(message.contains("leaves 4 MiB") && message.contains(dir.path().to_str().unwrap()), "{message}");
    // The failed store has returned its memory.
    fill(&mut *small, 1000).unwrap();
    assert_eq!(large.begin_load().unwrap_err(), StoreError::TooLarge(message));
    advance(&indexes, 60);
    drop(large.begin_load().unwrap());
}

#[test]
fn a_load_shows_its_progress_and_counts_as_one_rebuild() {
    let dir = TempDir::new().unwrap();
    let indexes = process(&dir, 1, None);
    let (entry, status) = watched(&indexes, "a");
    for is_rebuild in [false, true] {
        let loading = entry.begin_load().unwrap();
        drop(is_rebuild.then(|| entry.create()));
        entry.count_replayed(2);
        entry.count_replayed(3);
        assert_eq!((status.report().replayed, indexes.0.rebuilds.get()), (Some(5), u64::from(is_rebuild)));
        drop(loading);
        assert_eq!(status.report().replayed, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_during_a_long_run_of_calls() {
    let dir = TempDir::new().unwrap();
    let mut store = save(&process(&dir, 1, None).entry("a"), "value");
    let busy = tokio::spawn(async move {
        let other = tokio::spawn(async {});
        let started = std::time::Instant::now();
        while !other.is_finished() {
            store.get(0, b"key").unwrap();
            assert!(started.elapsed() < Duration::from_secs(30), "the only worker thread is blocked");
        }
    });
    busy.await.unwrap();
}

mod manual {
    use super::*;

    /// Writes three records for each of `RHIO_INDEX_OBJECTS` objects, one of them in random order.
    #[test]
    #[ignore = "a measurement"]
    fn index_store_cost() {
        let objects = std::env::var("RHIO_INDEX_OBJECTS").map_or(1_000_000, |text| text.parse::<u64>().unwrap());
        let dir = TempDir::new().unwrap();
        let entry = process(&dir, 1, None).entry("a");
        let mut store = entry.create_store();
        let mut rng = Rng::with_seed(0);
        let mut spent = [Duration::ZERO; 3];
        let mut timed = |kind: usize, call: &mut dyn FnMut()| {
            let started = std::time::Instant::now();
            call();
            spent[kind] += started.elapsed();
        };
        for number in 0..objects {
            let key = format!("some/folder/of/a/bucket/part-{number:012}.parquet");
            let slot = number.to_be_bytes();
            timed(0, &mut || assert!(store.put(1, &slot, &[7; 150]).unwrap()));
            timed(0, &mut || assert!(store.put(2, key.as_bytes(), &slot).unwrap()));
            timed(1, &mut || assert!(store.put(3, &[rng.u64(..).to_be_bytes(), slot].concat(), &[]).unwrap()));
        }
        timed(2, &mut || store.commit().unwrap());
        drop(store);
        let started = std::time::Instant::now();
        assert!(entry.open_store().is_some());
        let [ascending, random, commit] = spent;
        let each = |time: Duration| time / objects as u32;
        println!("put: {:?} ascending, {:?} random", each(ascending) / 2, each(random));
        println!("commit: {commit:?}, open: {:?}", started.elapsed());
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let usage = std::os::unix::fs::MetadataExt::blocks(&fs::metadata(&files(&dir)[0]).unwrap()) * 512;
        println!("{} bytes per object, {}", usage / objects, status.lines().find(|l| l.contains("VmHWM")).unwrap());
    }
}
