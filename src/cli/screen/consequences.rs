//! Prints the consequences of changes, and asks for their confirmation.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use gossip_cdn_client::consequences::Reviewer;

use super::{Screen, printable};

/// The user at the terminal, or the script that runs a command.
struct User {
    screen: Screen,
    /// Whether the command has `--yes`.
    confirms_all: bool,
    /// What the user has seen and not refused. A dry run before a change has the same list.
    seen: RefCell<BTreeSet<String>>,
}

/// Returns the reviewer for the changes of a command. It asks unless it `confirms_all`.
pub(crate) fn reviewer(confirms_all: bool) -> Rc<dyn Reviewer> {
    Rc::new(User {
        screen: Screen::new(false),
        confirms_all,
        seen: RefCell::default(),
    })
}

impl User {
    /// Prints those `consequences` that are new, and returns whether there are any.
    fn print_new(&self, consequences: &[String]) -> bool {
        let mut seen = self.seen.borrow_mut();
        let known = seen.len();
        for text in consequences {
            if seen.insert(text.clone()) {
                self.screen.note(&format!("this {}", printable(text)));
            }
        }
        seen.len() > known
    }
}

impl Reviewer for User {
    fn show(&self, consequences: &[String]) {
        self.print_new(consequences);
    }

    fn confirm(&self, consequences: &[String]) -> bool {
        let has_news = self.print_new(consequences);
        let is_confirmed = self.confirms_all || !has_news || self.screen.confirm("Go on?");
        if !is_confirmed {
            self.seen.take();
        }
        is_confirmed
    }
}
