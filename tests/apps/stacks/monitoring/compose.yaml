# Prometheus watches its host through an exporter on the host's network. Only the proxy is open to the LAN.
name: monitoring

x-service: &service
  pull_policy: never
  restart: unless-stopped
x-check: &check {interval: 20s, timeout: 20s, start_period: 5m}

services:
  prometheus:
    <<: *service
    image: local/prometheus
    command: [prometheus, --config.file=/etc/prometheus.yml, --storage.tsdb.path=/var/lib/prometheus]
    ports: ["127.0.0.1:9090:9090"]
    extra_hosts: ["host.docker.internal:host-gateway"]
    volumes:
      - ./prometheus.yml:/etc/prometheus.yml:ro
      - data:/var/lib/prometheus
    healthcheck:
      <<: *check
      test: [CMD, wget, -qO, /dev/null, "http://127.0.0.1:9090/-/ready"]

  node-exporter:
    <<: *service
    image: local/node-exporter
    command:
      - prometheus-node-exporter
      - --collector.disable-defaults
      - --collector.uname
      - --collector.textfile
      - --collector.textfile.directory=/metrics
    network_mode: host
    volumes: ["/srv/metrics:/metrics:ro"]
    healthcheck:
      <<: *check
      test: [CMD, wget, -qO, /dev/null, "http://127.0.0.1:9100/"]

  proxy:
    <<: *service
    image: local/nginx
    ports: ["9091:8080"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on: [prometheus]
    healthcheck:
      <<: *check
      test: [CMD, wget, -qO, /dev/null, "http://127.0.0.1:8080/-/ready"]

volumes:
  data:
