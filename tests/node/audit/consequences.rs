//! Tests that a change lists its consequences, and asks about those that it does not name.

use gossip_cdn_cluster::{Answer, Node, ROOT, eventually};
use serde_json::json;

use super::{column, done, event_rule, link, s3, send_json};
use crate::commands::cli::{at, file, run};
use crate::virtual_time;

const SITE: &str = "domains = ['www.example.org']\n";
const GUARD: &str = "[[rules]]\npath = '/staff/*'\npassword = ['ada:lovelace-1815']\n";

fn confirm(node: &Node, key: &str, request: &str, body: &str, confirmation: &str) -> Answer {
    let (method, path) = request.split_once(' ').unwrap();
    let headers = [("confirm", confirmation)];
    node.ask_with(key, method, path, &headers, Some(body.as_bytes()))
}

fn confirmation_of(answer: &Answer) -> String {
    answer.problem(409);
    answer.json()["confirmation"].as_str().unwrap().to_owned()
}

#[test]
fn what_a_command_names_is_shown_and_needs_no_confirmation() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/photos/summer/a.jpg", b"a");
    let said = |words: &[&str]| run(at(&node), words).expect(0).said;
    assert!(
        said(&["bucket", "public", "photos/summer/"])
            .contains("this grants public read access to photos/summer/")
    );
    assert!(said(&["bucket", "set", "photos", "--trash", "1h"]).contains("reduces the trash"));
    assert!(!said(&["bucket", "set", "photos", "--trash", "2h"]).contains("this "));
    assert!(said(&["bucket", "private", "photos"]).contains("this ends public read access"));

    // A client can ask for the list of any change first.
    let request = "PATCH /-/buckets/photos?public=true";
    let asked = confirm(&node, ROOT, request, "", "ask");
    assert_eq!(column(&asked.json()["consequences"], "effect"), ["exposes"]);
    assert_eq!(node.ask("", "GET", "/photos/summer/a.jpg").status, 401);
    done(confirm(&node, ROOT, request, "", &confirmation_of(&asked)));
    assert_eq!(node.ask("", "GET", "/photos/summer/a.jpg").status, 200);
}

#[test]
fn a_longer_retention_in_governance_mode_still_ends_the_compliance_mode() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/vault/a", b"a");
    let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    done(s3(&node, ROOT, "PUT /vault?versioning", versioning));
    let retention = |mode: &str, days: u32| {
        format!(
            "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
             <DefaultRetention><Mode>{mode}</Mode><Days>{days}</Days></DefaultRetention>\
             </Rule></ObjectLockConfiguration>"
        )
    };
    for body in [retention("COMPLIANCE", 30), retention("GOVERNANCE", 90)] {
        done(s3(&node, ROOT, "PUT /vault?object-lock", &body));
    }
    let trail = node.read("/-/audit").text();
    assert!(trail.contains("ends the compliance mode"), "{trail}");
}

#[test]
fn a_file_that_lacks_a_password_lifts_it_only_with_a_confirmation() {
    let _world = virtual_time();
    let node = Node::locked();
    node.apply_site("www", &format!("{SITE}{GUARD}"));
    let visit = || {
        node.get_with("/staff/a", &[("host", "www.example.org")])
            .status
    };
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("setup.toml");
    std::fs::write(&file, format!("[sites.www]\n{SITE}")).unwrap();
    let apply = |flags: &[&str]| {
        run(
            at(&node),
            &[&["apply", file.to_str().unwrap()], flags].concat(),
        )
    };

    let dry_run = apply(&["--dry-run"]).expect(0).said;
    let refused = apply(&[]).expect(4).said;
    let line = "this lifts the password for /staff/* of the site www";
    assert!(dry_run.contains(line) && refused.contains(line) && refused.contains("--yes"));
    assert!(!refused.contains("lovelace") && !refused.contains("argon"));
    assert_eq!(visit(), 401);
    assert!(apply(&["--yes"]).expect(0).said.contains(line));
    assert_ne!(visit(), 401);
}

#[test]
fn a_confirmation_does_not_cover_a_consequence_that_has_appeared_since() {
    let _world = virtual_time();
    let node = Node::locked();
    done(node.as_admin("PUT", "/-/buckets/www"));
    let drop_box = json!({"bucket": "www", "key": "in/", "quota": 1000});
    link(&node, ROOT, &drop_box);
    let first = confirmation_of(&node.put_site("www", SITE));

    link(&node, ROOT, &drop_box);
    let again = confirm(&node, ROOT, "PUT /-/sites/www", SITE, &first);
    let topics = column(&again.json()["consequences"], "topic");
    assert_eq!(topics.iter().filter(|topic| *topic == "link").count(), 2);
    assert_eq!(node.read("/-/sites/www").status, 404);
    let second = confirmation_of(&again);
    done(confirm(&node, ROOT, "PUT /-/sites/www", SITE, &second));
}

#[test]
fn the_admin_of_a_bucket_gets_only_the_number_of_other_keys_links() {
    let _world = virtual_time();
    let node = Node::locked();
    done(node.as_admin("PUT", "/-/buckets/ann"));
    link(&node, ROOT, &json!({"bucket": "ann", "key": "merger/"}));
    let ann = node.issue(&["admin:ann"]);

    let asked = node.ask(&ann, "DELETE", "/-/buckets/ann");
    assert_eq!(
        column(&asked.json()["consequences"], "text"),
        ["ends 1 link"]
    );
    let confirmation = confirmation_of(&asked);
    let removed = done(confirm(
        &node,
        &ann,
        "DELETE /-/buckets/ann",
        "",
        &confirmation,
    ));
    assert_eq!(removed.header("consequence"), "ends 1 link");
}

#[test]
fn an_access_log_ends_with_its_bucket_and_names_the_key() {
    let _world = virtual_time();
    let node = Node::locked();
    for name in ["project", "other"] {
        done(node.as_admin("PUT", &format!("/-/buckets/{name}")));
        let request = format!("PUT /-/access-logs/{name}");
        done(send_json(&node, ROOT, &request, &json!({"to": "ann-logs"})));
    }
    // S3 has no way to confirm, and does what it does at Amazon.
    let removed = done(s3(&node, ROOT, "DELETE /project", ""));
    assert!(
        removed
            .header("consequence")
            .starts_with("ends the access log of project")
    );
    done(node.ask(ROOT, "PUT", "/project/secret-plan.txt"));
    done(node.ask(ROOT, "PUT", "/other/marker.txt"));

    let logs = || {
        let keys = column(&node.read("/-/buckets/ann-logs").json()["objects"], "key");
        String::from_iter(
            keys.iter()
                .map(|key| node.read(&format!("/ann-logs/{key}")).text()),
        )
    };
    gossip_cdn_world::thread::sleep(std::time::Duration::from_secs(30));
    eventually("the later request is logged", || {
        logs().contains("marker.txt")
    });
    assert!(!logs().contains("secret-plan") && logs().contains(r#""key":"root""#));
    assert!(!node.read("/-/access-logs").text().contains("project"));
}

#[test]
fn the_admin_of_a_bucket_uses_only_a_webhook_that_names_it() {
    let _world = virtual_time();
    let node = Node::locked();
    done(node.as_admin("PUT", "/-/buckets/ann"));
    let ann = node.issue(&["admin:ann*"]);
    let set = |flags: &[&str]| {
        let words = ["webhook", "set", "bob", "http://127.0.0.1:9/token-1234"];
        run(at(&node), &[&words, flags].concat()).expect(0).said
    };
    let point = |key: &str| s3(&node, key, "PUT /ann?notification", &event_rule("bob"));

    assert!(!set(&[]).contains("token-1234"));
    let refused = point(&ann);
    assert!(refused.status == 403 && refused.text().contains("--bucket ann"));
    set(&["--bucket", "ann"]);
    set(&["--no-buckets"]);
    assert_eq!(point(&ann).status, 403);
    set(&["--bucket", "ann"]);
    set(&[]);
    done(point(&ann));

    // A later bucket of that name inherits nothing.
    done(node.as_admin("DELETE", "/-/buckets/ann"));
    done(node.as_admin("PUT", "/-/buckets/ann"));
    assert_eq!(point(&ann).status, 403);
}

#[test]
fn keeping_a_single_copy_needs_a_confirmation() {
    let _world = virtual_time();
    let node = Node::locked();
    let settings = |words: &[&str], code| {
        run(at(&node), &[&["data", "settings"], words].concat()).expect(code)
    };
    settings(&["copies=2"], 0);
    let refusal = settings(&["copies=1", "trash=off"], 4).said;
    assert!(refusal.contains("the loss of any disk") && refusal.contains("--yes"));
    node.as_admin("POST", "/-/placement?copies=1").problem(409);
    let unchanged = settings(&[], 0);
    assert!(unchanged.text().contains("copies=2") && !unchanged.text().contains("trash=off"));

    settings(&["copies=1", "--yes"], 0);
    assert!(settings(&["copies=1"], 0).text().contains("copies=1"));
}

#[test]
fn the_first_site_says_that_it_ends_undeclared_host_names() {
    let _world = virtual_time();
    let node = Node::locked();
    for (site, is_first) in [("one", true), ("two", false)] {
        let domain = format!("{site}.example.org");
        let created = run(at(&node), &["site", "create", site, "--domain", &domain]).expect(0);
        assert_eq!(created.said.contains("undeclared host names"), is_first);
    }
}

#[test]
fn a_further_cors_origin_ends_nothing() {
    let _world = virtual_time();
    let node = Node::locked();
    let apply = |origins: &str| {
        let setup = format!("buckets.app.cors = [{{ origins = [{origins}], methods = ['GET'] }}]");
        let (_folder, path) = file("setup.toml", setup.as_bytes());
        let ended = run(at(&node), &["apply", &path]).expect(0);
        format!("{}{}", ended.text(), ended.said)
    };
    apply("'https://a.example'");
    let said = apply("'https://a.example', 'https://b.example'");
    assert!(
        said.contains("grants access to app for scripts at https://b.example"),
        "{said}"
    );
    assert!(!said.contains("scripts at https://a.example"), "{said}");
}
