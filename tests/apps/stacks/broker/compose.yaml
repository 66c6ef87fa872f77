# A message broker that listens only at the address of its own name, and a service that keeps a connection to it.
name: broker

x-service: &service
  pull_policy: never
  restart: unless-stopped
x-check: &check {interval: 20s, timeout: 20s, start_period: 5m}

services:
  broker:
    <<: *service
    image: local/mosquitto
    ports: ["1883:1883"]
    volumes:
      - ./mosquitto.conf:/etc/mosquitto.conf:ro
      - data:/var/lib/mosquitto
    healthcheck:
      <<: *check
      test: [CMD, mosquitto_pub, -h, broker, -t, health, -n]

  # Answers each request with its text.
  echo:
    <<: *service
    image: local/mosquitto
    init: true
    command:
      - sh
      - -c
      - |
        mosquitto_sub -h broker -k 10 -t requests | while read -r text; do
          mosquitto_pub -h broker -t "replies/$$text" -m "$$text" --retain
        done
    depends_on:
      broker: {condition: service_healthy}
    healthcheck:
      <<: *check
      test: [CMD, mosquitto_pub, -h, broker, -t, health, -n]
    deploy: {replicas: 2}

volumes:
  data:
