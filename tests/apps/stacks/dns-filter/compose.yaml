# A DNS server for the LAN on port 53, which blocks some names. Its page can be reached only from its host.
name: dns-filter

x-service: &service
  pull_policy: never
  restart: unless-stopped
x-check: &check {interval: 20s, timeout: 20s, start_period: 5m}

services:
  dns:
    <<: *service
    image: local/dnsmasq
    command:
      - dnsmasq
      - --no-daemon
      - --no-resolv
      - --server=${UPSTREAM:?}
      - --cache-size=0
      - --addn-hosts=/etc/filter/blocked
    ports: ["53:53/udp", "53:53/tcp"]
    volumes: ["./lists:/etc/filter:ro"]
    healthcheck:
      <<: *check
      test: [CMD, nslookup, -type=a, ads.test, 127.0.0.1]

  page:
    <<: *service
    image: local/nginx
    ports: ["127.0.0.1:8053:8080"]
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
      - ./lists:/var/www/lists:ro
    healthcheck:
      <<: *check
      test: [CMD, wget, -qO, /dev/null, "http://page:8080/blocked"]
