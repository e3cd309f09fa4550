# A compose file as people write them for MinIO, with our image in its place. The part `compat` of `run` starts it.
services:
  minio:
    image: gossip-cdn-compat
    entrypoint: sh
    command: -c 'mkdir -p /export/made-by-mkdir && exec minio server /export --console-address :9001'
    environment:
      MINIO_ROOT_USER: shop
      MINIO_ROOT_PASSWORD: ${PASSWORD:?}
    ports: ["8100:9000", "8101:9001"]
    volumes: ["files:/export"]
    healthcheck:
      test: [CMD, mc, ready, local]
      interval: 2s
      retries: 60

  setup:
    image: ${SETUP_IMAGE:?}
    depends_on:
      minio: { condition: service_healthy }
    entrypoint:
      - /bin/sh
      - -ec
      - |
        /usr/bin/mc alias set store http://minio:9000 shop ${PASSWORD:?}
        mc mb --ignore-existing store/media store/inbox
        mc anonymous set download store/media/web/
        mc anonymous set upload store/inbox

volumes:
  files:
