//! Why a request was not answered from the cache, and what an operator can do about it.

/// Defines [`MissReason`] from rows of a variant, its name, its meaning and any advice.
macro_rules! reasons {
    ($($variant:ident $name:literal $meaning:literal $advice:expr;)*) => {
        /// The reason for a miss.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum MissReason {
            $(#[doc = $meaning] $variant,)*
        }

        impl MissReason {
            /// Returns the reason's name in statistics and logs.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the meaning of the reason called `name`, and any advice about it.
            pub fn explain(name: &str) -> Option<(&'static str, Option<&'static str>)> {
                match name {
                    $($name => Some(($meaning, $advice)),)*
                    _ => None,
                }
            }
        }
    };
}

reasons! {
    Absent "absent" "The URL was new to the cache, or had been evicted." None;
    Expired "expired" "The stored response had expired."
        Some("Give these responses a longer lifetime, or `stale-while-revalidate`.");
    Purged "purged" "The stored response was purged." None;
    Partial "partial" "Only a part of the body was stored." None;
    Head "head" "A HEAD request stores nothing." None;
    Method "method" "The request is not a GET or a HEAD." None;
    Request "request" "The request has a body, an upgrade, a precondition or `no-store`." None;
    Rule "rule" "A rule of the site bypasses the cache." None;
    PrivateCookie "private-cookie" "The request has a private cookie." None;
    Credentials "credentials" "The request has a cookie or `Authorization`."
        Some("Name the cookies of your login in `private_cookies`, so that all others are \
              ignored.");
    UnknownHeader "unknown-header"
        "The response has no lifetime, and a header may identify the visitor."
        Some("If a proxy adds that header, list it in `anonymous_headers`.");
    NoLifetime "no-lifetime" "The response has no lifetime."
        Some("If these pages are the same for everybody, give them one by `Cache-Control` or by \
              a rule.");
    Private "private" "The response is `private` or `no-store`."
        Some("If these pages are the same for everybody, change their `Cache-Control` at the \
              origin.");
    SetCookie "set-cookie" "The response sets a cookie."
        Some("Let the application start a session only when a visitor needs one.");
    Unstorable "unstorable" "The status or a header of the response does not allow sharing it."
        Some("Run `gossip-cdn site explain` with one of the missed URLs.");
    Busy "busy" "The node had no room for the response."
        Some("Give the nodes more `--space`, or add one.");
    OriginFailed "origin-failed" "The origin did not answer, or failed."
        Some("Run `gossip-cdn doctor`, and see the log of the origin.");
    OtherNode "other-node" "The file was stored at another node." None;
}
