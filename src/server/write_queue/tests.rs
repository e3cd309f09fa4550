//! Simulates crowds in virtual time, at a node that writes one block after the other.

use std::cell::RefCell;
use std::net::Ipv4Addr;

use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{sleep, sleep_until};

use super::limit::FLOOR;
use super::scheduler::{LONG_WAIT, OVERLOAD_LASTS, SHORT_WAIT};
use super::*;

const SMALL: u64 = 100_000;
const LARGE: u64 = 4 << 20;
const KEY: Client = Client::Key(1);
const SECOND: Duration = Duration::from_secs(1);

struct Node {
    queue: WriteQueue,
    /// The processor time of one block.
    cost: Duration,
    /// The time that a write spends between nodes.
    distance: Duration,
    /// When the blocks that it has accepted will be written.
    busy_until: RefCell<Instant>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Tally {
    stored: u64,
    refused: u64,
    timed_out: u64,
}

impl Node {
    fn with_rate(blocks_a_second: u32) -> Self {
        Self {
            queue: WriteQueue::new(Pool::new(256)),
            cost: SECOND / blocks_a_second,
            distance: Duration::ZERO,
            busy_until: RefCell::new(Instant::now()),
        }
    }

    async fn upload(&self, uploader: Uploader, bytes: u64) -> Result<(), Shed> {
        let ticket = self.queue.enter(uploader, bytes).await?;
        ticket.on_block(bytes).await?;
        let done = Instant::now().max(*self.busy_until.borrow()) + self.cost;
        self.busy_until.replace(done);
        sleep_until(done + self.distance).await;
        Ok(())
    }

    /// Lets `clients` upload again and again for 20 seconds. Each gives up after `limit`, and
    /// pauses for a second after a failure. Counts what has ended within that time.
    async fn crowd(&self, clients: &[Client], bytes: u64, limit: Duration) -> Tally {
        let end = Instant::now() + 20 * SECOND;
        let tally = RefCell::new(Tally::default());
        let run = async |client| {
            while Instant::now() < end {
                let uploader = uploader(client);
                let departure = uploader.departure.clone();
                let mut upload = std::pin::pin!(self.upload(uploader, bytes));
                let result = timeout(limit, &mut upload).await;
                if Instant::now() < end {
                    let mut tally = tally.borrow_mut();
                    match result {
                        Ok(Ok(())) => tally.stored += 1,
                        Ok(Err(_)) => tally.refused += 1,
                        Err(_) => tally.timed_out += 1,
                    }
                }
                match result {
                    Ok(Ok(())) => {}
                    Ok(Err(_)) => sleep(SECOND).await,
                    // The node's handler goes on after the connection has closed.
                    Err(_) => {
                        departure.begin();
                        join(upload.map(drop), sleep(SECOND)).await;
                    }
                }
            }
        };
        let runs: FuturesUnordered<_> = clients.iter().copied().map(run).collect();
        runs.count().await;
        tally.into_inner()
    }
}

fn uploader(client: Client) -> Uploader {
    Uploader {
        client,
        departure: Departure::new(),
    }
}

#[tokio::test(start_paused = true)]
async fn an_impatient_crowd_gets_the_full_rate_and_leaves_no_backlog() {
    let strangers: Vec<_> = (0..300)
        .map(|number| Client::at(Ipv4Addr::from_bits(number).into()))
        .collect();
    let crowds = [
        (vec![KEY; 300], SMALL, 40),
        (vec![KEY; 900], SMALL, 100),
        (vec![KEY; 100], LARGE, 7),
        (strangers, SMALL, 30),
    ];
    for (clients, bytes, rate) in crowds {
        let node = Node::with_rate(rate);
        let tally = node.crowd(&clients, bytes, 5 * SECOND).await;
        let capacity = u64::from(rate) * 20;
        assert!(
            tally.stored * 100 >= capacity * 85,
            "{tally:?} of {capacity}"
        );
        assert!(tally.refused > 0, "{tally:?}");

        let status = node.queue.status();
        assert_eq!((status.waiting, status.places_used), (0, 0));
        assert!(status.is_overloaded);
        sleep(OVERLOAD_LASTS).await;
        assert!(!node.queue.status().is_overloaded);
    }
}

#[tokio::test(start_paused = true)]
async fn a_patient_client_only_slows_down() {
    for (workers, bytes, rate) in [(256, SMALL, 20), (64, LARGE, 3), (10, 8 << 20, 1)] {
        let node = Node::with_rate(rate);
        let tally = node.crowd(&vec![KEY; workers], bytes, 60 * SECOND).await;
        assert_eq!((tally.refused, tally.timed_out), (0, 0));
        assert_eq!(node.queue.status().refused, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn another_key_is_served_during_a_crowd() {
    for (bytes, rate) in [(SMALL, 40), (LARGE, 7)] {
        let node = Node::with_rate(rate);
        let crowd = node.crowd(&[KEY; 300], bytes, 5 * SECOND);
        let other = node.crowd(&[Client::Key(2)], SMALL, 3 * SECOND);
        let (_, other) = join(crowd, other).await;
        assert_eq!((other.refused, other.timed_out), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn distance_does_not_limit_the_rate() {
    let node = Node {
        distance: Duration::from_millis(400),
        ..Node::with_rate(1000)
    };
    let tally = node.crowd(&[KEY; 150], SMALL, 5 * SECOND).await;
    // Without any limit, 150 clients would store 7,500 blocks.
    assert!(tally.stored > 6800, "{tally:?}");
    assert_eq!(tally.refused, 0);
}

#[tokio::test(start_paused = true)]
async fn an_election_refuses_nothing() {
    let node = Node::with_rate(100);
    node.busy_until.replace(Instant::now() + 8 * SECOND);
    let tally = node.crowd(&[KEY; 20], LARGE, 60 * SECOND).await;
    assert_eq!((tally.refused, tally.timed_out), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn slow_clients_and_writes_that_hang_lose_their_places() {
    for is_complete in [false, true] {
        let queue = WriteQueue::new(Pool::new(256));
        let turns = (0..FLOOR).map(|_| queue.enter(uploader(KEY), SMALL));
        let tickets = join_all(turns).await;
        for ticket in tickets.iter().filter(|_| is_complete) {
            ticket.as_ref().unwrap().on_block(SMALL).await.unwrap();
        }
        let began = Instant::now();
        queue.enter(uploader(KEY), SMALL).await.unwrap();
        assert_eq!(began.elapsed().as_secs(), if is_complete { 2 } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn uploads_that_a_busy_node_receives_slowly_keep_their_places() {
    let queue = WriteQueue::new(Pool::new(256));
    let turns = (0..4).map(|_| queue.enter(uploader(KEY), LARGE));
    let tickets = join_all(turns).await;
    let receive = async {
        for _ in 0..15 {
            sleep(SECOND / 10).await;
            for ticket in &tickets {
                ticket.as_ref().unwrap().on_bytes(200_000);
            }
        }
    };
    let began = Instant::now();
    let enter = queue.enter(uploader(KEY), LARGE).map(|_| began.elapsed());
    let ((), waited) = join(receive, enter).await;
    assert_eq!(waited.as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_upload_waits_a_little_for_a_slot() {
    let queue = WriteQueue::new(Pool::new(1));
    let running = queue.enter(uploader(KEY), SMALL).await.unwrap();
    let began = Instant::now();
    let refused = queue.enter(uploader(KEY), SMALL).await;
    assert_eq!(refused.unwrap_err(), Shed::NoSlot);
    assert!((SHORT_WAIT..LONG_WAIT).contains(&began.elapsed()));

    let finish = async {
        sleep(SECOND).await;
        drop(running);
    };
    let (admitted, ()) = join(queue.enter(uploader(KEY), SMALL), finish).await;
    admitted.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_that_closes_its_direction_is_dropped_only_after_a_long_wait() {
    let queue = WriteQueue::new(Pool::new(1));
    let gone = uploader(KEY);
    gone.departure.begin();
    let running = queue.enter(gone.clone(), SMALL).await.unwrap();
    running.on_block(SMALL).await.unwrap();

    assert_eq!(queue.enter(gone, SMALL).await.unwrap_err(), Shed::Abandoned);
    let status = queue.status();
    assert_eq!((status.abandoned, status.is_overloaded), (1, true));
}
