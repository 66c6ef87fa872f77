name: etcd

x-member: &member
  image: local/etcd
  pull_policy: never
  restart: unless-stopped
  # No member is healthy before it reaches another one.
  healthcheck:
    test: [CMD, etcdctl, endpoint, health, --command-timeout, 15s]
    interval: 20s
    timeout: 20s
    start_period: 5m
  # With `replicas`, Wharfie spreads the members over the hosts of a cluster.
  deploy: {replicas: 1}
x-settings: &settings
  ETCD_DATA_DIR: /var/lib/etcd/data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380

services:
  etcd1:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: etcd1
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd1:2380
    ports: ["12379:2379"]
    volumes: ["data1:/var/lib/etcd"]

  etcd2:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: etcd2
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd2:2380
    ports: ["22379:2379"]
    volumes: ["data2:/var/lib/etcd"]

  etcd3:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: etcd3
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd3:2380
    ports: ["32379:2379"]
    volumes: ["data3:/var/lib/etcd"]

volumes:
  data1:
  data2:
  data3:
