//! A short run of the fuzzer.

use gossip_cdn_fuzz::{Target, run, start_node};

#[test]
fn no_spelling_of_a_request_reveals_a_private_object() {
    let (node, target) = start_node();
    run(&target, 1, 800, 2).unwrap_or_else(|finding| panic!("{finding}"));

    let leaky = Target {
        other_key: node.issue(&["admin:other", "read:backups"]),
        ..target
    };
    let finding = run(&leaky, 1, 1000, 1).unwrap_err();
    assert!(
        finding.contains("a client with the other key learns"),
        "the fuzzer can tell: {finding}"
    );
}

#[test]
fn no_spelling_of_a_path_gets_past_a_password_or_a_list_of_addresses() {
    if let Err(finding) = gossip_cdn_fuzz::guarded::run(1, 4000) {
        panic!("{finding}");
    }
}
