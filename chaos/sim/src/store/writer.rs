//! The writer of one stream. Like a host, it has all the bytes, talks to any node, and sends again what the store says that it lacks.

use stratavore_store::{Error, Result};

use super::cluster::World;
use super::judge::{self, Answer, content};

pub(super) async fn write(world: World, stream: usize) {
    let mut offset = 0;
    while !world.state().are_writers_stopped {
        world.sleep_ms(0, 600).await;
        let Some(node) = world.any_running_node() else { continue };
        let before = world.state().promises[stream].clone();
        let (key, from) =
            (before.key.clone(), offset - world.between(0, 2) * world.between(0, offset.min(500)));
        let kind = if before.is_deletion_asked { world.between(0, 2) * 99 } else { world.between(0, 100) };
        let length = world.between(1, 800);
        if kind == 99 && stream.is_multiple_of(3) {
            world.state().promises[stream].is_deletion_asked = true;
        }
        let answer = world.at(node, |store| async move {
            Result::Ok(match kind {
                99 if stream.is_multiple_of(3) => {
                    store.delete_stream(&key).await.map(|()| Answer::Deleted)?
                }
                0..10 => Answer::Read { from, bytes: store.read(&key, from, 2000).await? },
                10..15 => {
                    Answer::Listed(store.list(&key.scope).await?.first().map_or(0, |found| found.length))
                }
                15..20 => Answer::Stored(store.replicate_longest_copy(&key).await?),
                _ => Answer::Stored(store.append(&key, from, content(stream, from, length)).await?),
            })
        });
        match answer.await {
            Some(Ok(answer)) => {
                if let Answer::Stored(length) = answer {
                    offset = length;
                }
                judge::check_answer(&world, &before, node, answer);
            }
            Some(Err(Error::Deleted)) if world.state().promises[stream].is_deletion_asked => {}
            Some(Err(Error::Full(_))) => world.count("refused as full"),
            // An emptied store fails with `Io` until it has noticed.
            Some(Err(Error::Unavailable(_) | Error::Io(_))) | None => world.count("no answer"),
            Some(Err(error)) => {
                world.fail("kept", format!("node {node} answers for {}: {error}", before.key))
            }
        }
    }
}
