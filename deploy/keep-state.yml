# Lets the nodes of the Compose cluster keep their data across restarts:
#
#     docker-compose -f deploy/docker-compose.yml -f deploy/keep-state.yml up -d
#
# Each container gets an anonymous volume, which Compose passes on when it replaces the container. `down` does not.

services:
  node:
    # A new container has a new host name, so the first one is kept as the node's id.
    entrypoint:
      - /bin/sh
      - -c
      - >-
        id="$$ZEPHYR_STATE_DIR/id";
        [ -s "$$id" ] || uname -n > "$$id";
        ZEPHYR_ID="$$(cat "$$id")" exec zephyr "$$@"
      - zephyr
    command: [node]
    environment:
      ZEPHYR_STATE_DIR: /var/lib/zephyr
    volumes:
      - /var/lib/zephyr
