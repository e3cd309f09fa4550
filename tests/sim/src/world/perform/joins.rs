//! Carries the joins of hosts to the simulated bootstrap node, and its introductions back.

use gossip_cdn_protocol::Input;
use gossip_cdn_protocol::calls::OwnCall;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::wire::{Envelope, Introduction, JOIN_PERIOD, Join};

use crate::faults::FaultKind;
use crate::network::{Half, Parcel};
use crate::wire;
use crate::wire::Said;
use crate::world::{BOOTSTRAP_HOST, Event, Generation, JOIN_TIMEOUT, World, micros};

impl World {
    pub(super) fn join(&mut self, number: usize, call: OwnCall, join: Envelope<Join>) {
        let mut claim = vec![join.body.member.clone()];
        self.check_sent(
            number,
            join.incarnation,
            &Said {
                members: Some(&mut claim),
                ..Said::default()
            },
        );
        self.report.joins.on_request(
            "/join".len() as u64,
            if self.weighs() {
                wire::weight(&join)
            } else {
                0
            },
        );
        self.note(Some(number), format_args!("-> bootstrap  join"));
        let generation = self.hosts[number].this_generation();
        self.hosts[number].calls.insert(call, None);
        self.at(
            self.now + JOIN_TIMEOUT,
            Event::Joined(generation, call, Err(CallError::Unreachable)),
        );
        if let Some(at) = self.network.carry(
            Parcel {
                from: number,
                to: BOOTSTRAP_HOST,
                half: Half::Request,
                bytes: 0,
            },
            self.now,
            &mut self.rng,
            &mut self.tally,
        ) {
            self.at(
                at,
                Event::Join {
                    from: generation,
                    call,
                    join,
                },
            );
        }
    }

    pub(in crate::world) fn register(
        &mut self,
        from: Generation,
        call: OwnCall,
        join: &Envelope<Join>,
    ) {
        if self.registry.down {
            self.acted(FaultKind::BootstrapDown);
            return;
        }
        let claim = &join.body.member;
        if self
            .registry
            .members
            .get(&claim.id)
            .is_none_or(|held| claim.overrides(held))
        {
            self.registry.members.insert(claim.id, claim.clone());
        }
        if std::mem::take(&mut self.registry.is_emptied) {
            self.registry.names_from = self.now + micros(JOIN_PERIOD);
        }
        let may = self.registry.names && self.registry.founder.is_none();
        if may
            && (join.body.may_found && self.now >= self.registry.names_from
                || join.body.log.is_some())
        {
            self.registry.founder = Some(claim.id);
        }
        let founder = self.registry.founder == Some(claim.id) && join.body.log.is_none();
        let introduction = Introduction {
            members: self.registry.members.values().cloned().collect(),
            founder,
        };
        self.report.joins.on_answer(if self.weighs() {
            wire::weight(&introduction)
        } else {
            0
        });
        if let Some(at) = self.network.carry(
            Parcel {
                from: BOOTSTRAP_HOST,
                to: from.0,
                half: Half::Answer,
                bytes: 0,
            },
            self.now,
            &mut self.rng,
            &mut self.tally,
        ) {
            self.at(at, Event::Joined(from, call, Ok(introduction)));
        }
    }

    pub(in crate::world) fn joined(
        &mut self,
        generation: Generation,
        call: OwnCall,
        result: Result<Introduction, CallError>,
    ) {
        if !self.lives(generation) || self.hosts[generation.0].calls.remove(&call).is_none() {
            return;
        }
        if self.transcript.is_on() {
            let text = result.as_ref().map_or_else(
                |error| format!("{error:?}"),
                |introduction| self.transcript.members(&introduction.members),
            );
            self.note(Some(generation.0), format_args!("<- bootstrap  [{text}]"));
        }
        self.report.joins.answered += u64::from(result.is_ok());
        self.input(generation.0, Input::Joined(call, result));
    }
}
