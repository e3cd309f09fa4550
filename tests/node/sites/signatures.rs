//! Tests signed URLs and cookies.

use gossip_cdn_cluster::signer::{
    FAR_FUTURE, OTHER_PUBLIC_KEY, PUBLIC_KEY, as_cookies, canned, custom, custom_with,
};
use gossip_cdn_cluster::{Node, eventually};
use serde_json::json;

use super::folder::{Folder, NAME, admin, visit, visit_with};
use crate::cache::origin::{FRESH, Origin, network_with};
use crate::virtual_time;

/// What `openssl dgst -sha1 -sign` makes of the canned policy for `/films/a`.
const SHA1_SIGNATURE: &str = "\
    z3vcp9TeC2vzAwAQ3BFfQRVVsznr~OCmu4llGlTxD6G2RlrQLWmEbZ~lSk57ilXQC8YTs44gmL-lWFlaWXc33ppL\
    l9us8ynBA40L9NLRfy~yT61Zck01mU3tRDtb8Cz0t9XP54RIY2FdM35Yx~-RrjnSKnRv1UoB7gau5xtBHqrNha~~\
    Z55aW3zFxHBt8nKKmG0H9gAXbCyn7BW6S2-tM1VirogwcHaECgx6o9vEV1EXxjBZyeGu8rj7Z15MVqP4x069zkni\
    dJgg3lw37yhQ5jPxcjMaMaVEmvRSLSJ61OYVn8WzR~sC2wTlmA1pNCBLH4772HbgyI-~ard81LJozg__";

const KEY_OF_1024_BITS: &str = "\
-----BEGIN PUBLIC KEY-----
MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQCuxWiKo0Bsoq5N5XwC3eBMgk6g
gJHp1ViHfynY1KB2mjZbGqQoGbyUzLxdjx0UQzxFoju9itQJE0xoGEo3rRQVRCt6
AtxBj1fpBzfWnhSNc53D1UsPfih2+XWTLsHqfu2a8kR+B4u0kEXlaFOXNLPGCgV3
e5MAPoilQtbfsWvbRQIDAQAB
-----END PUBLIC KEY-----
";

/// The settings of a site whose paths below `/films/` need a signature of `shop`.
fn films(origin: &Origin) -> String {
    format!(
        "signers.shop = '''{PUBLIC_KEY}'''\nsigners.other = '''{OTHER_PUBLIC_KEY}'''\n{}\
         [[rules]]\npath = '/films/*'\nsigned_by = ['shop']\n\
         [[rules]]\npath = '/other/*'\nsigned_by = ['other', 'shop']\n",
        origin.site()
    )
}

fn url(path: &str) -> String {
    format!("http://{NAME}{path}")
}

fn film_server() -> Origin {
    Origin::start(|_, wire| wire.respond(200, FRESH, "film"))
}

#[test]
fn a_signature_opens_only_its_own_url_with_its_own_key_and_in_its_time() {
    let _world = virtual_time();
    let origin = film_server();
    let node = Node::locked();
    node.apply_site("www", &films(&origin));
    let status = |path: &str, query: &str| visit(&node, &format!("{path}{query}")).status;

    let for_a = canned(&url("/films/a"), FAR_FUTURE);
    let with_sha1 = format!("Expires={FAR_FUTURE}&Signature={SHA1_SIGNATURE}&Key-Pair-Id=shop");
    let all_films = custom(&url("/films/*"));
    let from = |range: &str| custom_with("*", json!({"IpAddress": {"AWS:SourceIp": range}}));
    let later = json!({"DateGreaterThan": {"AWS:EpochTime": FAR_FUTURE - 1}});
    for (path, query, expected) in [
        ("/films/a?", for_a.clone(), 200),
        ("/films/a?", with_sha1.clone(), 200),
        (
            "/films/a?x=1&",
            canned(&url("/films/a?x=1"), FAR_FUTURE),
            200,
        ),
        ("/films/b/c?x=1&", all_films.clone(), 200),
        ("/films/a?", from("127.0.0.0/8"), 200),
        ("/films/a", String::new(), 403),
        ("/FILMS/a", String::new(), 403),
        ("/films/b?", for_a.clone(), 403),
        ("/films/a?x=1&", for_a.clone(), 403),
        ("/films/a?", for_a.replace("400&", "401&"), 403),
        ("/films/a?", for_a.replace("=shop", "=other"), 403),
        ("/films/a?", for_a.replace("SHA256", "MD5"), 403),
        ("/films/a?", with_sha1 + "&Hash-Algorithm=SHA256", 403),
        ("/films/a?", canned(&url("/films/a"), 1), 403),
        ("/films/a?", canned(&url("/films/*"), FAR_FUTURE), 403),
        ("/films/a?", custom("http://other.example.org/*"), 403),
        ("/films/a?", custom(&format!("https://{NAME}/*")), 403),
        ("/films/a?", from("192.0.2.0/24"), 403),
        ("/films/a?", custom_with("*", later), 403),
        ("/films/a?", custom_with("*", json!({"Referer": {}})), 403),
        ("/films/a%2Fb?", all_films.clone(), 400),
        ("/films/a;b?", all_films.clone(), 400),
        ("/films/%2561?", all_films, 400),
    ] {
        assert_eq!(status(path, &query), expected, "{path}{query}");
    }

    let cookies = as_cookies(&custom(&url("/films/1/*")));
    let with_cookies = |path| visit_with(&node, path, &[("cookie", &cookies)]);
    assert_eq!(with_cookies("/films/10/a").status, 403);
    let answer = with_cookies("/films/1/a");
    assert_eq!(answer.header("cache-control"), "private, max-age=600");
}

#[test]
fn differently_signed_urls_cost_one_fetch_and_no_signature_goes_further() {
    let _world = virtual_time();
    let origin = film_server();
    let nodes = network_with(&films(&origin));
    for (number, node) in (0..100).zip(nodes.iter().cycle()) {
        let query = canned(&url("/films/a.mp4"), FAR_FUTURE + number);
        assert_eq!(visit(node, &format!("/films/a.mp4?{query}")).text(), "film");
    }
    assert_eq!(origin.count(), 1);

    // The browser sends these with the requests for unguarded paths too.
    let query = custom("*");
    let cookies = format!("a=1; {}; b=2", as_cookies(&query));
    let referer = url(&format!("/films/page?x=1&{query}"));
    let headers = [
        ("cookie", &*cookies),
        ("referer", "/"),
        ("referer", &*referer),
    ];
    visit_with(&nodes[0], &format!("/open?x=%7e&{query}"), &headers);
    let seen = origin.seen().pop().unwrap();
    assert_eq!(seen.path, "/open?x=%7e");
    assert_eq!(seen.header("cookie"), "a=1; b=2");
    assert_eq!(
        seen.header("referer"),
        format!("/, {}", url("/films/page?x=1"))
    );

    // A query without a Key-Pair-Id belongs to the origin.
    visit(&nodes[0], "/open?Expires=1&Signature=a");
    assert_eq!(
        origin.seen().pop().unwrap().path,
        "/open?Expires=1&Signature=a"
    );
}

#[test]
fn removing_a_signer_revokes_its_urls_at_every_node_although_the_file_is_cached() {
    let _world = virtual_time();
    let origin = film_server();
    let nodes = network_with(&films(&origin));
    let path = format!("/films/a?{}", custom("*"));
    let statuses = || Vec::from_iter(nodes.iter().map(|node| visit(node, &path).status));
    assert_eq!(statuses(), [200; 3]);

    let answer = nodes[0].put_site("www", &films(&origin).replace("['shop']", "['other']"));
    let consequences = Vec::from_iter(answer.headers.get_all("consequence"));
    let ended = "ends the URLs and cookies that shop signs for /films/* of the site www";
    assert!(
        consequences.iter().any(|text| *text == ended),
        "{consequences:?}"
    );
    eventually("the URL is revoked", || statuses() == [403; 3]);

    let without_guard = nodes[0].put_site("www", &origin.site());
    assert!(
        without_guard
            .problem(409)
            .contains("lifts the need of a signature")
    );
}

#[test]
fn removing_one_of_two_lists_for_a_path_needs_a_confirmation() {
    let _world = virtual_time();
    let origin = film_server();
    let node = Node::locked();
    for (wide, narrow) in [
        ("signed_by = ['shop', 'other']", "signed_by = ['other']"),
        ("password = ['a:1', 'b:2']", "password = ['a:1']"),
    ] {
        let one = format!("{}[[rules]]\npath = '/a/*'\n{wide}\n", films(&origin));
        node.apply_site("www", &format!("{one}[[rules]]\npath = '/a/*'\n{narrow}"));
        assert!(
            node.put_site("www", &one).problem(409).contains("lifts"),
            "{wide}"
        );
    }
}

#[test]
fn a_signature_must_also_cover_the_target_of_a_rewrite() {
    let _world = virtual_time();
    let node = Node::locked();
    let rules = "/door /films/2/index.html 200\n/films/1/door /films/2/index.html 200";
    let files = [
        ("films/1/index.html", "first"),
        ("films/2/index.html", "second"),
        ("_redirects", rules),
    ];
    Folder::with(&files).publish(&node, &[]).expect(0);
    let site = format!(
        "domains = ['{NAME}']\nsigners.shop = '''{PUBLIC_KEY}'''\n\
         rules = [{{ path = '/films/*', signed_by = ['shop'] }}]"
    );
    node.apply_site("site", &site);

    for (path, resource, expected) in [
        ("/films/1/", "/films/1/", 200),
        ("/films/1/door", "/films/1/*", 403),
        ("/door", "/door", 403),
        ("/films/1/door", "/films/*", 200),
    ] {
        let answer = visit(&node, &format!("{path}?{}", custom(&url(resource))));
        assert_eq!(answer.status, expected, "{path} {resource}");
    }
    assert_eq!(visit(&node, "/door").status, 403);
}

#[test]
fn explain_names_the_guard_that_refuses_and_traffic_counts_it() {
    let _world = virtual_time();
    let origin = film_server();
    let node = Node::locked();
    node.apply_site("www", &films(&origin));
    let explain = |path: &str| {
        admin(&node, &["site", "explain", &url(path)])
            .expect(0)
            .text()
            .to_owned()
    };

    let expired = format!("/films/a?{}", canned(&url("/films/a"), 86_400));
    let text = explain(&expired);
    let why = "by `signed_by` of rule 2, because the signature expired at 1970-01-02";
    assert!(
        text.contains("a signature of shop, by rule 2") && text.contains(why),
        "{text}"
    );
    assert!(!explain(&format!("/films/a?{}", custom("*"))).contains("refused"));
    assert!(origin.seen().iter().all(|seen| seen.path == "/films/a"));

    visit(&node, &expired);
    visit(&node, "/films/a");
    eventually("the refusals are counted", || {
        let refusals = &node.read("/-/traffic/www").json()["top"]["refusals"];
        refusals[0]["name"] == "signed_by" && refusals[0]["requests"] == 2
    });
}

#[test]
fn a_wrong_signer_is_refused_with_its_line() {
    let _world = virtual_time();
    let node = Node::locked();
    let private = PUBLIC_KEY.replace("PUBLIC", "PRIVATE");
    for (key, why) in [
        ("key.pem", "BEGIN PUBLIC KEY"),
        (&PUBLIC_KEY.repeat(2), "one RSA key"),
        (&private, "private key"),
        (KEY_OF_1024_BITS, "2,048"),
    ] {
        let file = format!("domains = ['{NAME}']\nsigners.shop = '''{key}'''");
        let error = node.put_site("www", &file).problem(400);
        assert!(error.contains("line 2") && error.contains(why), "{error}");
    }
    let unused = node.put_site("www", &format!("signers.shop = '''{PUBLIC_KEY}'''"));
    assert!(
        unused
            .problem(400)
            .contains("line 1: shop: it protects nothing")
    );
    for names in ["[]", "['shop']"] {
        let file = format!("[[rules]]\npath = '/*'\nsigned_by = {names}");
        assert!(
            node.put_site("www", &file)
                .problem(400)
                .contains("line 3: signed_by")
        );
    }
}
