//! Tests the demo's console: uploads, a partition, a conflict and messages, on a desktop and on a
//! phone.

use gossip_cdn_cluster::demo::Demo;
use gossip_cdn_cluster::{eventually, send};
use tempfile::TempDir;

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};

const NAMES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// The selector of a node's card in the picture.
fn card(name: &str) -> String {
    format!(".demo-node[data-id={name}]")
}

fn assert_is_usable(browser: &Browser) {
    // The colours of a file that is fading in say nothing about its contrast.
    browser.eventually(
        "no file is arriving",
        "[...document.querySelectorAll('.file')].every((file) => file.getAnimations().length === \
         0)",
    );
    // What the bar at the window's edge covers depends on the scroll position, so it is checked in
    // its place at the end.
    browser.js(
        "document.querySelector('.outcome').style.position = 'static'; scrollTo(0, 0);",
        vec![],
    );
    assert_eq!(violations(browser, &rules()), [""; 0]);
    assert_eq!(
        browser.js(
            "return document.documentElement.scrollWidth <= innerWidth",
            vec![]
        ),
        true
    );
}

fn play_through_a_partition(glass: Glass) {
    let folder = TempDir::new().unwrap();
    let demo = Demo::start(folder.path(), &[]);
    eventually("all nodes vote", || {
        demo.get(2, "/-/status").json()["epoch"]["voters"]
            .as_array()
            .is_some_and(|voters| voters.len() == 3)
    });
    let browser = Browser::through(glass);
    browser.go(&demo.console);
    browser.eventually(
        "all nodes see each other",
        "document.querySelectorAll('.wires line.alive').length === 3",
    );
    browser.eventually(
        "gossip is drawn",
        "document.querySelector('.wires .pulse') !== null",
    );

    let drop = "const data = new DataTransfer(); data.items.add(new File(['a picture'], \
                'photo.txt')); document.querySelector(arguments[0]).dispatchEvent(new \
                DragEvent('drop', { bubbles: true, cancelable: true, dataTransfer: data }));";
    browser.js(drop, vec![card("node-2").into()]);
    for name in NAMES {
        browser.says(&format!("{} .file.stored", card(name)), "photo.txt");
    }
    let link = browser.js(
        "return document.querySelector(arguments[0]).href",
        vec![format!("{} .file a", card("node-3")).into()],
    );
    assert!(link.as_str().unwrap().starts_with(&demo.nodes[2]));
    assert_eq!(
        send("GET", link.as_str().unwrap(), &[], None).text(),
        "a picture"
    );

    browser.press_labelled("Cut off node-3");
    browser.says(".outcome code", "gossip-cdn demo cut node-3");
    for name in ["node-1", "node-3"] {
        browser.type_into(
            &format!("#note [data-id={name}] input"),
            &format!("text of {name}"),
        );
        browser.press_labelled(&format!("Write at {name}"));
        browser.says(
            &format!("#note [data-id={name}] .wins"),
            &format!("text of {name}"),
        );
    }
    browser.press_labelled("Send at node-3");
    browser.says("#messages [data-id=node-3] .waits", "waits for a majority");
    browser.press_labelled("Send ordered at node-1");
    browser.says("#messages [data-id=node-2] .message", "#1");
    browser.says("#note [data-id=node-2] .wins", "text of node-1");
    browser.says(&card("node-1"), "Believes node-3 dead");
    assert_eq!(browser.count("#note .loses"), 0);

    browser.press_labelled("Heal node-3");
    for name in NAMES {
        let column = format!("#note [data-id={name}]");
        browser.says(&format!("{column} .loses"), "text of node-1");
        browser.says(&format!("{column} .wins"), "text of node-3");
        browser.says(&format!("{column} .reason"), "node-3 wrote at");
    }
    browser.eventually(
        "all nodes deliver both messages",
        "document.querySelectorAll('#messages .message:not(.waits)').length === 6",
    );
    assert_is_usable(&browser);

    browser.press_labelled("Stop node-1");
    browser.says(&card("node-2"), "node-1 left");
    browser.js("scrollTo(0, 0)", vec![]);
    browser.press("Add a node");
    browser.says("#note [data-id=node-4] .wins", "text of node-3");
    browser.press_labelled("Stop bootstrap");
    browser.says(".bootstrap .chip", "stopped");
    assert_is_usable(&browser);

    demo.interrupt();
    browser.says("#banner", "does not answer");
}

#[test]
fn a_partition_and_its_conflict_are_played_through_on_a_desktop() {
    play_through_a_partition(Glass::default());
}

#[test]
fn a_partition_and_its_conflict_are_played_through_on_a_phone_in_the_dark() {
    play_through_a_partition(Glass {
        phone: true,
        dark: true,
        ..Glass::default()
    });
}
