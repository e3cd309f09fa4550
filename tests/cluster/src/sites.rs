//! Creates sites.

use crate::{Answer, Node, eventually};

impl Node {
    /// Sends the file of a site.
    pub fn put_site(&self, site: &str, file: &str) -> Answer {
        self.ask_with(
            &self.admin_key(),
            "PUT",
            &format!("/-/sites/{site}"),
            &[],
            Some(file.as_bytes()),
        )
    }

    /// Creates or replaces a site, confirms its consequences, and returns when the live nodes serve
    /// it. The node's network may still be forming.
    pub fn apply_site(&self, site: &str, file: &str) {
        eventually("the nodes serve the site", || {
            let mut answer = self.put_site(site, file);
            if answer.status == 409
                && let Some(confirmation) = answer.json()["confirmation"].as_str()
            {
                let path = format!("/-/sites/{site}");
                let headers = [("confirm", confirmation)];
                let body = Some(file.as_bytes());
                answer = self.ask_with(&self.admin_key(), "PUT", &path, &headers, body);
            }
            assert!(
                [200, 503, 504].contains(&answer.status),
                "{}",
                answer.text()
            );
            answer.status == 200 && answer.json()["pending"][0].is_null()
        });
    }

    /// This node, with a site that serves a bucket as it is.
    #[must_use]
    pub fn serving(self, host: &str, bucket: &str) -> Self {
        self.apply_site(bucket, &format!("domains = ['{host}']\nfiles = 'bucket'"));
        self
    }

    /// This node, with a site in front of the server at that base URL. The site has the first label
    /// of the host name.
    #[must_use]
    pub fn caching(self, host: &str, url: &str) -> Self {
        self.apply_site(
            host.split('.').next().unwrap_or(host),
            &site_in_front_of(host, url),
        );
        self
    }
}

/// The file of a site that sends all requests to one origin, `app`. Further settings of its only
/// rule may follow.
pub fn site_in_front_of(host: &str, url: &str) -> String {
    format!(
        "domains = ['{host}']\norigins.app.urls = ['{url}']\n[[rules]]\npath = '/*'\norigin = \
         'app'\n"
    )
}
