//! The mount table.

use std::os::unix::ffi::OsStrExt as _;

use rhio_blobs::bucket::folder::mounts::parse;

/// Any table parses, and any path reads back from the kernel's encoding.
pub fn run(input: &[u8]) {
    assert!(parse(input).len() <= input.split(|byte| *byte == b'\n').count());

    let escape = |byte: &u8| match byte {
        b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
        _ => vec![*byte],
    };
    let point: Vec<u8> = input.iter().flat_map(escape).collect();
    let mounts = parse(&[b"/dev/sda1 ", &point[..], b" ext4 rw 0 0\n"].concat());
    let [mount] = &mounts[..] else { panic!("{mounts:?}") };
    assert_eq!(mount.point.as_os_str().as_bytes(), input);
    assert_eq!(mount.file_system, "ext4");
}

pub fn seeds() -> Vec<Vec<u8>> {
    vec![
        b"proc /proc proc rw 0 0\nhost:/a /mnt/my\\040drive\\134040 fuse.sshfs rw 0 0\n".to_vec(),
        b"/mnt/caf\xe9\r\\777\\04".to_vec(),
    ]
}
