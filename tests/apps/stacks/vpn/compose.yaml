# An application whose only network is that of its VPN client. The provider's side of the tunnel is in the file too.
name: vpn

x-service: &service
  pull_policy: never
  restart: unless-stopped
x-check: &check {interval: 20s, timeout: 20s, start_period: 5m}

x-tunnel: &tunnel
  <<: *service
  image: local/openvpn
  cap_add: [NET_ADMIN]
  devices: [/dev/net/tun]
  secrets: [key]
  volumes: ["./tunnel.conf:/etc/tunnel.conf:ro"]
x-web: &web
  <<: *service
  image: local/nginx
  volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
  healthcheck:
    <<: *check
    test: [CMD, wget, -qO, /dev/null, "http://127.0.0.1:8080/"]

services:
  vpn:
    <<: *tunnel
    command: [openvpn, --config, /etc/tunnel.conf, --remote, provider, --ifconfig, 10.8.0.2, 10.8.0.1]
    ports: ["8084:8080"]
    healthcheck:
      <<: *check
      test: [CMD, ping, -c, "1", 10.8.0.1]

  app:
    <<: *web
    network_mode: service:vpn
    depends_on:
      vpn: {condition: service_healthy}

  # It is healthy only once its client has reached it.
  provider:
    <<: *tunnel
    command: [openvpn, --config, /etc/tunnel.conf, --ifconfig, 10.8.0.1, 10.8.0.2]
    healthcheck:
      <<: *check
      test: [CMD, ping, -c, "1", 10.8.0.2]

  site:
    <<: *web
    network_mode: service:provider

secrets:
  key: {file: ./key}
