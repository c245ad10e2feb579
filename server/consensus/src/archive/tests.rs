//! An archive is restored completely, or refused.

use super::*;

fn directory(files: &[(&str, Vec<u8>)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in files {
        fs::write(dir.path().join(name), content).unwrap();
    }
    dir
}

pub(super) fn pack(dir: &Path, note: &str) -> Vec<u8> {
    let mut packer = Packer::new(dir, note).unwrap();
    std::iter::from_fn(|| packer.next_chunk().unwrap()).flatten().collect()
}

#[test]
fn an_archive_gives_back_the_packed_files() {
    let large: Vec<u8> = (0..CHUNK_BYTES * 2 + 17).map(|i| u8::try_from(i % 251).unwrap()).collect();
    let exact = vec![7; CHUNK_BYTES];
    let dir = directory(&[("a.sst", large.clone()), ("empty", vec![]), ("exact", exact.clone())]);
    let packed = pack(dir.path(), "revision 7");
    let target = tempfile::tempdir().unwrap();
    let contents = unpack(&packed[..], &target.path().join("new")).unwrap();
    assert_eq!(contents.note, "revision 7");
    let names: Vec<_> = contents.files.iter().map(|(name, bytes)| (name.as_str(), *bytes)).collect();
    assert_eq!(names, [("a.sst", large.len() as u64), ("empty", 0), ("exact", exact.len() as u64)]);
    assert_eq!(fs::read(target.path().join("new/a.sst")).unwrap(), large);
    assert_eq!(fs::read(target.path().join("new/empty")).unwrap(), b"");
    assert_eq!(fs::read(target.path().join("new/exact")).unwrap(), exact);
    assert_eq!(verify(&packed[..]).unwrap(), contents);
}

#[test]
fn every_cut_and_every_flipped_bit_is_noticed() {
    let dir = directory(&[("a", b"hello".to_vec()), ("b", b"world!".to_vec())]);
    let packed = pack(dir.path(), "n");
    let target = tempfile::tempdir().unwrap();
    for length in 0..packed.len() {
        let error = unpack(&packed[..length], target.path()).unwrap_err();
        let expected = matches!(error, ArchiveError::Truncated { .. } | ArchiveError::NotAnArchive);
        assert!(expected, "cut at {length}: {error}");
        assert_eq!(fs::read_dir(target.path()).unwrap().count(), 0, "cut at {length} left files");
    }
    for bit in 0..packed.len() * 8 {
        let mut flipped = packed.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(unpack(&flipped[..], target.path()).is_err(), "bit {bit}");
        assert_eq!(fs::read_dir(target.path()).unwrap().count(), 0, "bit {bit} left files");
    }
    let mut longer = packed.clone();
    longer.push(0);
    assert!(verify(&longer[..]).unwrap_err().to_string().contains("something follows"));
}

#[test]
fn a_name_cannot_leave_the_directory() {
    let dir = directory(&[("aaaa", b"x".to_vec())]);
    let packed = pack(dir.path(), "");
    let at = packed.windows(4).position(|window| window == b"aaaa").unwrap();
    let mut escaping = packed;
    escaping[at..at + 4].copy_from_slice(b"../x");
    let target = tempfile::tempdir().unwrap();
    let error = unpack(&escaping[..], &target.path().join("in")).unwrap_err().to_string();
    assert!(error.contains("the name of a file is wrong"), "{error}");
    assert!(!target.path().join("x").exists());
}

#[test]
fn other_files_are_not_archives() {
    assert!(matches!(verify(&b"PK\x03\x04 something else entirely"[..]), Err(ArchiveError::NotAnArchive)));
    let mut newer = pack(tempfile::tempdir().unwrap().path(), "");
    newer[MAGIC.len()] = 3;
    assert!(matches!(verify(&newer[..]), Err(ArchiveError::Newer { found: 3 })));
}

#[test]
fn an_archive_of_a_newer_state_version_names_its_release() {
    let dir = tempfile::tempdir().unwrap();
    let known = pack(dir.path(), &note(0xa, Revision(7), 6));
    assert_eq!(verify(&known[..]).unwrap().note, "cluster 000000000000000a revision 7 state-version 6 release 0.3.0");
    assert_eq!(known[MAGIC.len()], 1, "release 0.3.0 still reads it");

    let newer = pack(dir.path(), "cluster 000000000000000a revision 7 state-version 99 release 9.1.0");
    assert_eq!(newer[MAGIC.len()], 2, "release 0.3.0 asks for a newer program");
    let error = verify(&newer[..]).unwrap_err().to_string();
    assert!(error.starts_with("it has state version 99, which needs release 9.1.0 or later"), "{error}");
}

#[test]
fn a_directory_with_content_is_refused() {
    let packed = pack(tempfile::tempdir().unwrap().path(), "");
    let target = directory(&[("mine", vec![])]);
    assert!(matches!(unpack(&packed[..], target.path()), Err(ArchiveError::NotEmpty { .. })));
    assert!(target.path().join("mine").exists());
    fs::create_dir(target.path().join("sub")).unwrap();
    assert!(Packer::new(target.path(), "").is_err(), "a directory in a directory cannot be packed");
}

#[test]
fn golden_bytes() {
    let dir = directory(&[("f", b"hi".to_vec())]);
    let packed = pack(dir.path(), "n");
    let mut expected = b"quorate archive\n\x01\0\0\0\x01n".to_vec();
    expected.extend(xxh3_64(&expected).to_be_bytes());
    expected.extend(b"\x01\0\x01f\0\0\0\0\0\0\0\x02hi");
    expected.extend(xxh3_64(b"hi").to_be_bytes());
    expected.extend(b"\0\0\0\0\x01");
    expected.extend(xxh3_64(&expected).to_be_bytes());
    assert_eq!(packed, expected);
}

#[test]
fn the_ending_for_etcdctl_is_accepted_only_whole() {
    // One of these archives fills its last block.
    for length in 0..512 {
        let packed = pack(directory(&[]).path(), &"n".repeat(length));
        let mut ending = EtcdEnding::new();
        ending.update(&packed);
        let whole = [packed.clone(), ending.finish().concat()].concat();
        let (content, hash) = whole.split_at(whole.len() - 32);
        assert_eq!((content.len() % 512, hash), (0, ring::digest::digest(&SHA256, content).as_ref()));
        assert_eq!(verify(&whole[..]).unwrap(), verify(&packed[..]).unwrap());
        let mut flipped = whole.clone();
        *flipped.last_mut().unwrap() ^= 1;
        for damaged in [flipped, whole[..whole.len() - 1].to_vec(), [whole, vec![0]].concat()] {
            assert!(verify(&damaged[..]).is_err(), "a note of {length} bytes");
        }
    }
}

/// The archive's checksums are right, because the table was damaged before it was packed.
#[test]
fn a_damaged_table_is_found_even_if_newer_writes_hide_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_disable_auto_compactions(true);
    let store = rocksdb::DB::open(&options, dir.path()).unwrap();
    for key in 0..2_000_u64 {
        store.put(key.to_be_bytes(), xxh3_64(&key.to_be_bytes()).to_string()).unwrap();
    }
    store.flush().unwrap();
    let table = dir.path().join(store.live_files().unwrap()[0].name.trim_start_matches('/'));
    let mut deletion = rocksdb::WriteBatch::default();
    deletion.delete_range(0_u64.to_be_bytes(), u64::MAX.to_be_bytes());
    store.write(deletion).unwrap();
    store.flush().unwrap();
    drop(store);
    verify_with_store(&pack(dir.path(), "")[..]).unwrap();

    let mut bytes = fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&table, bytes).unwrap();
    let packed = pack(dir.path(), "");
    verify(&packed[..]).unwrap();
    let error = verify_with_store(&packed[..]).unwrap_err();
    assert!(matches!(&error, ArchiveError::DamagedStore { what } if what.contains("checksum mismatch")), "{error}");
}
