//! Packs a large history in parts, so that one can be stored while the next is written, and so that a host can verify them side by side.
//!
//! A pack has an object in full if the base of its delta is in another. So the parts are made of *groups*: the versions of one path, with
//! all deltas that build on them. Git's own `--max-pack-size` cuts anywhere, which can double a history's size.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use crate::error::{Result, WithPath};
use crate::store::Store;
use crate::survey::digest;
use crate::{Pack, pack};

const PART_BYTES_MIN: u64 = 16 << 20;
/// Leaves room for later commits among the packs that a history can build on.
const PARTS_MAX: u64 = 6;

/// An object as the repository has it. Ids and paths are hashed to save memory; a collision only changes its part.
#[derive(Default)]
struct Object {
    id: u64,
    delta_base: u64,
    path: u64,
    bytes: u64,
}

impl Object {
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.splitn(4, |byte| *byte == b' ');
        Some(Self {
            id: digest(fields.next()?),
            delta_base: digest(fields.next()?),
            bytes: str::from_utf8(fields.next()?).ok()?.parse().ok()?,
            path: digest(fields.next()),
        })
    }
}

/// Packs the objects that are listed in the file `listing`. After a failure, no part is left.
pub(crate) fn write(store: &Store, listing: &Path) -> Result<Vec<Pack>> {
    let git = store
        .git("cat-file --buffer")
        .args(["--batch-check=%(objectname) %(deltabase) %(objectsize:disk) %(rest)"]);
    let objects = git.stdin_from(listing)?.run_streaming(b"", |output| {
        let objects = output.split(b'\n').map(|line| Ok(Object::parse(&line?).unwrap_or_default()));
        objects.collect::<io::Result<Vec<_>>>().with_path(listing)
    })?;
    let (parts, sizes) = divide(&objects);
    drop(objects);
    if sizes.len() < 2 {
        return Ok(vec![pack::write(store, listing, true)?]);
    }
    let mut packs = Vec::new();
    let written = (0..sizes.len()).try_for_each(|part| -> Result<()> {
        let own = store.create_temporary_file(b"")?;
        copy_lines(listing, &own, |number| parts.get(number).copied().unwrap_or(0) == part)
            .with_path(&own)?;
        let pack = pack::write(store, &own, true)?;
        store.on_pack.iter().for_each(|announce| announce(pack.clone(), sizes[part + 1..].iter().sum()));
        packs.push(pack);
        Ok(())
    });
    for pack in packs.iter().filter(|_| written.is_err()) {
        fs::remove_file(pack::path_of(store.dir.parent().unwrap_or(&store.dir), &pack.name)).ok();
    }
    written.map(|()| packs)
}

fn copy_lines(from: &Path, to: &Path, is_wanted: impl Fn(usize) -> bool) -> io::Result<()> {
    let mut to = BufWriter::new(File::create(to)?);
    for (number, line) in BufReader::new(File::open(from)?).split(b'\n').enumerate() {
        let line = line?;
        if is_wanted(number) {
            to.write_all(&line)?;
            to.write_all(b"\n")?;
        }
    }
    to.flush()
}

/// Returns the part of each object, and the bytes of each part.
fn divide(objects: &[Object]) -> (Vec<usize>, Vec<u64>) {
    let groups = groups_of(objects);
    let mut bytes = BTreeMap::<usize, u64>::new();
    groups.iter().zip(objects).for_each(|(group, object)| *bytes.entry(*group).or_default() += object.bytes);
    let count = (bytes.values().sum::<u64>() / PART_BYTES_MIN).clamp(1, PARTS_MAX) as usize;
    let mut sizes = vec![0; count.min(bytes.len())];
    let mut largest_first = Vec::from_iter(bytes);
    largest_first.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let mut part_of_group = HashMap::new();
    for (group, bytes) in largest_first {
        let part = (0..sizes.len()).min_by_key(|part| sizes[*part]).unwrap_or(0);
        sizes[part] += bytes;
        part_of_group.insert(group, part);
    }
    (groups.iter().map(|group| part_of_group[group]).collect(), sizes)
}

/// For each object, the position of the one that stands for its group. This is a union-find.
fn groups_of(objects: &[Object]) -> Vec<usize> {
    fn find(parents: &mut [usize], mut at: usize) -> usize {
        while parents[at] != at {
            parents[at] = parents[parents[at]];
            at = parents[at];
        }
        at
    }

    let by_id: HashMap<_, _> = objects.iter().map(|object| object.id).zip(0..).collect();
    let mut by_path = HashMap::new();
    let mut parents = Vec::from_iter(0..objects.len());
    for (at, object) in objects.iter().enumerate() {
        let related =
            *by_id.get(&object.delta_base).unwrap_or_else(|| by_path.entry(object.path).or_insert(at));
        let own = find(&mut parents, at);
        parents[own] = find(&mut parents, related);
    }
    (0..objects.len()).map(|at| find(&mut parents, at)).collect()
}
