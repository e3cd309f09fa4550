//! Runs the message fuzzer to test that no malicious message makes a node crash or hang.

use gossip_cdn_sim::hostile::outlive;

#[cfg_attr(feature = "long", test)]
fn no_lie_ends_a_node_or_holds_it_up() {
    let survived = outlive(1, 300_000, 2);
    assert!(survived.failures.is_empty(), "{:?}", survived.failures);
    // A liar proves nothing if no node believes it.
    assert!(
        survived.believed > survived.lies / 10 && survived.delivered > 1000,
        "{survived:?}"
    );
}
