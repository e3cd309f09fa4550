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

/// Returns the reviewer that prints the consequences of changes. With `confirms_all` it accepts
/// them; otherwise it asks the user.
pub(crate) fn reviewer(confirms_all: bool) -> Rc<dyn Reviewer> {
    // The reviewer prints only notes, which are never JSON.
    let is_json = false;
    Rc::new(User {
        screen: Screen::new(is_json),
        confirms_all,
        seen: RefCell::default(),
    })
}

impl User {
    /// Prints those `consequences` that the user has not seen yet, and returns whether there are
    /// any. Each text begins with a verb, and is printed after the word "this".
    fn print_new(&self, consequences: &[String]) -> bool {
        let mut seen = self.seen.borrow_mut();
        let mut has_new = false;
        for text in consequences {
            if seen.insert(text.clone()) {
                has_new = true;
                self.screen.note(&format!("this {}", printable(text)));
            }
        }
        has_new
    }
}

impl Reviewer for User {
    fn show(&self, consequences: &[String]) {
        self.print_new(consequences);
    }

    fn confirm(&self, consequences: &[String]) -> bool {
        let has_new = self.print_new(consequences);
        // If nothing is new, the user has seen all of it before and has not refused it, for example
        // in the dry run before this change. So there is no second question.
        if self.confirms_all || !has_new {
            return true;
        }
        let is_confirmed = self.screen.confirm("Go on?");
        if !is_confirmed {
            // Forget the list, so that it does not count as accepted if it comes again.
            self.seen.borrow_mut().clear();
        }
        is_confirmed
    }
}
