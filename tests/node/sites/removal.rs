//! Tests that the releases and previews of an earlier site become public only by a decision.

use gossip_cdn_cluster::{Node, ROOT, site_in_front_of};
use serde_json::json;

use super::buckets::apply;
use super::folder::{Folder, NAME, admin, visit};
use crate::commands::cli::file;
use crate::virtual_time;

const PHOTO: &str = "/family/kid.jpg";
const PREVIEWS: &str = "*.try.example.org";
const OLD_RELEASES: &str = "the releases that are already in the bucket site";
const OLD_PREVIEWS: &str = "the previews that are already in the bucket site";

fn guarded_site() -> String {
    format!("domains = ['{NAME}', '{PREVIEWS}']\n[[rules]]\npath = '/*'\npassword = ['a:b']")
}

fn family() -> Folder {
    Folder::with(&[("index.html", "family"), ("family/kid.jpg", "photo")])
}

fn shop() -> Folder {
    Folder::with(&[("index.html", "shop")])
}

fn publish_preview(node: &Node) {
    let folder = family();
    let words = ["publish", folder.path(), "site", "--preview", "draft"];
    admin(node, &words).expect(0);
}

fn preview_status(node: &Node) -> u16 {
    node.get_with("/", &[("host", "draft.try.example.org")])
        .status
}

/// A node whose bucket `site` has the release and the preview of a removed site with a password.
fn with_removed_site() -> Node {
    let node = Node::locked();
    node.apply_site("site", &guarded_site());
    family().publish(&node, &[]).expect(0);
    publish_preview(&node);
    assert_eq!(
        [visit(&node, PHOTO).status, preview_status(&node)],
        [401; 2]
    );
    let removed = admin(&node, &["site", "rm", "site"]).expect(0);
    assert!(removed.said.contains("releases and previews"));
    node
}

#[test]
fn publishing_over_a_removed_site_asks_before_it_uploads_unless_it_withdraws() {
    let _world = virtual_time();
    let node = with_removed_site();
    let files = node.read("/-/buckets/site").json();
    let shop = shop();
    for ended in [
        shop.publish(&node, &[]),
        admin(&node, &["publish", shop.path(), "site"]),
    ] {
        let said = ended.expect(4).said;
        for text in [OLD_RELEASES, OLD_PREVIEWS, "--withdraw"] {
            assert!(said.contains(text), "{said}");
        }
    }
    assert_eq!(node.read("/-/buckets/site").json(), files);

    shop.publish(&node, &["--withdraw", "--domain", PREVIEWS])
        .expect(0);
    assert_eq!(visit(&node, "/").text(), "shop");
    assert_eq!(
        [visit(&node, PHOTO).status, preview_status(&node)],
        [404; 2]
    );
}

#[test]
fn no_way_of_making_a_site_shows_the_releases_of_a_removed_one_unasked() {
    let _world = virtual_time();
    let node = with_removed_site();
    let created = admin(&node, &["site", "create", "site", "--domain", NAME]);
    assert!(created.expect(4).said.contains(OLD_RELEASES));
    let setup = json!({"sites": {"site": {}}});
    for answer in [
        node.put_site("site", ""),
        node.ask(ROOT, "PATCH", "/-/sites/site?proxy=https://api.example.org"),
        apply(&node, "", &setup),
        apply(&node, "?prune=true", &setup),
    ] {
        assert!(answer.problem(409).contains(OLD_RELEASES));
    }
    let pretended = node.ask(ROOT, "PATCH", "/-/sites/site?withdrawn=true");
    assert!(pretended.problem(400).contains("dry_run"));
    assert_eq!(node.ask(ROOT, "GET", "/-/sites/site").status, 404);
}

#[test]
fn a_site_that_had_another_source_meanwhile_asks_too() {
    let _world = virtual_time();
    let node = with_removed_site();
    for meanwhile in [
        site_in_front_of(NAME, "http://127.0.0.1:9"),
        format!("domains = ['{NAME}']\nfiles = 'bucket'"),
    ] {
        assert_eq!(node.put_site("site", &meanwhile).status, 200);
        let refusal = node.put_site("site", &format!("domains = ['{NAME}']"));
        assert!(refusal.problem(409).contains(OLD_RELEASES));
    }
}

#[test]
fn the_previews_of_a_removed_site_need_a_confirmation_without_any_release() {
    let _world = virtual_time();
    let node = Node::locked();
    publish_preview(&node);
    admin(&node, &["site", "rm", "site"]).expect(0);
    let said = shop().publish(&node, &[]).expect(4).said;
    assert!(said.contains(OLD_PREVIEWS) && !said.contains(OLD_RELEASES));
}

#[test]
fn a_removed_site_comes_back_with_its_file_and_a_confirmation() {
    let _world = virtual_time();
    let node = with_removed_site();
    let folder = Folder::with(&[("site.toml", &guarded_site())]);
    let file = format!("{}/site.toml", folder.path());
    admin(&node, &["site", "apply", "site", &file]).expect(4);
    admin(&node, &["site", "apply", "site", &file, "--yes"]).expect(0);
    assert_eq!(
        [visit(&node, PHOTO).status, preview_status(&node)],
        [401; 2]
    );
    let login = [("host", NAME), ("authorization", "Basic YTpi")];
    assert_eq!(node.get_with(PHOTO, &login).text(), "photo");
}

#[test]
fn a_first_publish_that_has_left_a_release_without_a_site_can_be_repeated() {
    let _world = virtual_time();
    let node = Node::locked();
    shop().publish(&node, &[]).expect(0);
    for remedy in ["--yes", "--withdraw"] {
        // This leaves what an interruption just before the last step leaves.
        admin(&node, &["site", "rm", "site"]).expect(0);
        assert!(shop().publish(&node, &[]).expect(4).said.contains(remedy));
        shop().publish(&node, &[remedy]).expect(0);
        assert_eq!(visit(&node, "/").text(), "shop");
    }
}

#[test]
fn lifting_a_password_says_that_it_opens_the_files_of_earlier_releases() {
    let _world = virtual_time();
    let node = Node::locked();
    let open_site = format!("domains = ['{NAME}', '{PREVIEWS}']");
    let warns = |site: &str| {
        let refused = node.put_site("site", site);
        refused.problem(409);
        refused.text().contains("files of earlier releases")
    };
    node.apply_site("site", &guarded_site());
    family().publish(&node, &[]).expect(0);
    assert!(!warns(&open_site));

    shop().publish(&node, &["--yes"]).expect(0);
    assert!(warns(&open_site));
    assert_eq!(visit(&node, PHOTO).status, 401);

    shop().publish(&node, &["--withdraw"]).expect(0);
    assert!(!warns(&open_site));
}

#[test]
fn the_first_origin_of_a_site_says_that_the_cache_ignores_its_limits_by_address() {
    let _world = virtual_time();
    let node = Node::locked();
    let warns = |url: &str| {
        let (_folder, path) = file("site.toml", site_in_front_of(NAME, url).as_bytes());
        let applied = admin(&node, &["site", "apply", "site", &path]).expect(0);
        applied.said.contains("repeat that limit with `allow`")
    };
    assert!(warns("http://127.0.0.1:9"));
    assert!(!warns("http://127.0.0.1:10"));
}
