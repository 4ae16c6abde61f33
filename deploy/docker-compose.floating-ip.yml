# Adds a floating IP to the Compose cluster. The nodes then run as root, because Docker grants capabilities only to root.
#
#   docker-compose -f docker-compose.cluster.yml -f deploy/docker-compose.floating-ip.yml up -d
#   curl http://172.30.77.100:8080/                              reachable from a Linux host

version: "3.8"

x-floating-ip: &floating-ip
  user: "0:0"
  # DAC_OVERRIDE lets root read a key file that is private to another user.
  cap_add: [NET_ADMIN, NET_RAW, DAC_OVERRIDE]
  environment: { FLOATING_IP: 172.30.77.100 }

services:
  node1:
    <<: *floating-ip
    volumes: ["root-state1:/var/lib/tidegate"]
  node2:
    <<: *floating-ip
    volumes: ["root-state2:/var/lib/tidegate"]
  node3:
    <<: *floating-ip
    volumes: ["root-state3:/var/lib/tidegate"]

# The unprivileged nodes could not read the files that root writes.
volumes:
  root-state1:
  root-state2:
  root-state3:
