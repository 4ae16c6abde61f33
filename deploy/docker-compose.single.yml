# One tidegate node in front of three test backends. The node mounts cluster-configs/single.yaml and reloads it when it
# changes.
#
#   docker-compose -f deploy/docker-compose.single.yml up --build      (or: docker compose -f …)
#   curl http://127.0.0.1:8080/                                  (set NODE_PORT if 8080 is in use)

version: "3.8"

# The first service builds the image, and the others reuse it.
x-image: &image
  image: tidegate:local
  pull_policy: never

x-backend: &backend
  <<: *image
  # The image's health check queries the admin listener, which backends do not have.
  healthcheck: { disable: true }
  stop_grace_period: 1s

services:
  tidegate:
    <<: *image
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      # The default profile, dist, compiles everything twice.
      args: { BUILD_PROFILE: release }
    command: ["run", "--config", "/etc/tidegate/single.yaml"]
    # Mount the directory: editors replace files, and a mount of a single file would keep the old version.
    volumes: ["../cluster-configs:/etc/tidegate:ro", "state:/var/lib/tidegate"]
    ports: ["127.0.0.1:${NODE_PORT:-8080}:8080"]
    # Must exceed drain_delay plus shutdown_timeout, or the graceful shutdown is cut short.
    stop_grace_period: 40s

  backend1:
    <<: *backend
    command: ["backend-server", "--http", "--listen", "0.0.0.0:8081", "--name", "backend1"]
  backend2:
    <<: *backend
    command: ["backend-server", "--http", "--listen", "0.0.0.0:8081", "--name", "backend2"]
  backend3:
    <<: *backend
    command: ["backend-server", "--http", "--listen", "0.0.0.0:8081", "--name", "backend3"]

volumes:
  state:
