#!/usr/bin/env bash
# s3s 0.17.0: a request with AWS Signature Version 2 is refused if its time is in `x-amz-date`, as an HTTP date. That is
# how Amazon S3 specifies the header for this version, and how s3cmd sends it. The same time in `Date` is accepted.
#
# Seen: Date: 501 NotImplemented (the signature has passed, and the empty service has no operations)
#       x-amz-date: 400 InvalidRequest
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
cargo init -q --name finding --vcs none
cargo add -q s3s@=0.17.0 http@1
cargo add -q tokio@1 --features macros,rt
cat >src/main.rs <<'RUST'
use std::sync::Arc;

use s3s::config::{S3Config, StaticConfigProvider};

struct Empty;
impl s3s::S3 for Empty {}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let [_, header, date, signature] = &std::env::args().collect::<Vec<_>>()[..] else { panic!() };
    let mut config = S3Config::default();
    config.enable_sig_v2 = true;
    let mut service = s3s::service::S3ServiceBuilder::new(Empty);
    service.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    service.set_auth(s3s::auth::SimpleAuth::from_single("id", "secret"));

    let request = http::Request::get("/bucket/key")
        .header(header, date)
        .header("authorization", format!("AWS id:{signature}"));
    let response = service.build().call(request.body(s3s::Body::empty()).unwrap()).await.unwrap();
    let xml = String::from_utf8(response.body().bytes().unwrap().to_vec()).unwrap();
    let code = xml.split("<Code>").nth(1).unwrap().split('<').next().unwrap();
    println!("{header}: {} {code}", response.status().as_u16());
}
RUST
cargo build -q

sign() { printf 'GET\n\n\n%b\n/bucket/key' "$1" | openssl dgst -sha1 -hmac secret -binary | base64; }
now=$(LC_ALL=C date -u '+%a, %d %b %Y %T GMT')
seen=$(cargo run -q Date "$now" "$(sign "$now")" && cargo run -q x-amz-date "$now" "$(sign "\nx-amz-date:$now")")
echo "$seen"
[ "$seen" = $'Date: 501 NotImplemented\nx-amz-date: 400 InvalidRequest' ]
