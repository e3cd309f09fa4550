# Three locked nodes on one machine, on the ports 7701 to 7703. Build or load the image first (see README.md), and then
# run in this folder:
#   export GOSSIP_CDN_ROOT_KEY=admin GOSSIP_CDN_ROOT_SECRET=$(openssl rand -hex 20)
#   export GOSSIP_CDN_SECRET=$(docker run --rm --pull never gossip-cdn secret --new)
#   docker compose up
# Keep these three values, because every start needs them. The nodes are equal, and any one may lose its volume.

x-environment: &environment
  GOSSIP_CDN_ROOT_KEY: ${GOSSIP_CDN_ROOT_KEY:?set the id of the root key}
  GOSSIP_CDN_ROOT_SECRET: ${GOSSIP_CDN_ROOT_SECRET:?set the secret of the root key}
  GOSSIP_CDN_SECRET: ${GOSSIP_CDN_SECRET:?set the network secret, which `gossip-cdn secret --new` prints}
  GOSSIP_CDN_OLD_SECRET: ${GOSSIP_CDN_OLD_SECRET:-}
  GOSSIP_CDN_KEEP_KEYS: ${GOSSIP_CDN_KEEP_KEYS:-}
  GOSSIP_CDN_PEERS: node1,node2,node3
  S3_BUCKET: app,logs

x-node: &node
  image: gossip-cdn
  # The image is in no registry, so an image of this name in a registry would be somebody else's.
  pull_policy: never
  # After a reboot, podman-restart.service starts only containers with this policy (Podman 4.3).
  restart: always
  # A node needs time to finish its requests and to close its store.
  stop_grace_period: 60s

# Each node advertises its service name, because the IP address of a container can change.
services:
  node1:
    <<: *node
    environment:
      <<: *environment
      GOSSIP_CDN_ADVERTISE: http://node1:7701
    ports: ["7701:7701"]
    volumes: ["node1:/data"]
  node2:
    <<: *node
    environment:
      <<: *environment
      GOSSIP_CDN_ADVERTISE: http://node2:7701
    ports: ["7702:7701"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    environment:
      <<: *environment
      GOSSIP_CDN_ADVERTISE: http://node3:7701
    ports: ["7703:7701"]
    volumes: ["node3:/data"]

volumes:
  node1:
  node2:
  node3:
