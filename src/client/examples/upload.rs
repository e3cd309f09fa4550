//! Uploads the files that the arguments name to the first node of `gossip-cdn demo`, and prints
//! their links.

use gossip_cdn_client::{Client, Content, Error};

#[expect(
    clippy::print_stdout,
    reason = "the links are the output of this program"
)]
fn main() -> Result<(), Error> {
    actix_rt::System::new().block_on(async {
        let client = Client::new("http://127.0.0.1:7701".parse()?);
        for file in std::env::args_os().skip(1) {
            println!("{}", client.put(Content::file(file)).await?.url);
        }
        Ok(())
    })
}
