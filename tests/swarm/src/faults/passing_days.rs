//! Sets all clocks ahead together, as if the whole world had slept. Objects then expire, locks end,
//! and tombstones are collected, while other faults keep some nodes away.

use std::time::Duration;

use gossip_cdn_world::thread::sleep;

use crate::actor::Actor;
use crate::features::Feature;

#[derive(Default)]
pub(crate) struct PassingDays;

impl Feature for PassingDays {
    fn step(&self, actor: &mut Actor) {
        actor.begin_fault("the world sleeps");
        actor.pass_days(2);
        actor.pause(10..=20);
    }
}

impl Actor {
    /// Sets all clocks ahead by whole days.
    pub(crate) fn pass_days(&mut self, days: u32) {
        *self.swarm.today.lock() += days;
        self.set_clocks();
        let day = self.swarm.today.get();
        self.note(format!("it is day {day}"));
        sleep(Duration::from_secs(3));
        self.confirm_time();
        self.swarm.settled_day.set(day);
    }

    /// Confirms the time at each node whose `doctor` would ask for that. A node whose clock is
    /// wrong must refuse.
    pub(crate) fn confirm_time(&self) {
        for node in self.swarm.nodes.get() {
            let source = self.inspect(&node, "/-/status")["time"]["source"].take();
            if source == "unconfirmed" || source == "jumped" || source == "disputed" {
                self.command(&node, "data confirm-time --yes");
            }
        }
    }
}
