"""The origin in the guide about the CDN: Debian's WordPress with MariaDB, behind nginx."""

import shutil

from machines import eventually, sh


def serve_wordpress(internet, added_setting):
    """Returns its folder, and the log of its web server."""
    folder = internet.folder
    database = f"--no-defaults --datadir={folder}/database --innodb-log-file-size=8M --innodb-flush-method=nosync"
    sh(f"mariadb-install-db {database} --skip-test-db")
    internet.serve("mariadb", f"mariadbd {database} --socket=/run/mariadb --user=root --skip-grant-tables")
    eventually(lambda: sh("mariadb --socket=/run/mariadb -e 'CREATE DATABASE database_name_here'"))
    root = shutil.copytree("/usr/share/wordpress", folder / "www", ignore=shutil.ignore_patterns("wp-config.php", ".htaccess"))
    sample = (root / "wp-config-sample.php").read_text()
    (root / "wp-config.php").write_text(sample.replace("localhost", "127.0.0.1").replace("<?php", f"<?php\n{added_setting}"))
    internet.serve("php", "PHP_FCGI_CHILDREN=4 php-cgi -b 127.0.0.1:9000")
    (folder / "nginx.conf").write_text(f"""daemon off; user root; pid nginx.pid; error_log stderr; events {{}}
        http {{ access_log origin.log; server {{ listen 80 default_server; return 404; }}
            server {{ listen 80; server_name www.example.org; root {root}; index index.php;
                location ~ [.]css$ {{ add_header Cache-Control max-age=3600; }}
                location ~ [.]php$ {{ include /etc/nginx/fastcgi.conf; fastcgi_pass 127.0.0.1:9000; }} }} }}""")
    internet.serve("nginx", f"nginx -p {folder} -c nginx.conf")
    eventually(lambda: sh("""curl -fsS --noproxy '*' -H 'Host: www.example.org' -H 'X-Forwarded-Proto: https' \
        -d weblog_title=Blog -d user_name=editor -d admin_email=editor@example.org '127.0.0.1/wp-admin/install.php?step=2'"""))
    return root, folder / "origin.log"
