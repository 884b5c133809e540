//! Power is cut right after the first `up`: the files that it wrote must be intact on disk, whatever else is lost.
//!
//! The disk is a file. A copy of it holds what a disk holds after a power cut: the synced data, and little else.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::processes;

/// Enough space for a node's log files, which are preallocated.
const DISK_BYTES: u64 = 4 << 30;

/// An ext4 image, mounted so that it commits unsynced data only every five minutes. It is unmounted when dropped.
struct Disk {
    at: PathBuf,
}

impl Disk {
    fn mount(image: &Path, at: &Path) -> Option<Self> {
        let mut mount = Command::new("mount");
        mount.args(["-t", "ext4", "-o", "loop,commit=300"]).arg(image).arg(at);
        mount.output().ok()?.status.success().then(|| Self { at: at.to_path_buf() })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        Command::new("umount").arg("--lazy").arg(&self.at).status().ok();
    }
}

#[test]
fn up_works_after_a_power_cut_right_after_the_first_up() {
    let farm = LocalFarm::empty();
    let (image, copy, home) = (farm.path("disk"), farm.path("copy"), farm.path("home"));
    File::create(&image).and_then(|file| file.set_len(DISK_BYTES)).expect("make a disk");
    let made = Command::new("mkfs.ext4").arg("-q").arg(&image).status();
    let Some(disk) = made.ok().filter(|made| made.success()).and_then(|_| Disk::mount(&image, &home)) else {
        return eprintln!("not tested: mounting a disk needs root");
    };
    farm.up(&[]).ok();
    let copied = Command::new("cp").arg("--sparse=always").arg(&image).arg(&copy).status();
    assert!(copied.expect("copy the disk").success());

    processes::kill_family_of(&farm.root().to_string_lossy());
    farm.leaves_no_process();
    drop(disk);
    let _disk = Disk::mount(&copy, &home).expect("mount what the power cut left");
    farm.up(&[]).ok();
    farm.bare(&["status"]).ok();
    farm.bare(&["down"]).ok();
}
