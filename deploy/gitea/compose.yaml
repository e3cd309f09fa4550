# A node, Gitea, and a program that uploads a public file. Each application has a key for its own bucket, and there is
# no root key. Build or load the image first (see ../README.md), and then run in this folder:
#   printf '%s_S3_SECRET=%s\n' GITEA $(openssl rand -hex 20) UPLOADER $(openssl rand -hex 20) > .env
#   docker compose up

services:
  s3:
    image: gossip-cdn
    pull_policy: never
    restart: always
    stop_grace_period: 60s
    command: [node, --closed, --apply, /etc/setup.toml]
    environment:
      GITEA_S3_SECRET: ${GITEA_S3_SECRET:?}
      UPLOADER_S3_SECRET: ${UPLOADER_S3_SECRET:?}
    ports: ["7701:7701"]
    volumes: ["s3:/data", "./setup.toml:/etc/setup.toml:ro"]

  gitea:
    image: gitea/gitea:1.25.5
    restart: always
    depends_on:
      s3: { condition: service_healthy }
    environment:
      GITEA__security__INSTALL_LOCK: "true"
      GITEA__database__DB_TYPE: sqlite3
      GITEA__storage__STORAGE_TYPE: minio
      GITEA__storage__MINIO_ENDPOINT: s3:7701
      GITEA__storage__MINIO_BUCKET: gitea
      GITEA__storage__MINIO_ACCESS_KEY_ID: gitea
      GITEA__storage__MINIO_SECRET_ACCESS_KEY: ${GITEA_S3_SECRET:?}
    # Whoever registers first becomes Gitea's administrator.
    ports: ["127.0.0.1:3000:3000"]
    volumes: ["gitea:/data"]

  uploader:
    image: amazon/aws-cli
    depends_on:
      s3: { condition: service_healthy }
    command: [--endpoint-url, "http://s3:7701", s3, cp, /etc/os-release, "s3://media/hello.txt", --acl, public-read]
    environment:
      AWS_ACCESS_KEY_ID: uploader
      AWS_SECRET_ACCESS_KEY: ${UPLOADER_S3_SECRET:?}

volumes:
  s3:
  gitea:
