//! Runs the system's nginx on a temporary folder, for comparison.
//!
//! The settings that affect performance are Debian's defaults: `sendfile` and `tcp_nopush` on, one
//! worker per processor, and an access log file. The WebDAV module stores uploads, without fsync.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use gossip_cdn_cluster::interruption::go_on;

use crate::table::Failed;
use crate::tls::Certificate;

/// How long a server may take to listen.
const PATIENCE: Duration = Duration::from_secs(30);

/// A running nginx. It ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Nginx {
    process: Child,
    /// Host and port.
    pub(crate) authority: String,
    /// The folder that it serves.
    pub(crate) files: PathBuf,
}

impl Nginx {
    /// Starts it in that folder. With a certificate it speaks TLS only.
    pub(crate) fn start(folder: &Path, certificate: Option<&Certificate>) -> Result<Self, Failed> {
        let files = folder.join("files");
        fs::create_dir_all(&files)?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let configuration = folder.join("nginx.conf");
        fs::write(&configuration, configured(folder, port, certificate)?)?;
        let process = Command::new("nginx")
            .arg("-e")
            .arg(folder.join("error.log"))
            .arg("-c")
            .arg(&configuration)
            .stdin(Stdio::null())
            .spawn()
            .map_err(|error| Failed(format!("nginx: {error}: install the package nginx")))?;
        let nginx = Self {
            process,
            authority: format!("127.0.0.1:{port}"),
            files,
        };
        listens("nginx", &nginx.authority)?;
        Ok(nginx)
    }
}

/// Waits until a server that was started listens.
pub(crate) fn listens(name: &str, authority: &str) -> Result<(), Failed> {
    let begin = Instant::now();
    while TcpStream::connect(authority).is_err() {
        go_on()?;
        if begin.elapsed() > PATIENCE {
            return Err(Failed(format!("{name} does not listen")));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // If the master were killed outright, its workers would stay.
        let pid = i32::try_from(self.process.id())
            .ok()
            .and_then(rustix::process::Pid::from_raw);
        if let Some(pid) = pid {
            // It may have ended already.
            rustix::process::kill_process(pid, rustix::process::Signal::TERM).ok();
        }
        drop(self.process.wait());
    }
}

fn configured(
    folder: &Path,
    port: u16,
    certificate: Option<&Certificate>,
) -> Result<String, Failed> {
    let folder = folder.canonicalize()?;
    let at = folder.display();
    // The workers give up the rights of root, and could then not write.
    let user = if rustix::process::geteuid().is_root() {
        "user root;"
    } else {
        ""
    };
    // By default nginx closes a connection after 1000 requests, and would pay for handshakes that
    // the node does not.
    let tls = certificate.map_or_else(String::new, |Certificate { chain, key }| {
        let chain = chain.display();
        let key = key.display();
        format!(
            " ssl; ssl_protocols TLSv1.3; ssl_certificate {chain}; ssl_certificate_key {key}; \
             keepalive_requests 1000000000"
        )
    });
    Ok(format!(
        "{user}
worker_processes auto;
daemon off;
pid {at}/nginx.pid;
events {{ worker_connections 768; }}
http {{
    sendfile on;
    tcp_nopush on;
    default_type application/octet-stream;
    access_log {at}/access.log;
    client_body_temp_path {at}/body;
    proxy_temp_path {at}/proxy;
    fastcgi_temp_path {at}/fastcgi;
    uwsgi_temp_path {at}/uwsgi;
    scgi_temp_path {at}/scgi;
    client_max_body_size 0;
    server {{
        listen 127.0.0.1:{port}{tls};
        root {at}/files;
        location / {{ dav_methods PUT DELETE; }}
    }}
}}
"
    ))
}
