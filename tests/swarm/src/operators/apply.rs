//! Applies setup files that change a few settings of the shared buckets, and replace the secret of
//! a key. The other features notice if a setting that the file leaves out does not stay as it is.

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::{Freshness, Register};
use crate::objects::Kind;
use crate::request::{Request, Sender};

const KEY: &str = "application";

pub(crate) struct Apply {
    /// The number in the key's secret.
    secret: Register<usize>,
}

impl Default for Apply {
    fn default() -> Self {
        let secret = Register::ordered("/-/whoami", 0);
        Self { secret }
    }
}

fn secret(number: usize) -> String {
    format!("the-secret-number-{number}")
}

impl Feature for Apply {
    fn step(&self, actor: &mut Actor) {
        self.try_secrets(actor);
        let number = actor.swarm.next_number();
        let mut file = String::new();
        for bucket in actor.buckets(|bucket| bucket.kind != Kind::Transient) {
            let compresses = actor.chance(50);
            file += &format!("[buckets.{}]\ncompression = {compresses}\n", bucket.name);
            file += &format!("tags = {{ revision = '{number}' }}\n");
        }
        if actor.swarm.shape.is_closed {
            file += &format!("[keys.{KEY}]\nsecret = {{ from_file = 'secret' }}\nmay = ['read']\n");
        }

        let folder = actor.swarm.new_folder("setup");
        std::fs::write(folder.join("secret"), secret(number)).unwrap();
        std::fs::write(folder.join("setup.toml"), file).unwrap();
        let node = actor.node();
        let line = format!("apply {}/setup.toml", folder.display());
        actor.write_by_command(&node, &self.secret, number, &line);
    }

    fn check(&self, actor: &mut Actor) {
        self.try_secrets(actor);
    }
}

impl Apply {
    /// Checks that no secret works after it was replaced.
    fn try_secrets(&self, actor: &mut Actor) {
        if !actor.swarm.shape.is_closed {
            return;
        }
        for write in self.secret.writes().iter().rev().take(3) {
            let node = actor.node();
            let key = Sender::Key(format!("{KEY}:{}", secret(write.value)));
            let reply = actor.send(&node, &Request::get("/-/whoami").by(key));
            if reply.is_success() {
                actor.expect(&self.secret, &reply, Freshness::Access, |number| {
                    *number == write.value
                });
            }
        }
    }
}
