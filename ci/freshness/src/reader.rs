//! A client that polls and scans the table, and checks each answer.

use citius_client::{AsyncClient, Error, Status};

use crate::model::{Answer, Observer, Role};
use crate::table::{DIRECTORIES, KEPT, NAMES, PRIVATE_BYTE, Table, key};
use crate::{Violation, World};

/// One program with its own client.
pub struct Reader<'a, W> {
    table: &'a Table<W>,
    client: &'a AsyncClient,
    is_stranger: bool,
    observer: Observer,
}

impl<'a, W: World> Reader<'a, W> {
    /// `client` must have the settings of `role`. A *stranger* is a user who may not read the private objects.
    pub fn new(table: &'a Table<W>, client: &'a AsyncClient, role: Role, is_stranger: bool) -> Self {
        Self { table, client, is_stranger, observer: Observer::new(role) }
    }

    /// Reads until the test is over.
    pub async fn run(mut self) {
        let world = &self.table.world;
        // A client learns of the workers, which answer in fallback, with its first read.
        drop(self.client.read_file(&format!("{}/table/0/{KEPT}", W::MOUNT)).await);
        while !world.is_over() {
            // This pause ends a scan.
            world.sleep_ms(1100..2000).await;
            // A failed call is no answer.
            drop(if world.chance(50) { self.poll().await } else { self.scan().await });
        }
    }

    async fn poll(&mut self) -> Result<(), Error> {
        let world = &self.table.world;
        self.observer.scan_began_us = None;
        // Two names are no scan.
        let (names, by_listing) = ([(); 2].map(|()| world.random(0..NAMES)), world.chance(50));
        for _ in 0..world.random(5..30) {
            if by_listing {
                self.list(0).await?;
            } else {
                self.look_at(0, world.choose(&names)).await?;
            }
            world.sleep_ms(0..400).await;
        }
        Ok(())
    }

    /// Goes through the table once or several times.
    async fn scan(&mut self) -> Result<(), Error> {
        let world = &self.table.world;
        let (lists, step, pause_ms) = (world.chance(50), world.choose(&[1, 5]), world.choose(&[1, 50, 200]));
        self.observer.scan_began_us = Some(world.now_us());
        for count in (0..DIRECTORIES * world.random(1..4)).take_while(|_| !world.is_over()) {
            let directory = count * step % DIRECTORIES;
            // A quick start makes the master list ahead, and the rest of the scan uses those listings as they age.
            let pause_ms = if count < DIRECTORIES / 2 { 1 } else { pause_ms };
            if lists {
                self.list(directory).await?;
            }
            for name in 0..NAMES {
                self.look_at(directory, name).await?;
                world.sleep_ms(0..pause_ms).await;
            }
        }
        Ok(())
    }

    /// Stats, opens or reads a file.
    async fn look_at(&mut self, directory: u64, name: u64) -> Result<(), Error> {
        let (world, key) = (&self.table.world, key(directory, name));
        let (path, called_us) = (format!("{}/{key}", W::MOUNT), world.now_us());
        let length = match world.random(0..3) {
            0 => self.client.stat(&path).await.map(|info| info.length),
            1 => self.client.open(&path).await.map(|file| file.info().length),
            _ => self.read(&path).await,
        };
        let length = match length {
            Ok(length) => Some(length),
            Err(error) if error.status() == Status::NotFound => None,
            Err(error) if error.status() == Status::VersionChanged => return Ok(()),
            Err(error) if error.status() == Status::PermissionDenied && self.is_stranger => {
                world.count("private object refused", &key);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.check(&[Answer { key: &key, length, is_listing: false, called_us }]);
        Ok(())
    }

    async fn read(&self, path: &str) -> Result<u64, Error> {
        let (world, content) = (&self.table.world, self.client.read_file(path).await?);
        if content.contains(&PRIVATE_BYTE) {
            world.count("private object read", path);
            if self.is_stranger {
                world.fail(Violation::PrivateRead(format!("a stranger reads version {} of {path}", content.len())));
            }
        }
        Ok(content.len() as u64)
    }

    async fn list(&mut self, directory: u64) -> Result<(), Error> {
        let called_us = self.table.world.now_us();
        let (mut listing, mut entries) = (self.client.list(&format!("{}/table/{directory}", W::MOUNT))?, Vec::new());
        while let Some(entry) = listing.next().await {
            entries.push(entry?);
        }
        let keys = Vec::from_iter((0..NAMES).map(|name| key(directory, name)));
        let answers = keys.iter().enumerate().map(|(name, key)| {
            let length = entries.iter().find(|info| info.path == name.to_string()).map(|info| info.length);
            Answer { key, length, is_listing: true, called_us }
        });
        self.check(&Vec::from_iter(answers));
        Ok(())
    }

    fn check(&mut self, answers: &[Answer<'_>]) {
        let (world, versions) = (&self.table.world, self.table.versions.lock());
        match self.observer.check(answers.iter().map(|answer| (*answer, &versions[answer.key][..]))) {
            Ok(0) => world.count("current answer", answers[0].key),
            Ok(..=1_000_000) => world.count("cached answer", answers[0].key),
            Ok(_) => world.count("earlier state in a scan", answers[0].key),
            Err(violation) => world.fail(violation),
        }
    }
}
