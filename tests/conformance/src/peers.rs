//! Runs nginx and Apache httpd, as installed by their packages, to serve a folder of files for
//! comparison.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use gossip_cdn_cluster::{eventually, free_port};
use tempfile::TempDir;

/// A server that runs.
pub(crate) struct Peer {
    process: Child,
    /// Its base URL.
    pub(crate) url: String,
    _folder: TempDir,
}

impl Drop for Peer {
    fn drop(&mut self) {
        // It may have ended already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Peer {
    /// nginx over these files.
    pub(crate) fn nginx(files: &Path) -> Self {
        Self::nginx_with(&format!(
            "server {{ listen 80; root {}; }}",
            files.display()
        ))
    }

    /// nginx with that server block, which listens on a free port of this machine instead of
    /// port 80. Its cache is in a folder that is removed.
    pub(crate) fn nginx_with(server: &str) -> Self {
        Self::start("nginx", |port, folder| {
            let config = format!(
                "daemon off; master_process off; pid {own}/pid; error_log {own}/errors;\nevents \
                 {{}}\nhttp {{ access_log off; client_body_temp_path {own}; proxy_temp_path \
                 {own}; fastcgi_temp_path {own}; uwsgi_temp_path {own};\nscgi_temp_path {own}; \
                 {server} }}\n",
                own = folder.display(),
                server = server
                    .replace("listen 80", &format!("listen 127.0.0.1:{port}"))
                    .replace("/var/cache", &folder.display().to_string()),
            );
            let path = written(folder, &config);
            let mut command = Command::new("nginx");
            command
                .arg("-e")
                .arg(folder.join("errors"))
                .arg("-c")
                .arg(path);
            command
        })
    }

    /// Apache httpd over these files.
    pub(crate) fn httpd(files: &Path) -> Self {
        let program = ["apache2", "httpd"]
            .into_iter()
            .find(|name| on_path(name))
            .unwrap();
        let modules = [
            "/usr/lib/apache2/modules",
            "/etc/httpd/modules",
            "/usr/lib64/httpd/modules",
        ];
        let modules = modules
            .into_iter()
            .find(|folder| Path::new(folder).exists())
            .unwrap();
        Self::start(program, |port, folder| {
            let config = format!(
                "ServerName localhost\nListen 127.0.0.1:{port}\nServerRoot {own}\nPidFile \
                 {own}/pid\nErrorLog {own}/errors\nLoadModule mpm_event_module \
                 {modules}/mod_mpm_event.so\nLoadModule authz_core_module \
                 {modules}/mod_authz_core.so\nDefaultRuntimeDir {own}\nMutex \
                 pthread\nDocumentRoot {files}\n",
                own = folder.display(),
                files = files.display(),
            );
            let path = written(folder, &config);
            let mut command = Command::new(program);
            command.arg("-X").arg("-f").arg(path);
            command
        })
    }

    fn start(name: &str, command: impl Fn(u16, &Path) -> Command) -> Self {
        let folder = TempDir::new().unwrap();
        let port = free_port();
        let process = command(port, folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let errors = folder.path().join("errors");
        let mut peer = Self {
            process,
            url: format!("http://127.0.0.1:{port}"),
            _folder: folder,
        };
        eventually(name, || {
            assert!(
                peer.process.try_wait().unwrap().is_none(),
                "{name} does not start: {}",
                std::fs::read_to_string(&errors).unwrap_or_default()
            );
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        peer
    }
}

fn written(folder: &Path, config: &str) -> PathBuf {
    let path = folder.join("config");
    std::fs::write(&path, config).unwrap();
    path
}

fn on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap();
    // Server programs are here, even if the user's PATH does not name these folders.
    let usual = [PathBuf::from("/usr/sbin"), PathBuf::from("/sbin")];
    std::env::split_paths(&path)
        .chain(usual)
        .any(|folder| folder.join(program).exists())
}
