services:
  proxy:
    image: traefik:3
    ports:
      - { target: 443, published: 443, mode: host }
    networks: [front]
    deploy:
      mode: global
      placement:
        constraints: [node.role == worker, node.labels.disk != ssd]
      resources:
        reservations: { cpus: "0.5", memory: 256M }

  web:
    image: example/shop:${VERSION:-1.4}
    networks: [front, back]
    secrets: [session_key]
    deploy:
      replicas: 9
      update_config: { order: start-first, parallelism: 3, delay: 30s }
      placement:
        constraints: [node.role == worker, node.labels.disk != ssd]
        preferences: [spread: node.labels.zone]
      resources:
        reservations: { cpus: "1", memory: 2G }

  jobs:
    image: example/shop:${VERSION:-1.4}
    command: [work]
    networks: [back]
    deploy:
      replicas: 4
      placement:
        constraints: [node.role == worker]
      resources:
        reservations: { cpus: "0.5", memory: 4G }

  db:
    image: postgres:17
    networks: [back]
    deploy:
      replicas: 2
      placement:
        constraints: [node.labels.disk == ssd]
        max_replicas_per_node: 1
      resources:
        reservations: { cpus: "4", memory: 20G }

networks:
  front:
  back:

secrets:
  session_key:
    external: true
