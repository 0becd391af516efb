//! Another program writes, replaces and deletes the objects of a table, and records their versions.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::model::Version;
use crate::{Change, World};

pub(crate) const DIRECTORIES: u64 = 12;
pub(crate) const NAMES: u64 = 8;
/// A public object that never changes. Each directory has one, so none is ever empty.
pub(crate) const KEPT: &str = "kept";
/// Every byte of a private object.
pub(crate) const PRIVATE_BYTE: u8 = b'p';
/// Only the first names of a directory are private at times.
const PRIVATE_NAMES: u64 = 2;

/// The objects below `table/` in the bucket of a world.
pub struct Table<W> {
    /// The world of all programs that use the table.
    pub world: W,
    pub(crate) versions: Mutex<BTreeMap<String, Vec<Version>>>,
}

pub(crate) fn key(directory: u64, name: u64) -> String {
    format!("table/{directory}/{name}")
}

impl<W: World> Table<W> {
    /// Writes the first objects.
    pub fn create(world: W) -> Self {
        let table = Self { world, versions: Mutex::default() };
        for directory in 0..DIRECTORIES {
            table.world.change(&format!("table/{directory}/{KEPT}"), Change::Put(KEPT.into()));
            for name in 0..NAMES {
                let missing = Version { length: None, began_us: 0, ended_us: Some(0) };
                table.versions.lock().insert(key(directory, name), vec![missing]);
                table.change(directory, name);
            }
        }
        table
    }

    /// Changes the first directory all the time, and the others in bursts. Only one program may do so.
    pub async fn write(&self, pause_ms_max: u64) {
        let world = &self.world;
        while !world.is_over() {
            for _ in 0..world.choose(&[1, 1, 20]) {
                self.change(world.random(0..world.choose(&[1, DIRECTORIES])), world.random(0..NAMES));
            }
            world.sleep_ms(0..pause_ms_max).await;
        }
    }

    fn change(&self, directory: u64, name: u64) {
        let (world, key) = (&self.world, key(directory, name));
        let index = self.versions.lock()[&key].len();
        let (change, length) = if world.chance(30) {
            (Change::Delete, None)
        } else if name < PRIVATE_NAMES && world.chance(50) {
            (Change::PutPrivate(vec![PRIVATE_BYTE; index]), Some(index as u64))
        } else {
            (Change::Put(vec![0; index]), Some(index as u64))
        };
        let version = Version { length, began_us: world.now_us(), ended_us: None };
        self.versions.lock().entry(key.clone()).or_default().push(version);
        if world.change(&key, change) {
            self.versions.lock().entry(key).or_default()[index].ended_us = Some(world.now_us());
        }
    }
}
