# Three locked nodes on one machine, on the ports 7701 to 7703. Build or load the image first (see README.md), and then
# run in this folder:
#   export GOSSIP_CDN_ROOT_KEY=admin GOSSIP_CDN_ROOT_SECRET=$(openssl rand -hex 20)
#   docker compose up
# The first node creates the network, and the others join it with the root key. They can start in any order.

x-environment: &environment
  GOSSIP_CDN_ROOT_KEY: ${GOSSIP_CDN_ROOT_KEY:?set the id of the root key}
  GOSSIP_CDN_ROOT_SECRET: ${GOSSIP_CDN_ROOT_SECRET:?set the secret of the root key}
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
      GOSSIP_CDN_JOIN: http://node1:7701
    ports: ["7702:7701"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    environment:
      <<: *environment
      GOSSIP_CDN_ADVERTISE: http://node3:7701
      GOSSIP_CDN_JOIN: http://node1:7701
    ports: ["7703:7701"]
    volumes: ["node3:/data"]

volumes:
  node1:
  node2:
  node3:
