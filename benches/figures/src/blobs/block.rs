//! Measures how two new nodes fetch a large blob while one source node is killed and one new
//! node restarts.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};

use gossip_cdn_cluster::interruption::go_on;
use gossip_cdn_cluster::{Node, noise};
use gossip_cdn_protocol::model::blocks::BLOCK_SIZE;
use tempfile::TempDir;

use crate::harness::agreement::{PATIENCE, acquainted, introduce, number, settled};
use crate::harness::client::Client;
use crate::harness::namespaces::{Place, Places};
use crate::harness::report::{Amount, Broken, Report, claim};
use crate::harness::waiting::wait;

const HOLDERS: usize = 3;
const NEWCOMERS: u8 = 2;
/// Most blocks that a newcomer fetches at once: two from each holder.
const BLOCKS_UNDER_WAY: u64 = 2 * HOLDERS as u64;

pub(crate) fn measure(mebibytes: u64) -> Result<Report, Broken> {
    let mut report = Report::default();
    let size = mebibytes << 20;
    let folder = TempDir::new()?;
    let mut file = noise_file(mebibytes)?;
    let places = Places::of(&[u8::try_from(HOLDERS)? + NEWCOMERS])?;
    let data = |number: usize| folder.path().join(number.to_string());
    let start = |number: usize| places.all()[number].node(&data(number), &[]);
    let mut holders = (0..HOLDERS).map(start).collect::<Result<Vec<Node>, _>>()?;
    let mut clients = places.all()[..HOLDERS]
        .iter()
        .map(Place::client)
        .collect::<Result<Vec<_>, _>>()?;
    for place in &places.all()[1..HOLDERS] {
        introduce(&mut clients[0], &place.address())?;
    }
    acquainted(&mut clients, HOLDERS as u64)?;
    let path = clients[0].write_from(&mut file, size)?;
    wait("all holders hold it", PATIENCE, || {
        Ok(settled(&mut clients)? && number(&mut clients[0], "block_bytes")? == size)
    })?;

    let mut newcomers = (HOLDERS..places.all().len())
        .map(start)
        .collect::<Result<Vec<Node>, _>>()?;
    let mut arriving = places.all()[HOLDERS..]
        .iter()
        .map(Place::client)
        .collect::<Result<Vec<_>, _>>()?;
    let before = places.all()[..HOLDERS]
        .iter()
        .map(Place::traffic)
        .collect::<Result<Vec<_>, _>>()?;
    for client in &mut arriving {
        introduce(client, &places.all()[0].address())?;
    }
    let half = wait("half of it is there", PATIENCE, || {
        for place in &places.all()[HOLDERS..] {
            if received(place)? >= size / 2 {
                return Ok(true);
            }
        }
        Ok(false)
    })?;
    let sent = places.all()[..HOLDERS]
        .iter()
        .zip(&before)
        .map(|(place, before)| Ok(place.traffic()?.sent.since(before.sent).bytes));
    let sent = sent.collect::<Result<Vec<u64>, Broken>>()?;
    // The holder that sends most is killed, so that its death matters.
    let busiest = (0..HOLDERS)
        .max_by_key(|number| sent[*number])
        .unwrap_or_default();
    holders[busiest].server.kill();
    // The interface goes on counting, so the figure covers the newcomer before and after its death.
    newcomers[1].server.kill();
    newcomers[1] = start(HOLDERS + 1)?;
    arriving[1] = places.all()[HOLDERS + 1].client()?;
    let rest = wait("both newcomers have it", PATIENCE, || {
        arriving.iter_mut().try_fold(true, |all, client| {
            Ok(all && number(client, "block_bytes")? == size)
        })
    })?;

    let shares = sent
        .iter()
        .map(|bytes| percent(*bytes, size))
        .collect::<Vec<_>>()
        .join(", ");
    report.note(
        "sent by the three holders until one was killed, of the blob",
        &shares,
    );
    report.note(
        &format!("{mebibytes} MiB at both newcomers"),
        &Amount::Time(half + rest).to_string(),
    );
    for (number, place) in places.all()[HOLDERS..].iter().enumerate() {
        let factor = received(place)? as f64 / size as f64;
        let what = format!(
            "received by newcomer {}, all HTTP, per byte of the blob",
            number + 1
        );
        // The restart of the second newcomer loses the blocks that were under way.
        let lost = number as f64 * (BLOCKS_UNDER_WAY * BLOCK_SIZE) as f64 / size as f64;
        report.row(&what, Amount::Factor(factor), Amount::Factor(1.05 + lost));
    }
    for client in &mut arriving {
        file.seek(SeekFrom::Start(0))?;
        check(client, &path, &mut file, size)?;
    }
    report.row("wrong bytes", Amount::Count(0), Amount::Count(0));
    Ok(report)
}

/// Returns a temporary file of random bytes.
fn noise_file(mebibytes: u64) -> Result<File, Broken> {
    let mut file = tempfile::tempfile()?;
    for mebibyte in 0..mebibytes {
        file.write_all(&noise(1 << 20, 2 * mebibyte + 1))?;
    }
    Ok(file)
}

/// Returns the bytes of HTTP that the node at `place` has received.
fn received(place: &Place) -> Result<u64, Broken> {
    Ok(place.traffic()?.received.http())
}

fn percent(bytes: u64, of: u64) -> String {
    format!("{:.0} %", 100.0 * bytes as f64 / of as f64)
}

/// Fails unless the node answers with the bytes of the file.
fn check(client: &mut Client, path: &str, file: &mut impl Read, size: u64) -> Result<(), Broken> {
    let mut wanted = vec![0; 1 << 20];
    let same = client.compare(path, size, |found| {
        go_on().map_err(|broken| std::io::Error::other(broken.to_string()))?;
        let wanted = &mut wanted[..found.len()];
        file.read_exact(wanted)?;
        Ok(wanted == found)
    })?;
    claim(same, || format!("{path} has other bytes at a newcomer"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_reaches_two_newcomers_though_the_busiest_holder_dies_and_one_of_them_too() {
        measure(64).expect("both have it");
    }
}
