//! A client reads and rewrites a file just after another program has replaced it.
//!
//! The two take turns, so the bucket itself would lose no update. Each round has a new file, because a write whose outcome
//! is unknown may arrive late.

use citius_client::{AsyncClient, CreateOptions, Error, Status};

use crate::{Change, Violation, World};

const FIRST: &[u8] = b"first\n";
const SECOND: &[u8] = b"first\nsecond\n";

/// Edits files below `notes/` until the test is over. `reader` and `writer` are the same client, unless a test plants a bug.
pub async fn edit(world: &impl World, reader: &AsyncClient, writer: &AsyncClient) {
    for round in (0..).take_while(|_| !world.is_over()) {
        // Any call may fail.
        drop(edit_once(world, &format!("notes/{round}"), reader, writer).await);
        world.sleep_ms(0..200).await;
    }
}

async fn edit_once<W: World>(world: &W, key: &str, reader: &AsyncClient, writer: &AsyncClient) -> Result<(), Error> {
    let path = format!("{}/{key}", W::MOUNT);
    if !world.change(key, Change::Put(FIRST.into())) {
        return Ok(());
    }
    // After this pause no cache says that the name is missing.
    world.sleep_ms(1100..1200).await;
    reader.read_file(&path).await?;
    if !world.change(key, Change::Put(SECOND.into())) {
        return Ok(());
    }
    world.sleep_ms(0..world.choose(&[10, 1500])).await;
    let content = reader.read_file(&path).await?;
    // Meanwhile the cache may be refreshed, or the leader may change.
    world.sleep_ms(0..world.choose(&[1, 3000])).await;
    match rewrite(writer, &path, &[&content[..], b"third\n"].concat(), world.random(0..3)).await {
        Ok(()) if content == SECOND => world.count("current content rewritten", key),
        Ok(()) => world.fail(Violation::LostUpdate(format!("{path} was rewritten without its second line"))),
        Err(error) if error.status() == Status::Conflict && content == FIRST => {
            world.count("outdated rewrite refused", key);
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Replaces a file in one of the three ways that editors have.
async fn rewrite(client: &AsyncClient, path: &str, content: &[u8], way: u64) -> Result<(), Error> {
    let (options, other) = (CreateOptions { overwrite: true, ..CreateOptions::default() }, format!("{path}~"));
    match way {
        0 => client.write_file(path, content, options).await.map(drop),
        1 => {
            client.write_file(&other, content, options).await?;
            client.rename(&other, path, true).await
        }
        _ => {
            client.rename(path, &other, true).await?;
            client.write_file(path, content, options).await.map(drop)
        }
    }
}
