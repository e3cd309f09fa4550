#!/bin/bash
# The command of a container may begin with the name of one of the image's programs. Otherwise it is for `minio`.
case ${1:-} in
    minio | mc | gossip-cdn) exec "$@" ;;
    *) exec minio "$@" ;;
esac
