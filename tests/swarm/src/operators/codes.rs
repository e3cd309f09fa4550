//! Changes the erasure code, often before the last conversion has ended.

use crate::actor::Actor;
use crate::features::Feature;
use crate::plan::Shape;

#[derive(Default)]
pub(crate) struct Codes;

impl Feature for Codes {
    fn fits(&self, shape: &Shape) -> bool {
        !shape.possible_codes().is_empty()
    }

    fn step(&self, actor: &mut Actor) {
        let mut codes = actor.swarm.shape.possible_codes();
        codes.push("off".to_owned());
        let code = actor.pick(&codes).unwrap();
        let node = actor.node();
        actor.command(&node, &format!("data settings code={code}"));
    }
}
